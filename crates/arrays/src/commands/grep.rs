//! ARGREP.

use holdfast_commands::args::Args;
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

type GrepPredicate<'a> = Box<dyn Fn(&[u8]) -> bool + 'a>;

fn argrep(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (start, end) = (parse_bound(args.get(2))?, parse_bound(args.get(3))?);
    let options = GrepOptions::parse(args)?;
    let predicates = options
        .patterns
        .iter()
        .map(|&(kind, pattern)| compile(kind, pattern, options.nocase))
        .collect::<Result<Vec<_>, _>>()?;
    let Some(array) = ctx.data.read::<SparseArray>(args.get(1))? else {
        ctx.reply.array(0);
        return Ok(Outcome::Done);
    };
    let last = array.len() - 1;
    let found = array
        .scan(start.unwrap_or(last), end.unwrap_or(last))
        .filter(|(_, value)| {
            if options.match_all {
                predicates.iter().all(|matches| matches(value))
            } else {
                predicates.iter().any(|matches| matches(value))
            }
        })
        .take(options.limit.unwrap_or(usize::MAX));
    write_elements(ctx.reply, found, options.with_values);
    Ok(Outcome::Done)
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

fn compile(kind: GrepKind, pattern: &[u8], nocase: bool) -> Result<GrepPredicate<'_>, CmdError> {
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
        GrepKind::Glob => Box::new(move |value| glob::matches(pattern, value, nocase)),
        GrepKind::Regex => {
            let regex =
                ByteRegex::new(pattern, nocase).map_err(|error| CmdError::msg(format!("ERR {error}")))?;
            Box::new(move |value| regex.is_match(value))
        }
    })
}
