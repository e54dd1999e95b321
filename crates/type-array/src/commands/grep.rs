//! ARGREP.

use std::cell::Cell;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, Spec};
use holdfast_storage::glob;
use memchr::memmem::Finder;

use super::syntax::{KEY, READ, parse_index, parse_limit, write_elements};
use crate::array::SparseArray;
use crate::regex::ByteRegex;

const MAX_PREDICATES: usize = 250;
/// Steps of work that the GLOB and RE patterns of one command may take, in addition to the allowance for each element.
/// A step is one comparison of a glob. Without a limit, the time is the product of the sizes of pattern and value.
const BASE_STEPS: usize = 1 << 26;
/// Steps allowed for each tested element.
const STEPS_PER_ELEMENT: usize = 256;
/// Steps allowed for each byte of a tested element.
const STEPS_PER_BYTE: usize = 16;
/// A regular expression is charged one step per input byte for this many bytes of its compiled form.
const COMPILED_BYTES_PER_STEP: usize = 512;

/// `ARGREP key start end EXACT|MATCH|GLOB|RE pattern [...] [AND|OR] [LIMIT limit] [WITHVALUES] [NOCASE]`
pub(super) const ARGREP: Command = Command {
    spec: &Spec {
        name: "argrep",
        arity: -6,
        flags: flags!(Flags: READONLY),
        summary: "Finds elements by value, substring, glob pattern or regular expression.",
        complexity: "O(log N + B * P), B: bytes in the range, P: size of the patterns",
        args: &[
            KEY,
            Arg::string("start"),
            Arg::string("end"),
            Arg::one_of(
                "predicate",
                &[
                    Arg::block("exact", &[Arg::word("exact", "EXACT"), Arg::string("string")]),
                    Arg::block("match", &[Arg::word("match", "MATCH"), Arg::string("string")]),
                    Arg::block("glob", &[Arg::word("glob", "GLOB"), Arg::string("pattern")]),
                    Arg::block("re", &[Arg::word("re", "RE"), Arg::string("pattern")]),
                ],
            )
            .multi(),
            Arg::one_of(
                "options",
                &[
                    Arg::word("and", "AND"),
                    Arg::word("or", "OR"),
                    Arg::integer("limit").token("LIMIT"),
                    Arg::word("withvalues", "WITHVALUES"),
                    Arg::word("nocase", "NOCASE"),
                ],
            )
            .opt()
            .multi(),
        ],
        ..READ
    },
    cost: Cost::Value,
    run: argrep,
};

#[derive(Default)]
struct GrepOptions<'a> {
    patterns: Vec<(GrepKind, &'a [u8])>,
    match_all: bool,
    limit: Option<usize>,
    with_values: bool,
    nocase: bool,
}

#[derive(Clone, Copy)]
enum GrepKind {
    Exact,
    Substring,
    Glob,
    Regex,
}

/// The steps of work that are left, or `None` if the limit has been exceeded.
struct GrepBudget(Cell<Option<usize>>);

type GrepPredicate<'a> = Box<dyn Fn(&[u8]) -> bool + 'a>;

fn argrep(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (start, end) = (parse_bound(args.get(2))?, parse_bound(args.get(3))?);
    let options = GrepOptions::parse(args)?;
    let budget = GrepBudget(Cell::new(Some(BASE_STEPS)));
    let predicates = options
        .patterns
        .iter()
        .map(|&(kind, pattern)| compile(kind, pattern, options.nocase, &budget))
        .collect::<Result<Vec<_>, _>>()?;
    let Some(array) = ctx.data.read::<SparseArray>(args.get(1))? else {
        ctx.reply.array(0);
        return Ok(Outcome::Done);
    };
    let last = array.len() - 1;
    let found = array
        .scan(start.unwrap_or(last), end.unwrap_or(last))
        .take_while(|(_, value)| budget.allow_for(value))
        .filter(|(_, value)| {
            if options.match_all {
                predicates.iter().all(|matches| matches(value))
            } else {
                predicates.iter().any(|matches| matches(value))
            }
        })
        .take(options.limit.unwrap_or(usize::MAX));
    write_elements(ctx.reply, found, options.with_values);
    if budget.0.get().is_none() {
        return Err(CmdError::WorkLimit("ERR the patterns exceed the fixed work limit for these values; use shorter patterns or a smaller range".into(),
        ));
    }
    Ok(Outcome::Done)
}

impl GrepBudget {
    /// Adds the allowance for one element. Returns `false` if the limit has been exceeded.
    fn allow_for(&self, value: &[u8]) -> bool {
        let allowance = STEPS_PER_ELEMENT + STEPS_PER_BYTE * value.len();
        self.0.set(self.0.get().map(|left| left + allowance));
        self.0.get().is_some()
    }

    /// Returns `false` if `steps` exceed the limit.
    fn spend(&self, steps: usize) -> bool {
        self.0.set(self.0.get().and_then(|left| left.checked_sub(steps)));
        self.0.get().is_some()
    }
}

/// Parses one end of the range. `None` stands for the highest occupied index.
fn parse_bound(text: &[u8]) -> Result<Option<u64>, CmdError> {
    match text {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        _ => parse_index(text).map(Some),
    }
}

impl<'a> GrepOptions<'a> {
    fn parse(args: Args<'a>) -> Result<Self, CmdError> {
        let mut options = Self::default();
        let mut words = args.cursor(4);
        while let Some(word) = words.next() {
            match &word.to_ascii_uppercase()[..] {
                b"EXACT" => options.add(GrepKind::Exact, words.word()?)?,
                b"MATCH" => options.add(GrepKind::Substring, words.word()?)?,
                b"GLOB" => options.add(GrepKind::Glob, words.word()?)?,
                b"RE" => options.add(GrepKind::Regex, words.word()?)?,
                b"AND" => options.match_all = true,
                b"OR" => options.match_all = false,
                b"LIMIT" => options.limit = Some(parse_limit(words.word()?)?),
                b"WITHVALUES" => options.with_values = true,
                b"NOCASE" => options.nocase = true,
                _ => return Err(CmdError::Syntax),
            }
        }
        if options.patterns.is_empty() {
            return Err(CmdError::Syntax);
        }
        Ok(options)
    }

    fn add(&mut self, kind: GrepKind, pattern: &'a [u8]) -> Result<(), CmdError> {
        if self.patterns.len() == MAX_PREDICATES {
            return Err(CmdError::msg(format!(
                "ERR too many predicates, maximum is {MAX_PREDICATES}"
            )));
        }
        self.patterns.push((kind, pattern));
        Ok(())
    }
}

fn compile<'a>(
    kind: GrepKind,
    pattern: &'a [u8],
    nocase: bool,
    budget: &'a GrepBudget,
) -> Result<GrepPredicate<'a>, CmdError> {
    Ok(match kind {
        GrepKind::Exact if nocase => Box::new(move |value| value.eq_ignore_ascii_case(pattern)),
        GrepKind::Exact => Box::new(move |value| value == pattern),
        GrepKind::Substring if nocase => {
            let finder = Finder::new(&pattern.to_ascii_lowercase()).into_owned();
            Box::new(move |value| finder.find(&value.to_ascii_lowercase()).is_some())
        }
        GrepKind::Substring => {
            let finder = Finder::new(pattern);
            Box::new(move |value| finder.find(value).is_some())
        }
        GrepKind::Glob => {
            Box::new(move |value| glob::matches_within(pattern, value, nocase, |steps| budget.spend(steps)))
        }
        GrepKind::Regex => {
            let regex =
                ByteRegex::new(pattern, nocase).map_err(|error| CmdError::msg(format!("ERR {error}")))?;
            let steps_per_byte = regex.compiled_bytes / COMPILED_BYTES_PER_STEP;
            Box::new(move |value| budget.spend(steps_per_byte * value.len()) && regex.is_match(value))
        }
    })
}
