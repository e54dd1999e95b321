//! Parses a directive's arguments into its stored value, and formats the value as text.
//!
//! A value is stored either as an integer or as canonical text. Integers can be read without a lock, which matters for
//! frequently used settings. Composite values (save points, output limits, ...) are stored as canonical text and parsed
//! by `composite.rs`.

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;

use super::row::{Choice, Directive, DirectiveKind, Rule};
use super::{composite, words};

/// A value as it is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigValue {
    /// A value that is stored as an integer: a number, a boolean, a choice or a set of flags.
    Int(i64),
    /// A value that is not stored as a number. The text is the same as in the reply to CONFIG GET.
    Text(Arc<[u8]>),
}

impl ConfigValue {
    /// Creates a text value.
    pub fn text(bytes: impl Into<Vec<u8>>) -> Self {
        ConfigValue::Text(Arc::from(bytes.into()))
    }
}

/// The reason a directive's arguments are invalid. The messages match redis-server 7.0.15.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the error messages describe the variants
pub enum ValueError {
    #[error("wrong number of arguments")]
    WordCount,
    #[error("argument must be 'yes' or 'no'")]
    NotYesNo,
    #[error("argument couldn't be parsed into an integer")]
    NotInteger,
    #[error("argument couldn't be parsed as an octal number")]
    NotOctal,
    #[error("argument must be a memory value")]
    NotMemory,
    #[error("argument must be a memory or percent value")]
    NotMemoryOrPercent,
    #[error("percentage argument must be less or equal to 100")]
    PercentTooLarge,
    #[error("argument must be between {min} and {max} inclusive")]
    OutOfRange { min: String, max: String },
    #[error("argument(s) must be one of the following: {}", list(.0))]
    NotOneOf(&'static [Choice]),
    #[error("shutdown options SAVE and NOSAVE can't be used simultaneously")]
    SaveAndNosave,
    #[error("Too many bind addresses specified.")]
    TooManyWords,
    #[error("Invalid save parameters")]
    BadSave,
    #[error("Wrong number of arguments in buffer limit configuration.")]
    LimitWordCount,
    #[error("Invalid client class specified in buffer limit configuration.")]
    LimitClass,
    #[error("Error in hard, soft or soft_seconds setting in buffer limit configuration.")]
    LimitValue,
    #[error("Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.")]
    BadEventClass,
    #[error("Invalid oom-score-adj-values, elements must be between -2000 and 2000.")]
    BadOomScore,
    #[error("Invalid latency-tracking-info-percentiles parameters")]
    BadPercentile,
    #[error("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]")]
    PercentileRange,
    #[error("Invalid master port")]
    BadPrimaryPort,
    #[error("{0}")]
    Directory(String),
    #[error("argument must not contain a NUL byte")]
    Nul,
    #[error("{0}")]
    Rule(&'static str),
}

fn list(choices: &[Choice]) -> String {
    choices
        .iter()
        .map(|choice| choice.name)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Parses a directive's arguments.
///
/// Two directives need their `current` value. `client-output-buffer-limit` may update only some of the current limits,
/// and a relative `dir` is resolved against the current directory.
pub fn parse(row: &Directive, args: &[&[u8]], current: &ConfigValue) -> Result<ConfigValue, ValueError> {
    let value = parse_kind(&row.kind, args, current)?;
    if let Some(rule) = row.check {
        run_rule(rule, &value)?;
    }
    Ok(value)
}

fn run_rule(rule: Rule, value: &ConfigValue) -> Result<(), ValueError> {
    let text: Cow<'_, [u8]> = match value {
        ConfigValue::Int(int) => int.to_string().into_bytes().into(),
        ConfigValue::Text(text) => Cow::Borrowed(text),
    };
    rule(&text).map_err(ValueError::Rule)
}

fn parse_kind(
    kind: &DirectiveKind,
    args: &[&[u8]],
    current: &ConfigValue,
) -> Result<ConfigValue, ValueError> {
    if !kind.takes_multiple_args() && args.len() != 1 {
        return Err(ValueError::WordCount);
    }
    let word = args.first().copied().unwrap_or_default();
    Ok(match *kind {
        DirectiveKind::Bool => ConfigValue::Int(i64::from(yes_no(word)?)),
        DirectiveKind::Int { min, max } => ConfigValue::Int(integer(word, min, max)?),
        DirectiveKind::Memory { min, max } => {
            let bytes = memory(word).ok_or(ValueError::NotMemory)?;
            if bytes < min || bytes > max {
                return Err(out_of_range(min, max));
            }
            ConfigValue::Int(i64::try_from(bytes).unwrap_or(i64::MAX))
        }
        DirectiveKind::MemoryOrPercent => ConfigValue::Int(memory_or_percent(word)?),
        DirectiveKind::Octal { max } => ConfigValue::Int(octal(word, max)?),
        DirectiveKind::Choice(choices) => ConfigValue::Int(choose(choices, word)?),
        DirectiveKind::Flags(choices) => ConfigValue::Int(flags(choices, args)?),
        DirectiveKind::Text => {
            no_nul(word)?;
            ConfigValue::text(word)
        }
        DirectiveKind::Secret => ConfigValue::text(word),
        DirectiveKind::Directory => ConfigValue::text(directory(word, current)?),
        DirectiveKind::Words { max } => ConfigValue::text(words_of(args, max)?),
        DirectiveKind::ReplicaOf => ConfigValue::text(composite::replicaof_text(args)?),
        DirectiveKind::Save => ConfigValue::text(composite::save_text(&composite::parse_save(args)?)),
        DirectiveKind::OutputLimits => ConfigValue::text(composite::merge_limits(current, args)?),
        DirectiveKind::Notify => ConfigValue::Int(composite::parse_events(word)?),
        DirectiveKind::OomScores => ConfigValue::text(composite::oom_text(args)?),
        DirectiveKind::Percentiles => ConfigValue::text(composite::percentiles_text(args)?),
        DirectiveKind::Lines { .. } => ConfigValue::text(Vec::new()),
    })
}

/// Formats the value as CONFIG GET prints it.
pub fn print(row: &Directive, value: &ConfigValue) -> Vec<u8> {
    match value {
        ConfigValue::Text(text) => text.to_vec(),
        ConfigValue::Int(int) => print_int(&row.kind, *int).into_bytes(),
    }
}

fn print_int(kind: &DirectiveKind, int: i64) -> String {
    match kind {
        DirectiveKind::Bool => if int != 0 { "yes" } else { "no" }.to_owned(),
        DirectiveKind::Octal { .. } => format!("{int:o}"),
        DirectiveKind::MemoryOrPercent if int < 0 => format!("{}%", int.unsigned_abs()),
        DirectiveKind::Choice(choices) => name_of(choices, int).to_owned(),
        DirectiveKind::Flags(choices) => print_flags(choices, int),
        DirectiveKind::Notify => composite::print_events(int),
        DirectiveKind::Int { .. }
        | DirectiveKind::Memory { .. }
        | DirectiveKind::MemoryOrPercent
        | DirectiveKind::Text
        | DirectiveKind::Secret
        | DirectiveKind::Directory
        | DirectiveKind::Words { .. }
        | DirectiveKind::ReplicaOf
        | DirectiveKind::Save
        | DirectiveKind::OutputLimits
        | DirectiveKind::OomScores
        | DirectiveKind::Percentiles
        | DirectiveKind::Lines { .. } => int.to_string(),
    }
}

/// Formats a value as configuration file arguments, quoted where needed. Returns one element per line, because some
/// composite directives take several lines.
pub fn file_lines(row: &Directive, value: &ConfigValue) -> Vec<Vec<u8>> {
    match (&row.kind, value) {
        (DirectiveKind::Memory { .. } | DirectiveKind::MemoryOrPercent, ConfigValue::Int(bytes))
            if *bytes > 0 =>
        {
            vec![print_memory(*bytes).into_bytes()]
        }
        (DirectiveKind::Save, ConfigValue::Text(text)) => composite::save_lines(text),
        (DirectiveKind::OutputLimits, ConfigValue::Text(text)) => composite::limit_lines(text),
        (
            DirectiveKind::Words { .. } | DirectiveKind::OomScores | DirectiveKind::Percentiles,
            ConfigValue::Text(text),
        ) => {
            let words: Vec<_> = text
                .split(|&byte| byte == b' ')
                .map(words::quote_if_needed)
                .collect();
            vec![words.join(&b' ')]
        }
        (DirectiveKind::ReplicaOf, ConfigValue::Text(text)) => vec![composite::replicaof_line(text)],
        (DirectiveKind::Notify, value) => vec![words::quote(&print(row, value))],
        (_, ConfigValue::Text(text)) => vec![words::quote_if_needed(text)],
        (_, value) => vec![print(row, value)],
    }
}

fn yes_no(word: &[u8]) -> Result<bool, ValueError> {
    if word.eq_ignore_ascii_case(b"yes") {
        Ok(true)
    } else if word.eq_ignore_ascii_case(b"no") {
        Ok(false)
    } else {
        Err(ValueError::NotYesNo)
    }
}

/// Parses a canonical decimal integer: no plus sign, leading zeros or spaces.
pub fn strict_integer(word: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(word).ok()?;
    let value: i64 = text.parse().ok()?;
    (value.to_string() == text).then_some(value)
}

fn integer(word: &[u8], min: i64, max: i64) -> Result<i64, ValueError> {
    let value = strict_integer(word).ok_or(ValueError::NotInteger)?;
    if value < min || value > max {
        Err(out_of_range(min, max))
    } else {
        Ok(value)
    }
}

fn out_of_range(min: impl ToString, max: impl ToString) -> ValueError {
    ValueError::OutOfRange {
        min: min.to_string(),
        max: max.to_string(),
    }
}

/// Parses a size with an optional unit, such as `100mb`, into bytes. As in Redis, a unit alone (`mb`) means 0.
pub fn memory(word: &[u8]) -> Option<u64> {
    let digits = word.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (number, unit) = word.split_at(digits);
    let unit: u64 = match unit.to_ascii_lowercase().as_slice() {
        b"" | b"b" => 1,
        b"k" => 1_000,
        b"kb" => 1 << 10,
        b"m" => 1_000_000,
        b"mb" => 1 << 20,
        b"g" => 1_000_000_000,
        b"gb" => 1 << 30,
        _ => return None,
    };
    let mut bytes: u64 = 0;
    for digit in number {
        bytes = bytes.checked_mul(10)?.checked_add(u64::from(digit - b'0'))?;
    }
    bytes.checked_mul(unit)
}

fn memory_or_percent(word: &[u8]) -> Result<i64, ValueError> {
    if let [digits @ .., b'%'] = word {
        let percent = strict_integer(digits)
            .filter(|&n| n >= 0)
            .ok_or(ValueError::NotMemoryOrPercent)?;
        return if percent > 100 {
            Err(ValueError::PercentTooLarge)
        } else {
            Ok(-percent)
        };
    }
    let bytes = memory(word).ok_or(ValueError::NotMemoryOrPercent)?;
    Ok(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// Formats a size with the largest binary unit that divides it exactly: `100mb`, `1500000000`.
pub fn print_memory(bytes: i64) -> String {
    for (unit, shift) in [("gb", 30), ("mb", 20), ("kb", 10)] {
        if bytes != 0 && bytes % (1 << shift) == 0 {
            return format!("{}{unit}", bytes >> shift);
        }
    }
    bytes.to_string()
}

fn octal(word: &[u8], max: i64) -> Result<i64, ValueError> {
    let text = std::str::from_utf8(word).map_err(|_| ValueError::NotOctal)?;
    let value = i64::from_str_radix(text, 8).map_err(|_| ValueError::NotOctal)?;
    if (0..=max).contains(&value) {
        Ok(value)
    } else {
        Err(ValueError::OutOfRange {
            min: "0".into(),
            max: format!("{max:o}"),
        })
    }
}

fn choose(choices: &'static [Choice], word: &[u8]) -> Result<i64, ValueError> {
    choices
        .iter()
        .find(|choice| word.eq_ignore_ascii_case(choice.name.as_bytes()))
        .map(|choice| choice.code)
        .ok_or(ValueError::NotOneOf(choices))
}

fn flags(choices: &'static [Choice], args: &[&[u8]]) -> Result<i64, ValueError> {
    if args.is_empty() {
        return Err(ValueError::WordCount);
    }
    let mut flags = 0;
    for word in args {
        flags |= choose(choices, word)?;
    }
    let both = super::choices::SHUTDOWN_SAVE | super::choices::SHUTDOWN_NOSAVE;
    if choices == super::choices::SHUTDOWN_ON_SIGNAL && flags & both == both {
        Err(ValueError::SaveAndNosave)
    } else {
        Ok(flags)
    }
}

fn name_of(choices: &[Choice], code: i64) -> &'static str {
    choices
        .iter()
        .find(|choice| choice.code == code)
        .map_or("unknown", |choice| choice.name)
}

fn print_flags(choices: &[Choice], flags: i64) -> String {
    let (mut names, mut left) = (Vec::new(), flags);
    for choice in choices {
        if choice.code != 0 && left & choice.code == choice.code {
            names.push(choice.name);
            left &= !choice.code;
        }
    }
    if names.is_empty() {
        name_of(choices, 0).to_owned()
    } else {
        names.join(" ")
    }
}

fn words_of(args: &[&[u8]], max: usize) -> Result<Vec<u8>, ValueError> {
    match args {
        [] => Err(ValueError::WordCount),
        [b""] => Ok(Vec::new()),
        args if args.len() > max => Err(ValueError::TooManyWords),
        args => {
            args.iter().try_for_each(|word| no_nul(word))?;
            Ok(args.join(&b' '))
        }
    }
}

/// Rejects NUL bytes, which cannot be passed to the operating system.
fn no_nul(word: &[u8]) -> Result<(), ValueError> {
    if word.contains(&0) {
        Err(ValueError::Nul)
    } else {
        Ok(())
    }
}

/// Returns the absolute path of an existing directory. A relative path is resolved against the current `dir`.
fn directory(word: &[u8], current: &ConfigValue) -> Result<Vec<u8>, ValueError> {
    use std::os::unix::ffi::{OsStrExt, OsStringExt};
    no_nul(word)?;
    let wrong = |error: nix::errno::Errno| ValueError::Directory(error.desc().to_owned());
    if word.is_empty() {
        return Err(wrong(nix::errno::Errno::ENOENT));
    }
    let base = match current {
        ConfigValue::Text(base) => base.clone(),
        ConfigValue::Int(_) => Arc::from(&b""[..]),
    };
    let path = Path::new(std::ffi::OsStr::from_bytes(&base)).join(std::ffi::OsStr::from_bytes(word));
    let errno = |error: std::io::Error| wrong(nix::errno::Errno::from_raw(error.raw_os_error().unwrap_or(0)));
    let path = std::fs::canonicalize(&path).map_err(errno)?;
    if !path.is_dir() {
        return Err(wrong(nix::errno::Errno::ENOTDIR));
    }
    Ok(path.into_os_string().into_vec())
}
