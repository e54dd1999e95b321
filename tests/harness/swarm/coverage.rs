//! Counts in how many episodes each pair of features has met.
//!
//! Must not know: how a scenario runs.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Write;

use super::directives::Directives;
use super::draw::draw;
use super::scenario::{Features, OPTIONS};
use super::{steps, workloads};

/// A pair counts as possible if one of this many seeds draws it.
const SAMPLED_SEEDS: u64 = 3000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Dimension {
    Shape,
    Option,
    Setting,
    Workload,
    Operation,
    Fault,
}

pub(super) struct Coverage {
    /// The features, in the order of their dimensions.
    names: Vec<(Dimension, String)>,
    /// Number of episodes for each pair of indexes into `names`.
    counts: HashMap<(usize, usize), u64>,
}

impl Coverage {
    pub fn new(directives: &Directives) -> Coverage {
        let shapes = [
            "server",
            "cluster",
            "shards",
            "replicas",
            "two-replicas",
            "three-nodes",
            "one-address",
        ];
        let names = (shapes.into_iter().map(|name| (Dimension::Shape, name)))
            .chain(OPTIONS.iter().map(|option| (Dimension::Option, option.0)))
            .chain(
                directives
                    .varying
                    .iter()
                    .map(|row| (Dimension::Setting, row.name.as_str())),
            )
            .chain(workloads::ALL.iter().map(|kind| (Dimension::Workload, kind.name)))
            .chain(
                steps::OPERATIONS
                    .iter()
                    .map(|kind| (Dimension::Operation, kind.name)),
            )
            .chain(steps::FAULTS.iter().map(|kind| (Dimension::Fault, kind.name)));
        Coverage {
            names: names
                .map(|(dimension, name)| (dimension, name.to_owned()))
                .collect(),
            counts: HashMap::new(),
        }
    }

    pub fn knows(&self, feature: &str) -> bool {
        self.names.iter().any(|(_, name)| name == feature)
    }

    pub fn add(&mut self, episode: &Features) {
        for pair in self.pairs(episode) {
            *self.counts.entry(pair).or_default() += 1;
        }
    }

    /// Returns a table of the share of pairs that have met, and a list of all possible pairs, the rarest first.
    pub fn report(&self, directives: &Directives) -> (String, String) {
        let mut possible: HashSet<(usize, usize)> = self.counts.keys().copied().collect();
        for scenario in (0..SAMPLED_SEEDS).map(|seed| draw(seed, directives)) {
            let shared = scenario.features();
            possible.extend(self.pairs(&shared));
            for steps in &scenario.episodes {
                let own = Features(steps.iter().map(|step| step.kind.name.to_owned()).collect());
                let (others, steps) = (self.indexes(&shared), self.indexes(&own));
                let pairs = steps
                    .iter()
                    .flat_map(|step| others.iter().chain(&steps).map(|other| (*other, *step)));
                possible.extend(pairs.filter(|(a, b)| a < b));
            }
        }
        let mut rows = Vec::from_iter(
            possible
                .into_iter()
                .map(|pair| (self.counts.get(&pair).copied().unwrap_or(0), pair)),
        );
        rows.sort_unstable();
        let (mut list, mut shares) = (String::new(), BTreeMap::<_, (usize, usize)>::new());
        for (count, (a, b)) in rows {
            let _infallible = writeln!(list, "{count} {} {}", self.names[a].1, self.names[b].1);
            let (met, all) = shares.entry((self.names[a].0, self.names[b].0)).or_default();
            (*met, *all) = (*met + usize::from(count > 0), *all + 1);
        }
        let row = |((a, b), (met, all)): ((Dimension, Dimension), (usize, usize))| {
            format!(
                "  {:<24} {met:>6} of {all:>6} {:>4} %\n",
                format!("{a:?} and {b:?}").to_lowercase(),
                100 * met / all
            )
        };
        (shares.into_iter().map(row).collect(), list)
    }

    fn indexes(&self, features: &Features) -> Vec<usize> {
        (0..self.names.len())
            .filter(|index| features.0.contains(&self.names[*index].1))
            .collect()
    }

    fn pairs(&self, features: &Features) -> Vec<(usize, usize)> {
        let indexes = self.indexes(features);
        let later = |at: usize| indexes[at + 1..].iter().map(move |b| (at, *b));
        (0..indexes.len())
            .flat_map(later)
            .map(|(at, b)| (indexes[at], b))
            .collect()
    }
}
