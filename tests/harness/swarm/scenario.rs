//! A scenario, and its text. `docs/internals/swarm.md` describes the format.
//!
//! Must not know: how a scenario is drawn or run.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;

use super::steps::{self, StepKind};
use super::workloads::{self, WorkloadKind};
use crate::words;

const DEFAULT_STEP_MS: u64 = 500;
const MAX_SHARDS: usize = 3;
const MAX_REPLICAS: usize = 2;

/// The options of `with`: the name, the features that it needs, and the percentage of such scenarios that have it.
/// An option may need only those above it.
pub(super) const OPTIONS: &[(&str, &str, u32)] = &[
    // The nodes have standalone ports. The clients use them, unless they are cluster clients all the same.
    ("standalone-port", "cluster", 70),
    ("cluster-client", "standalone-port", 15),
    // The nodes form the cluster through seeds, and keep its shape.
    ("stated-shape", "cluster three-nodes", 35),
    // One more node has no role at first.
    ("spare", "cluster", 30),
    // The nodes without a role at the start get an eighth of `maxmemory`, which is too little for most shards.
    ("small-spares", "stated-shape", 30),
    // The first episode begins as soon as the cluster takes writes.
    ("new-cluster", "cluster replicas", 25),
    ("resp3", "", 40),
    ("tracking", "resp3", 30),
    ("tls", "", 15),
    ("password", "", 30),
    // The clients log in as a user without administrative commands.
    ("limited-user", "", 25),
    // The clients use database 3, and the old keys are in databases 0 and 3.
    ("several-databases", "", 40),
    // The workload `fill` begins in the third episode, so the data grows after the first steps.
    ("late-fill", "", 30),
    // The clients pause a sixth as long between their requests.
    ("heavy-load", "", 20),
];

/// Everything that a run does. The timing of the processes is not part of it.
#[derive(Clone, Debug, PartialEq)]
pub struct Scenario {
    /// The seed of the clients' choices.
    pub(super) seed: u64,
    pub(super) shape: Shape,
    pub(super) options: Vec<&'static str>,
    pub(super) settings: Vec<(String, String)>,
    pub(super) workloads: Vec<&'static WorkloadKind>,
    pub(super) episodes: Vec<Vec<Step>>,
}

/// The nodes at the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    pub is_cluster: bool,
    pub shards: usize,
    /// Replicas per shard.
    pub replicas: usize,
}

/// An operation or a fault. A fault lasts until the end of its episode.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Step {
    pub kind: &'static StepKind,
    pub target: Target,
    /// The target's shard, counted in the order of the slots.
    pub shard: usize,
    /// Time until the next step, in ms. Some steps also derive a delay or a size from it.
    pub ms: u64,
    /// A directive and its value, or a command.
    pub words: Vec<String>,
}

/// The role of the node that a step concerns. If no node has that role, the step concerns the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Target {
    Primary,
    Replica,
    Leader,
    Spare,
}

/// The names of what a scenario has or a machine offers, such as `cluster`, `bank`, `maxmemory` or `appendfsync=always`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Features(pub(super) BTreeSet<String>);

impl Features {
    /// Returns `true` if all words of `needs` hold. `!a` holds without `a`, and `a/b` with either.
    pub fn satisfy(&self, needs: &str) -> bool {
        let holds = |name: &str| match name.strip_prefix('!') {
            Some(name) => !self.0.contains(name),
            None => self.0.contains(name),
        };
        needs.split_whitespace().all(|need| need.split('/').any(holds))
    }

    pub(super) fn add(&mut self, name: &str) {
        self.0.insert(name.to_owned());
    }
}

impl Scenario {
    pub(super) fn new(seed: u64, shape: Shape) -> Scenario {
        Scenario {
            seed,
            shape,
            options: Vec::new(),
            settings: Vec::new(),
            workloads: Vec::new(),
            episodes: Vec::new(),
        }
    }

    /// Reads a scenario from a file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is invalid. The error names the line.
    pub fn read(file: &Path) -> Result<Scenario> {
        let read = || std::fs::read_to_string(file)?.parse();
        read().with_context(|| format!("reading {}", file.display()))
    }

    /// Returns the features that all episodes share. Those are all but the steps.
    pub(super) fn features(&self) -> Features {
        let mut features = Features::default();
        let Shape {
            is_cluster,
            shards,
            replicas,
        } = self.shape;
        let has = |option| self.options.contains(&option);
        for (name, holds) in [
            ("server", !is_cluster),
            ("cluster", is_cluster),
            ("shards", shards > 1),
            ("replicas", replicas > 0),
            ("two-replicas", replicas > 1),
            (
                "three-nodes",
                shards * (1 + replicas) + usize::from(has("spare")) >= 3,
            ),
            (
                "one-address",
                !is_cluster || (has("standalone-port") && !has("cluster-client")),
            ),
        ] {
            if holds {
                features.add(name);
            }
        }
        self.options.iter().for_each(|option| features.add(option));
        self.workloads
            .iter()
            .for_each(|workload| features.add(workload.name));
        for (name, value) in &self.settings {
            features.add(name);
            features.add(&format!("{name}={}", value.replace(' ', "_")));
        }
        features
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.episodes.iter().flatten()
    }

    /// Returns the name of the first option, workload or step whose needs the scenario does not meet.
    pub(super) fn misfit(&self) -> Option<(&'static str, &'static str)> {
        let features = self.features();
        let options = OPTIONS.iter().filter(|(name, ..)| self.options.contains(name));
        let mut all = options
            .map(|(name, needs, _)| (*name, *needs))
            .chain(
                self.workloads
                    .iter()
                    .map(|workload| (workload.name, workload.needs)),
            )
            .chain(self.steps().map(|step| (step.kind.name, step.kind.needs)));
        all.find(|(_, needs)| !features.satisfy(needs))
    }

    fn parse_line(&mut self, words: &[String]) -> Result<()> {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        match words[..] {
            [] => {}
            ["seed", seed] => self.seed = seed.parse()?,
            ["shape", kind @ ("server" | "cluster"), ref sizes @ ..] => {
                self.shape.is_cluster = kind == "cluster";
                for size in sizes {
                    match size.split_once('=') {
                        Some(("shards", count)) if self.shape.is_cluster => {
                            self.shape.shards = count.parse()?
                        }
                        Some(("replicas", count)) => self.shape.replicas = count.parse()?,
                        _ => bail!("a shape has replicas=N, and a cluster also shards=N"),
                    }
                }
                ensure!(
                    (1..=MAX_SHARDS).contains(&self.shape.shards) && self.shape.replicas <= MAX_REPLICAS,
                    "a shape has 1 to {MAX_SHARDS} shards, and up to {MAX_REPLICAS} replicas"
                );
            }
            ["with", ref names @ ..] => {
                for name in names {
                    self.options
                        .push(find("option", name, OPTIONS.iter(), |option| option.0)?.0);
                }
            }
            ["shape", ..] => bail!("a shape is `server` or `cluster`"),
            ["set", name, ref value @ ..] => {
                let is_in_megabytes = value
                    .concat()
                    .strip_suffix("mb")
                    .is_some_and(|number| number.parse::<u16>().is_ok());
                ensure!(
                    name != "maxmemory" || is_in_megabytes,
                    "give maxmemory in megabytes, such as 32mb"
                );
                self.settings.push((name.to_owned(), value.join(" ")));
            }
            ["workloads", ref names @ ..] => {
                for name in names {
                    self.workloads
                        .push(find("workload", name, workloads::ALL.iter(), |kind| kind.name)?);
                }
            }
            ["episode"] => self.episodes.push(Vec::new()),
            [name, ref arguments @ ..] => {
                let step = Step::parse(name, arguments)?;
                self.episodes
                    .last_mut()
                    .context("a step needs a line `episode` above it")?
                    .push(step);
            }
        }
        Ok(())
    }
}

impl Step {
    pub fn new(kind: &'static StepKind) -> Step {
        Step {
            kind,
            target: Target::Primary,
            shard: 0,
            ms: DEFAULT_STEP_MS,
            words: Vec::new(),
        }
    }

    pub fn named(name: &str) -> Result<Step> {
        find("step", name, steps::all(), |kind| kind.name).map(Step::new)
    }

    /// Returns the step's words, quoted where necessary.
    pub fn line(&self) -> String {
        words::join(&Vec::from_iter(
            self.words.iter().map(|word| word.clone().into_bytes()),
        ))
    }

    fn parse(name: &str, arguments: &[&str]) -> Result<Step> {
        let mut step = Step::named(name)?;
        for argument in arguments {
            match argument.split_once('=').filter(|_| step.words.is_empty()) {
                Some(("on", role)) => {
                    step.target = Target::from_str(role, false)
                        .ok()
                        .context("a role is primary, replica, leader or spare")?
                }
                Some(("shard", shard)) => step.shard = shard.parse()?,
                Some(("ms", ms)) => step.ms = ms.parse()?,
                Some(_) | None if step.kind.argument.has_words() => step.words.push((*argument).to_owned()),
                Some(_) | None => bail!("`{name}` takes only on=ROLE, shard=N and ms=N"),
            }
        }
        Ok(step)
    }
}

/// Looks a name up in a table. The error lists the names.
fn find<T>(
    what: &str,
    name: &str,
    table: impl Iterator<Item = &'static T> + Clone,
    name_of: fn(&T) -> &'static str,
) -> Result<&'static T> {
    let found = table.clone().find(|row| name_of(row) == name);
    found.with_context(|| {
        format!(
            "no {what} `{name}`; there are: {}",
            Vec::from_iter(table.map(name_of)).join(" ")
        )
    })
}

impl FromStr for Scenario {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Scenario> {
        let one_server = Shape {
            is_cluster: false,
            shards: 1,
            replicas: 0,
        };
        let mut scenario = Scenario::new(0, one_server);
        for (number, line) in (1..)
            .zip(text.lines())
            .filter(|(_, line)| !line.trim().starts_with('#'))
        {
            let mut parse = || {
                let words = words::split(line)?.into_iter().map(String::from_utf8);
                scenario.parse_line(&words.collect::<Result<Vec<_>, _>>()?)
            };
            parse().with_context(|| format!("line {number}: {line}"))?;
        }
        ensure!(!scenario.episodes.is_empty(), "a scenario needs a line `episode`");
        if let Some((name, needs)) = scenario.misfit() {
            bail!("`{name}` needs: {needs}");
        }
        Ok(scenario)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}", self.seed)?;
        match self.shape {
            Shape {
                is_cluster: true,
                shards,
                replicas,
            } => writeln!(f, "shape cluster shards={shards} replicas={replicas}")?,
            Shape { replicas, .. } => writeln!(f, "shape server replicas={replicas}")?,
        }
        if !self.options.is_empty() {
            writeln!(f, "with {}", self.options.join(" "))?;
        }
        for (name, value) in &self.settings {
            writeln!(f, "set {name} {value}")?;
        }
        if !self.workloads.is_empty() {
            writeln!(
                f,
                "workloads {}",
                Vec::from_iter(self.workloads.iter().map(|kind| kind.name)).join(" ")
            )?;
        }
        for episode in &self.episodes {
            writeln!(f, "episode")?;
            episode.iter().try_for_each(|step| writeln!(f, "  {step}"))?;
        }
        Ok(())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind.name)?;
        if self.target != Target::Primary {
            write!(f, " on={}", format!("{:?}", self.target).to_lowercase())?;
        }
        if self.shard != 0 {
            write!(f, " shard={}", self.shard)?;
        }
        if self.ms != DEFAULT_STEP_MS {
            write!(f, " ms={}", self.ms)?;
        }
        if !self.words.is_empty() {
            write!(f, " {}", self.line())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_scenario_gets_an_error_that_says_what_to_change() {
        let error = |text: &str| format!("{:#}", text.parse::<Scenario>().unwrap_err());
        assert!(error("episode\n  explode").contains("line 2:   explode: no step `explode`; there are: "));
        assert!(error("kill").contains("a step needs a line `episode`"));
        assert!(error("episode\n  migrate").contains("`migrate` needs: shards"));
        assert!(error("shape cluster shards=0").contains("1 to 3 shards"));
    }
}
