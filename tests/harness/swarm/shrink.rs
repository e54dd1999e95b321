//! Shortens a scenario that fails, by leaving out its parts (Zeller and Hildebrandt, "Simplifying and Isolating
//! Failure-Inducing Input", 2002).
//!
//! Must not know: how a scenario runs.

use anyhow::Result;

use super::scenario::Scenario;

/// Something that a scenario can do without.
#[derive(Clone, Copy, PartialEq)]
enum Part {
    Episode(usize),
    Step(usize, usize),
    Setting(usize),
    Workload(usize),
    Option(usize),
    Replica,
    Shard,
    Cluster,
}

/// Returns the shortest variant of `scenario` that `fails` accepts, as far as it has tried. The failure was in `episode`.
/// `fails` returns `None` when the time is up.
pub(super) fn shrink(
    scenario: &Scenario,
    episode: usize,
    mut fails: impl FnMut(&Scenario) -> Result<Option<bool>>,
) -> Result<Scenario> {
    let mut best = scenario.clone();
    best.episodes.truncate(episode + 1);
    loop {
        let before = best.clone();
        for kind in 0..parts(&best).len() {
            // Leave out all parts of one kind, then each half of them, and so on.
            let mut size = parts(&best)[kind].len();
            while size > 0 {
                let mut start = 0;
                while let Some(chunk) = parts(&best)[kind].get(start..).filter(|rest| !rest.is_empty()) {
                    let candidate = without(&best, &chunk[..size.min(chunk.len())]);
                    match candidate
                        .misfit()
                        .is_none()
                        .then(|| fails(&candidate))
                        .transpose()?
                        .unwrap_or(Some(false))
                    {
                        Some(true) => best = candidate,
                        Some(false) => start += size,
                        None => return Ok(best),
                    }
                }
                size /= 2;
            }
        }
        if best == before {
            return Ok(best);
        }
    }
}

/// Returns the parts by kind. Those whose removal saves the most time come first.
fn parts(scenario: &Scenario) -> [Vec<Part>; 6] {
    let steps = scenario.episodes.iter().enumerate();
    let shape = scenario.shape;
    let nodes = [
        (shape.shards > 1, Part::Shard),
        (shape.replicas > 0, Part::Replica),
        (shape.is_cluster && shape.shards == 1, Part::Cluster),
    ];
    [
        (0..scenario.episodes.len() - 1).map(Part::Episode).collect(),
        (0..scenario.workloads.len()).map(Part::Workload).collect(),
        (0..scenario.settings.len()).rev().map(Part::Setting).collect(),
        (0..scenario.options.len()).rev().map(Part::Option).collect(),
        steps
            .flat_map(|(episode, steps)| (0..steps.len()).map(move |step| Part::Step(episode, step)))
            .collect(),
        nodes
            .into_iter()
            .filter(|(is_possible, _)| *is_possible)
            .map(|(_, part)| part)
            .collect(),
    ]
}

fn without(scenario: &Scenario, parts: &[Part]) -> Scenario {
    fn remove<T>(items: &mut Vec<T>, parts: &[Part], part: impl Fn(usize) -> Part) {
        let mut indexes = 0..;
        items.retain(|_| indexes.next().is_some_and(|index| !parts.contains(&part(index))));
    }
    let mut smaller = scenario.clone();
    for (episode, steps) in smaller.episodes.iter_mut().enumerate() {
        remove(steps, parts, |step| Part::Step(episode, step));
    }
    remove(&mut smaller.episodes, parts, Part::Episode);
    remove(&mut smaller.workloads, parts, Part::Workload);
    remove(&mut smaller.settings, parts, Part::Setting);
    remove(&mut smaller.options, parts, Part::Option);
    smaller.shape.shards -= usize::from(parts.contains(&Part::Shard));
    smaller.shape.replicas -= usize::from(parts.contains(&Part::Replica));
    smaller.shape.is_cluster &= !parts.contains(&Part::Cluster);
    smaller
}

#[cfg(test)]
mod tests {
    use super::super::directives::of_this_commit;
    use super::super::draw::draw;
    use super::*;

    /// Stands for a server that fails if it is killed with an AOF and a bank.
    fn failing_episode(scenario: &Scenario) -> Option<usize> {
        let mut episodes = scenario.episodes.iter();
        let episode = episodes.position(|steps| steps.iter().any(|step| step.kind.name == "kill"));
        episode.filter(|_| scenario.features().satisfy("appendonly bank"))
    }

    #[test]
    fn only_what_the_failure_needs_remains() {
        let directives = of_this_commit();
        let drawn = (0..).map(|seed| draw(seed, &directives));
        for (scenario, episode) in drawn
            .filter_map(|it| failing_episode(&it).map(|episode| (it, episode)))
            .take(20)
        {
            let short = shrink(&scenario, episode, |candidate| {
                Ok(Some(failing_episode(candidate).is_some()))
            })
            .unwrap();
            let text = short.to_string();
            let lines = Vec::from_iter(text.lines().skip(1));
            assert_eq!(
                lines[..4],
                [
                    "shape server replicas=0",
                    "set appendonly yes",
                    "workloads bank",
                    "episode"
                ],
                "{text}"
            );
            assert!(lines.len() == 5 && lines[4].starts_with("  kill"), "{text}");
        }
    }
}
