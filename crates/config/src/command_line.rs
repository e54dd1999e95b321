//! Parses the command line like redis-server: `[FILE] [--directive value ...] [-]`.
//!
//! The file is read first, then standard input (`-` as the first or last argument), then secrets from the
//! environment, then the options. Later sources override earlier ones.

use std::ffi::OsString;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::file::{ConfigError, Settings, UserCheck};
use super::{Config, environment, words};

/// The action requested on the command line.
#[derive(Debug)]
pub enum Invocation {
    /// Run the server.
    Run {
        /// The configuration to run with.
        config: Box<Config>,
    },
    /// Print [`crate::version_line`].
    Version,
    /// Print the help.
    Help,
    /// Print the sample configuration file.
    SampleConfig,
}

/// Parses the arguments (without the program name) and reads the configuration files that they specify.
///
/// # Errors
/// Returns an error if a file cannot be read or a directive is invalid. The caller prints the error to standard error
/// and exits with status 1.
pub fn parse_command_line(
    args: &[OsString],
    stdin: &mut dyn Read,
    user_check: UserCheck,
) -> Result<Invocation, ConfigError> {
    match args.first().map(|arg| arg.as_bytes()) {
        Some(b"-v" | b"--version" | b"version") => return Ok(Invocation::Version),
        Some(b"-h" | b"--help" | b"help") => return Ok(Invocation::Help),
        Some(b"--print-default-config") => return Ok(Invocation::SampleConfig),
        _ => {}
    }
    let mut settings = Settings::default();
    settings.user_check = Some(user_check);
    environment::read_defaults(&mut settings)?;
    let mut rest = args;
    if let Some((first, after)) = args.split_first()
        && !first.as_bytes().starts_with(b"-")
    {
        settings.read_file(Path::new(first))?;
        rest = after;
    }
    let is_stdin = |index: usize| rest[index].as_bytes() == b"-" && (index == 0 || index + 1 == rest.len());
    let from_stdin = (0..rest.len()).any(is_stdin);
    let words = rest.iter().enumerate().filter(|(index, _)| !is_stdin(*index));
    let options = option_lines(&words.map(|(_, word)| word.as_bytes()).collect::<Vec<_>>());
    if from_stdin {
        settings.allow_user_overrides();
        settings.read_stream(stdin)?;
    }
    environment::read_secrets(&mut settings)?;
    settings.allow_user_overrides();
    settings.read_text("command line", &options)?;
    settings.check()?;
    Ok(Invocation::Run {
        config: Box::new(Config::from_settings(settings)),
    })
}

/// Converts command-line options to lines in the configuration file format.
///
/// For example, `--port 6380` and `--port=6380` become the line `port "6380"`. The quotes keep a value with spaces in
/// one piece. The argument after an option's name is its value, even if that argument starts with `--`. The exception
/// is `--save`: without a value, it disables snapshots.
fn option_lines(args: &[&[u8]]) -> Vec<u8> {
    let mut text: Vec<u8> = Vec::new();
    let mut value_due = false;
    for (index, arg) in args.iter().enumerate() {
        match option(arg) {
            Some(option) if !value_due => {
                if index > 0 {
                    text.push(b'\n');
                }
                if let Some((name, value)) = split_at_equals(option) {
                    text.extend([name, b" ", &words::quote(value), b" "].concat());
                    continue;
                }
                text.extend_from_slice(option);
                text.push(b' ');
                let one_word = holdfast_resp::split_args(option).is_some_and(|words| words.len() == 1);
                let next_is_option = args
                    .get(index + 1)
                    .is_none_or(|next| self::option(next).is_some());
                if option.eq_ignore_ascii_case(b"save") && next_is_option {
                    text.extend_from_slice(b"\"\"");
                } else {
                    value_due = one_word;
                }
            }
            _ => {
                value_due = false;
                text.extend(words::quote(arg));
                text.push(b' ');
            }
        }
    }
    text
}

/// Returns the option that an argument starts, without its dashes. `-p` is short for `--port`.
fn option(arg: &[u8]) -> Option<&[u8]> {
    match arg {
        b"-p" => Some(b"port"),
        [b'-', b'-', option @ ..] => Some(option),
        _ => None,
    }
}

/// Splits `name=value`. Returns `None` for `name value=x`, in which the sign is part of the value.
fn split_at_equals(option: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = option.iter().position(|byte| b"= \t".contains(byte))?;
    (option[end] == b'=').then(|| (&option[..end], &option[end + 1..]))
}
