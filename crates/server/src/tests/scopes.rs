//! Checks that the standalone port knows where to run each command.

use holdfast_commands::spec::{CommandGroup, Flags, Scope};

#[test]
fn every_command_without_keys_declares_its_scope() {
    let implied = Flags::SETS_CONNECTION | Flags::NOT_FORWARDED | Flags::PREFIX | Flags::CLUSTER_WIDE;
    let groups = [
        CommandGroup::Cluster,
        CommandGroup::Sentinel,
        CommandGroup::Search,
        CommandGroup::TimeSeries,
    ];
    let undeclared = crate::registry().all().filter(|entry| {
        let spec = entry.spec;
        let is_implied =
            entry.is_any(implied) || groups.contains(&spec.group) || spec.name.ends_with("|help");
        spec.keys.is_empty() && spec.scope == Scope::Implied && !is_implied && entry.subs.is_empty()
    });
    let names = Vec::from_iter(undeclared.map(|entry| entry.spec.name));
    assert!(names.is_empty(), "set Spec::scope for {names:?}");
}
