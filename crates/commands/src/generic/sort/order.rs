//! The comparison rules of SORT.
//!
//! Elements that are numerically equal are compared byte by byte, so the result does not depend on the sorting
//! algorithm. When ALPHA is combined with BY, elements of equal weight keep their original order, and elements without
//! a weight come first.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;

use holdfast_storage::numeric;

use super::options::SortOptions;
use super::pattern::Pattern;
use crate::ctx::Ctx;
use crate::error::CmdError;

type Element = Vec<u8>;

/// A BY weight of at least this many bytes is stored once and shared. This saves memory if the input contains the same
/// element many times.
const SHARED_WEIGHT_BYTES: usize = 128;

/// Sorts by element value. Only the positions in `range` are guaranteed to be sorted.
pub(super) fn by_element(
    mut elements: Vec<Element>,
    options: &SortOptions<'_>,
    range: &Range<usize>,
    number: ReadNumber,
) -> Result<Vec<Element>, CmdError> {
    if options.alpha {
        arrange(&mut elements, range, options.descending, |a, b| a.cmp(b));
        return Ok(elements);
    }
    let weighted = elements
        .into_iter()
        .map(|e| number(&e).map(|n| (n, e)))
        .collect::<Result<_, _>>()?;
    Ok(by_number(weighted, options, range))
}

/// Sorts the elements by their weights, which are looked up through `pattern`. Only the positions in `range` are
/// guaranteed to be sorted.
pub(super) fn by_pattern(
    ctx: &mut Ctx<'_, '_>,
    elements: Vec<Element>,
    pattern: Pattern<'_>,
    options: &SortOptions<'_>,
    range: &Range<usize>,
    number: ReadNumber,
) -> Result<Vec<Element>, CmdError> {
    if options.alpha {
        let mut shared: HashMap<Element, Rc<[u8]>> = HashMap::new();
        let mut copy = |element: &Element, weight: &[u8]| match weight.len() {
            ..SHARED_WEIGHT_BYTES => Rc::from(weight),
            _ => Rc::clone(shared.entry(element.clone()).or_insert_with(|| weight.into())),
        };
        let mut weighted: Vec<(Option<Rc<[u8]>>, Element)> = elements
            .into_iter()
            .map(|e| (pattern.look_up(&mut ctx.data, &e, |w| w.map(|w| copy(&e, w))), e))
            .collect();
        arrange(&mut weighted, range, options.descending, |a, b| {
            match (&a.0, &b.0) {
                (Some(a), Some(b)) if Rc::ptr_eq(a, b) => Ordering::Equal,
                (a, b) => a.cmp(b),
            }
        });
        return Ok(weighted.into_iter().map(|(_, e)| e).collect());
    }
    let mut weighted = Vec::with_capacity(elements.len());
    for e in elements {
        let weight = pattern.look_up(&mut ctx.data, &e, |w| w.map_or(Ok(0.0), number))?;
        weighted.push((weight, e));
    }
    Ok(by_number(weighted, options, range))
}

fn by_number(
    mut weighted: Vec<(f64, Element)>,
    options: &SortOptions<'_>,
    range: &Range<usize>,
) -> Vec<Element> {
    arrange(&mut weighted, range, options.descending, |a, b| {
        a.0.partial_cmp(&b.0)
            .unwrap_or(Ordering::Equal)
            .then_with(|| a.1.cmp(&b.1))
    });
    weighted.into_iter().map(|(_, e)| e).collect()
}

/// Partially sorts `items`. The positions in `range` get the same items as after a full sort, but the other positions
/// may not. This saves work when SORT has a small LIMIT.
fn arrange<T>(
    items: &mut [T],
    range: &Range<usize>,
    descending: bool,
    ascending: impl Fn(&T, &T) -> Ordering,
) {
    let compare = |a: &T, b: &T| {
        if descending {
            ascending(b, a)
        } else {
            ascending(a, b)
        }
    };
    if range.is_empty() {
        return;
    }
    if range.end < items.len() / 4 {
        items.select_nth_unstable_by(range.end, compare);
        items[..range.end].sort_by(compare);
    } else {
        items.sort_by(compare);
    }
}

/// A function that parses an element or a weight as a number.
pub(super) type ReadNumber = fn(&[u8]) -> Result<f64, CmdError>;

/// Parses a number strictly: the entire text must be numeric. Used if the SORT comes from a client rather than from a
/// log.
pub(super) fn strict_number(text: &[u8]) -> Result<f64, CmdError> {
    numeric::parse_f64(text).ok_or_else(invalid_score_error)
}

fn invalid_score_error() -> CmdError {
    CmdError::msg("ERR One or more scores can't be converted into double")
}

/// Parses a number as leniently as Redis 7, so that a SORT logged by Redis can be replayed. Leading whitespace is
/// skipped, a zero byte ends the text, and an empty string is 0.
pub(super) fn lenient_number(text: &[u8]) -> Result<f64, CmdError> {
    let end = text.iter().position(|&b| b == 0).unwrap_or(text.len());
    let text = &text[..end];
    if text.is_empty() {
        return Ok(0.0);
    }
    let is_space = |byte: &&u8| matches!(byte, b' ' | b'\t'..=b'\r');
    let skipped = text.iter().take_while(is_space).count();
    numeric::parse_f64(&text[skipped..]).ok_or_else(invalid_score_error)
}
