//! Draws a scenario from a seed. Each scenario leaves out most features, because that finds more faults than using all
//! at once (Groce and others, "Swarm Testing", ISSTA 2012).

use anyhow::{Result, ensure};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::coverage::Coverage;
use super::directives::{Directive, Directives};
use super::scenario::{Features, OPTIONS, Scenario, Shape, Step, Target};
use super::steps::{self, Argument, StepKind};
use super::workloads;

/// Shapes as `(is_cluster, shards, replicas)`. A repeated shape is more likely.
const SHAPES: &[(bool, usize, usize)] = &[
    (false, 1, 0),
    (false, 1, 0),
    (false, 1, 1),
    (false, 1, 1),
    (true, 1, 0),
    (true, 1, 1),
    (true, 1, 2),
    (true, 1, 2),
    (true, 2, 0),
    (true, 2, 1),
    (true, 2, 1),
    (true, 2, 1),
    (true, 2, 2),
    (true, 3, 0),
    (true, 3, 0),
    (true, 3, 1),
];
/// A scenario sets this percentage of the directives that have no rate of their own.
const SETTING_PERCENTS: [u32; 4] = [0, 5, 20, 50];
/// A search for scenarios with certain features ends after this many seeds in a row without them.
const MAX_MISSES: usize = 100_000;
const FAULTLESS_PERCENT: u32 = 35;
const TARGETS: [Target; 7] = [
    Target::Primary,
    Target::Primary,
    Target::Primary,
    Target::Replica,
    Target::Replica,
    Target::Leader,
    Target::Spare,
];
const STEP_MS: [u64; 6] = [0, 100, 500, 500, 1200, 2500];

/// Returns the scenario of a seed.
pub(super) fn draw(seed: u64, directives: &Directives) -> Scenario {
    let rng = &mut SmallRng::seed_from_u64(seed);
    let (is_cluster, shards, replicas) = *pick(SHAPES, rng);
    let mut scenario = Scenario::new(
        seed,
        Shape {
            is_cluster,
            shards,
            replicas,
        },
    );
    for (name, needs, percent) in OPTIONS {
        if scenario.features().satisfy(needs) && rng.random_ratio(*percent, 100) {
            scenario.options.push(name);
        }
    }
    let usual_percent = *pick(&SETTING_PERCENTS, rng);
    for row in &directives.varying {
        if rng.random_ratio(row.percent.unwrap_or(usual_percent), 100)
            && scenario.features().satisfy(&row.needs)
        {
            scenario
                .settings
                .push((row.name.clone(), pick(&row.values, rng).clone()));
        }
    }
    while scenario.workloads.is_empty() {
        for kind in workloads::ALL {
            if rng.random_ratio(kind.percent, 100) && scenario.features().satisfy(kind.needs) {
                scenario.workloads.push(kind);
            }
        }
    }
    scenario.episodes = episodes(&scenario.features(), directives, rng);
    scenario
}

/// Returns the scenarios of the seeds from `first` on that have the features in `only`. Steps count as features.
///
/// # Errors
/// Fails if `only` names a feature that does not exist.
pub fn draw_matching<'a>(
    first: u64,
    only: &'a str,
    directives: &'a Directives,
) -> Result<impl Iterator<Item = Scenario> + 'a> {
    let coverage = Coverage::new(directives);
    for word in only.split([' ', '/', '!']).filter(|word| !word.is_empty()) {
        let name = word.split('=').next().unwrap_or_default();
        ensure!(
            coverage.knows(name) || name == steps::AWAIT_SERVICE.name,
            "no feature `{name}`; docs/internals/swarm.md says where they are listed"
        );
    }
    let mut misses = 0;
    let drawn = (first..)
        .map(|seed| draw(seed, directives))
        .map_while(move |scenario| {
            let mut features = scenario.features();
            scenario.steps().for_each(|step| features.add(step.kind.name));
            let is_match = features.satisfy(only);
            misses = if is_match { 0 } else { misses + 1 };
            (misses < MAX_MISSES).then(|| is_match.then_some(scenario))
        });
    Ok(drawn.flatten())
}

fn episodes(features: &Features, directives: &Directives, rng: &mut SmallRng) -> Vec<Vec<Step>> {
    let possible =
        |table: &'static [StepKind]| Vec::from_iter(table.iter().filter(|kind| features.satisfy(kind.needs)));
    let (operations, faults) = (possible(steps::OPERATIONS), possible(steps::FAULTS));
    let has_faults = !rng.random_ratio(FAULTLESS_PERCENT, 100);
    let mut episodes = Vec::new();
    for _ in 0..rng.random_range(3..=6) {
        // The steps of an episode mostly hit one shard, because a loss needs several failures there.
        let shard = rng.random_range(0..3);
        let mut episode: Vec<Step> = Vec::new();
        for _ in 0..*pick(&[1, 1, 2, 2, 3], rng) {
            let table = if has_faults && rng.random_ratio(3, 5) {
                &faults
            } else {
                &operations
            };
            let kind = *table
                .choose_weighted(rng, |kind| kind.weight)
                .expect("some steps need nothing");
            episode.push(step(kind, shard, features, directives, rng));
        }
        if episode.iter().all(|step| faults.contains(&step.kind))
            && features.satisfy(steps::AWAIT_SERVICE.needs)
            && rng.random()
        {
            episode.push(Step::new(&steps::AWAIT_SERVICE));
        }
        episodes.push(episode);
    }
    // A new cluster differs from an old one only in its first seconds.
    if features.satisfy("new-cluster") && rng.random() {
        let kill = Step::named("kill").expect("it is in the table");
        episodes[0] = vec![Step { ms: 0, ..kill }];
    }
    // Whatever has run must be able to start again.
    episodes.push(vec![Step::named("restart-all").expect("it is in the table")]);
    episodes
}

fn step(
    kind: &'static StepKind,
    shard: usize,
    features: &Features,
    directives: &Directives,
    rng: &mut SmallRng,
) -> Step {
    let mut step = Step::new(kind);
    step.ms = *pick(&STEP_MS, rng);
    if features.satisfy("shards") && kind.argument != Argument::None {
        step.shard = shard + usize::from(rng.random_ratio(1, 4));
    }
    if matches!(kind.argument, Argument::Node | Argument::NodeAndSetting)
        && features.satisfy("replicas/cluster")
    {
        step.target = *pick(&TARGETS, rng);
    }
    let may_change = |row: &&Directive| match kind.argument {
        Argument::Setting => row.changes_while_running,
        Argument::NodeAndSetting => row.changes_at_restart,
        Argument::None | Argument::Shard | Argument::Node | Argument::NodeAndCommand => false,
    };
    let rows = directives.varying.iter().filter(may_change);
    if let Some(row) = Vec::from_iter(rows.filter(|row| features.satisfy(&row.needs))).choose(rng) {
        step.words = vec![row.name.clone(), pick(&row.values, rng).clone()];
    }
    step
}

/// Returns a random element of a slice that is not empty.
pub(super) fn pick<'a, T>(choices: &'a [T], rng: &mut SmallRng) -> &'a T {
    &choices[rng.random_range(0..choices.len())]
}

#[cfg(test)]
mod tests {
    use super::super::directives::of_this_commit;
    use super::*;

    #[test]
    fn drawn_scenarios_are_valid_and_use_every_feature() {
        let directives = of_this_commit();
        let mut seen = Features::default();
        for seed in 0..600 {
            let scenario = draw(seed, &directives);
            assert_eq!(scenario.to_string().parse::<Scenario>().unwrap(), scenario);
            assert!(directives.allow(&scenario), "{scenario}");
            seen.0.extend(scenario.features().0);
            scenario.steps().for_each(|step| seen.add(step.kind.name));
        }
        let names: Vec<&str> = (OPTIONS.iter().map(|option| option.0))
            .chain(workloads::ALL.iter().map(|kind| kind.name))
            .chain(
                steps::OPERATIONS
                    .iter()
                    .chain(steps::FAULTS)
                    .map(|kind| kind.name),
            )
            .chain(directives.varying.iter().map(|row| row.name.as_str()))
            .collect();
        for name in &names {
            assert!(seen.satisfy(name), "{name} is never drawn");
            assert_eq!(
                names.iter().filter(|other| *other == name).count(),
                1,
                "{name} has two meanings"
            );
        }
    }
}
