//! Parses the options of SORT.

use std::ops::Range;

use smallvec::SmallVec;

use super::pattern::Pattern;
use crate::args::ArgCursor;
use crate::error::CmdError;

/// The sort key.
#[derive(Clone, Copy, Debug)]
pub(super) enum SortBy<'a> {
    /// The elements themselves.
    Element,
    /// Values of other keys.
    Pattern(Pattern<'a>),
    /// No sorting, because the BY pattern does not depend on the element.
    Nothing,
}

/// The options of SORT.
#[derive(Debug)]
pub(super) struct SortOptions<'a> {
    pub(super) by: SortBy<'a>,
    pub(super) get: SmallVec<[Pattern<'a>; 4]>,
    pub(super) descending: bool,
    /// Whether to compare as text instead of as numbers (ALPHA).
    pub(super) alpha: bool,
    pub(super) store: Option<&'a [u8]>,
    offset: i64,
    count: i64,
}

impl<'a> SortOptions<'a> {
    /// Parses all arguments after the key. If an option is repeated, the last one wins.
    pub(super) fn parse(mut rest: ArgCursor<'a>, may_store: bool, cluster: bool) -> Result<Self, CmdError> {
        let mut o = Self {
            by: SortBy::Element,
            get: SmallVec::new(),
            descending: false,
            alpha: false,
            store: None,
            offset: 0,
            count: -1,
        };
        // As in Redis, a BY pattern without `*` disables sorting, regardless of later BY options.
        let mut unsorted = false;
        while rest.left() > 0 {
            if rest.accept("ASC") {
                o.descending = false;
            } else if rest.accept("DESC") {
                o.descending = true;
            } else if rest.accept("ALPHA") {
                o.alpha = true;
            } else if rest.left() >= 3 && rest.accept("LIMIT") {
                (o.offset, o.count) = (rest.int()?, rest.int()?);
            } else if may_store && rest.left() >= 2 && rest.accept("STORE") {
                o.store = Some(rest.word()?);
            } else if rest.left() >= 2 && rest.accept("BY") {
                let pattern = Pattern::parse(rest.word()?);
                if cluster && pattern.depends_on_element() {
                    return Err(CmdError::msg("ERR BY option of SORT denied in Cluster mode."));
                }
                unsorted |= !pattern.depends_on_element();
                o.by = SortBy::Pattern(pattern);
            } else if rest.left() >= 2 && rest.accept("GET") {
                if cluster {
                    return Err(CmdError::msg("ERR GET option of SORT denied in Cluster mode."));
                }
                o.get.push(Pattern::parse(rest.word()?));
            } else {
                return Err(CmdError::Syntax);
            }
        }
        if unsorted {
            o.by = SortBy::Nothing;
        }
        Ok(o)
    }

    /// Returns the index range that LIMIT selects from `len` elements.
    pub(super) fn range(&self, len: usize) -> Range<usize> {
        let start = usize::try_from(self.offset.max(0)).map_or(len, |n| n.min(len));
        let count = usize::try_from(self.count).unwrap_or(len);
        start..start.saturating_add(count).min(len)
    }
}
