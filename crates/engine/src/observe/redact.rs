//! Redacts passwords from command arguments in logs and MONITOR output.

use holdfast_commands::spec::SecretArgs;
use holdfast_config::{DirectiveKind, Param};
use holdfast_resp::Frame;

use crate::registry::CommandEntry;

/// The placeholder for a secret.
pub const REDACTED: &[u8] = b"(redacted)";

/// The secret arguments of a command.
#[derive(Clone, Copy, Debug)]
pub enum Secrets {
    /// No argument is secret.
    None,
    /// All arguments starting at this index.
    From(usize),
    /// The secret arguments of a HELLO or MIGRATE option, as a range of indexes. The end is exclusive.
    Span(usize, usize),
    /// The command is CONFIG SET. A value is secret if it belongs to a directive such as `requirepass`.
    Directives,
}

impl Secrets {
    /// Determines which arguments of a command are secret.
    pub fn of(entry: &CommandEntry, frame: &Frame<'_>) -> Self {
        match entry.spec.secrets {
            SecretArgs::None => Self::None,
            SecretArgs::From(first) => Self::From(first.into()),
            SecretArgs::AuthOptions { first, options } => option(frame, first.into(), options),
            SecretArgs::Directives => Self::Directives,
        }
    }

    /// Returns argument `index`, redacted if it is secret.
    pub fn show<'a>(&self, frame: &Frame<'a>, index: usize) -> &'a [u8] {
        let is_secret = match *self {
            Self::None => false,
            Self::From(first) => index >= first,
            Self::Span(first, end) => (first..end).contains(&index),
            Self::Directives => index >= 3 && index % 2 == 1 && is_secret_directive(frame.arg(index - 1)),
        };
        if is_secret { REDACTED } else { frame.arg(index) }
    }
}

/// Finds the credentials that follow AUTH or AUTH2. `options` gives the argument count of each option, so that the
/// search can skip the other options. If AUTH is repeated, the result spans all its occurrences.
fn option(frame: &Frame<'_>, first: usize, options: &[(&str, usize)]) -> Secrets {
    let (mut at, mut span) = (first, None);
    while let Some(word) = frame.get(at) {
        let known = options
            .iter()
            .find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        let Some((name, words)) = known else { break };
        if name.starts_with("AUTH") {
            span = Some((span.map_or(at + 1, |(begin, _)| begin), at + 1 + words));
        }
        at += 1 + words;
    }
    span.map_or(Secrets::None, |(begin, end)| Secrets::Span(begin, end))
}

fn is_secret_directive(name: &[u8]) -> bool {
    Param::find(name)
        .is_some_and(|param| matches!(param.row().kind, DirectiveKind::Secret) || param == Param::Masteruser)
}
