//! Tells the script analyzer which arguments of a command are keys, given only the command's name.

use holdfast_commands::spec::{BeginSearch, Find, Flags};
use holdfast_resp::OwnedFrame;
use holdfast_scripting::{KeyArgs, uses_only_declared_keys};

use super::Learned;
use crate::registry::{KeyPlan, Registry, Run, locks_all_stripes};

/// Analyzes a script's source to see whether it uses only its declared keys.
pub(super) fn learn(source: &[u8]) -> Learned {
    if uses_only_declared_keys(source, &keys_of) {
        Learned::certain()
    } else {
        Learned::default()
    }
}

/// Returns the positions of a command's key arguments. Returns `None` if the positions depend on the arguments, or if
/// the command needs all stripes.
pub fn keys_of(name: &[u8]) -> Option<Vec<KeyArgs>> {
    let call = OwnedFrame::from_args([name]);
    let entry = Registry::get().resolve(&call.frame()?).ok()?;
    if !entry.subs.is_empty() {
        return None; // a container command: the key positions depend on the subcommand
    }
    let needs_all = match entry.run {
        Run::Data(_) => {
            matches!(entry.keys, KeyPlan::All | KeyPlan::StripeByStripe) || entry.is(Flags::ALL_STRIPES)
        }
        Run::Server(_) => locks_all_stripes(entry),
        Run::Container => true,
    };
    if needs_all || entry.may_use_links {
        return None;
    }
    let ranges = entry.spec.keys.iter().map(|spec| match (spec.begin, spec.find) {
        (
            BeginSearch::Index(first),
            Find::Range {
                last,
                step,
                limit: 0 | 1,
            },
        ) => Some(KeyArgs {
            first: first.into(),
            last: usize::try_from(last).ok().map(|last| usize::from(first) + last),
            step: step.into(),
        }),
        _ => None,
    });
    ranges.collect()
}
