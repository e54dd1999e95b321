//! Runs many scenarios, each in a child process with its own process group and temporary folder. Whatever a run does, the
//! campaign can therefore end all its processes and free its files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::{Pid, getpgrp};

use super::coverage::Coverage;
use super::directives::Directives;
use super::draw::draw_matching;
use super::findings::{Finding, KnownFaults, Report};
use super::scenario::Scenario;
use super::session::lock;
use super::shrink::shrink;
use super::steps::{self, Equipment};
use crate::cgroup::Cgroup;
use crate::wait::poll_until;

/// A run is killed after this time. Its own limits, stalls included, end it sooner.
const RUN_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// A run is killed, and no other starts, while the output's file system has less free space, in bytes.
const MIN_FREE_BYTES: u64 = 1 << 30;
/// The logs of this many runs are kept for each signature.
const KEPT_RUNS: usize = 4;
/// The campaign ends after this many runs in a row could not be judged.
const MAX_BROKEN_RUNS: usize = 5;
const SCENARIO: &str = "scenario.txt";
const REPORT: &str = "report.tsv";

/// The settings of a campaign.
pub struct Campaign {
    /// The first seed to draw a scenario from.
    pub first_seed: u64,
    /// The most drawn scenarios to run.
    pub seeds: usize,
    /// Scenarios to run instead of drawn ones, each with a name for its folder.
    pub scenarios: Vec<(String, Scenario)>,
    /// Only drawn scenarios with these features run. Steps count as features.
    pub only: String,
    /// No run starts after this time.
    pub duration: Duration,
    /// Number of runs at a time.
    pub jobs: usize,
    /// The time for shrinking the first scenario of each new signature.
    pub shrink_time: Duration,
    /// Findings that do not fail the campaign.
    pub known: KnownFaults,
    /// The folder for the evidence and the reports.
    pub output: PathBuf,
    /// The arguments with which this program calls [`run_as_child`]. The run's folder is appended.
    pub child_arguments: Vec<String>,
}

/// A campaign that is under way.
struct Progress<'c> {
    campaign: &'c Campaign,
    directives: &'c Directives,
    started: Instant,
    totals: Mutex<Totals>,
}

struct Totals {
    runs: usize,
    episodes: usize,
    requests: u64,
    broken_runs: usize,
    broken_in_a_row: usize,
    /// The runs of each signature. A known fault has the number of its issue.
    signatures: BTreeMap<(Option<u32>, String), Vec<String>>,
    coverage: Coverage,
    log: File,
}

/// Why the campaign ends early. Any thread may set it.
static STOP_REASON: OnceLock<&'static str> = OnceLock::new();

/// Runs the scenario in a run's folder, and writes the report there. Kills its own process group if the campaign dies.
///
/// # Errors
/// Fails if the scenario cannot be run.
pub fn run_as_child(folder: &Path) -> Result<()> {
    static IS_DONE: AtomicBool = AtomicBool::new(false);
    // The nodes would inherit the signals that the campaign has blocked.
    SigSet::all().thread_unblock()?;
    std::thread::spawn(|| {
        let _until_the_pipe_closes = std::io::stdin().read(&mut [0]);
        if !IS_DONE.load(Relaxed) {
            let _nothing_else_to_do = killpg(getpgrp(), Signal::SIGKILL);
        }
    });
    let report = super::run(&Scenario::read(&folder.join(SCENARIO))?, folder);
    IS_DONE.store(true, Relaxed);
    report?.write(&folder.join(REPORT))
}

impl Campaign {
    /// Runs the campaign, and prints its progress and its results. Ctrl-C ends it early.
    ///
    /// # Errors
    /// Fails if it has found a fault that is not known, or could not judge a run.
    pub fn run(&self) -> Result<()> {
        stop_on_signals()?;
        std::fs::create_dir_all(&self.output)
            .with_context(|| format!("creating {}", self.output.display()))?;
        let directives = &Directives::of_subject()?;
        let missing = Vec::from_iter(
            Equipment::ALL
                .into_iter()
                .filter(|equipment| !equipment.is_available()),
        );
        report_omissions(&missing, directives);
        let totals = Totals {
            runs: 0,
            episodes: 0,
            requests: 0,
            broken_runs: 0,
            broken_in_a_row: 0,
            signatures: BTreeMap::new(),
            coverage: Coverage::new(directives),
            log: File::options()
                .create(true)
                .append(true)
                .open(self.output.join("findings.log"))?,
        };
        let progress = Progress {
            campaign: self,
            directives,
            started: Instant::now(),
            totals: Mutex::new(totals),
        };
        let drawn = draw_matching(self.first_seed, &self.only, directives)?
            .take(self.seeds)
            .map(|mut scenario| {
                for steps in &mut scenario.episodes {
                    steps.retain(|step| !missing.contains(&step.kind.equipment));
                }
                (format!("seed-{}", scenario.seed), scenario)
            });
        let queue = Mutex::new(self.scenarios.iter().cloned().chain(drawn));
        let next = || lock(&queue).next().filter(|_| !progress.is_over());
        std::thread::scope(|scope| {
            let job = || {
                std::iter::from_fn(next)
                    .try_for_each(|(name, scenario)| progress.run_and_record(&name, &scenario))
            };
            let jobs = Vec::from_iter((0..self.jobs.max(1)).map(|_| scope.spawn(job)));
            jobs.into_iter().try_for_each(|job| {
                job.join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
        })?;
        progress.summarize()
    }
}

impl Progress<'_> {
    fn is_over(&self) -> bool {
        STOP_REASON.get().is_some() || self.started.elapsed() > self.campaign.duration
    }

    fn run_and_record(&self, name: &str, scenario: &Scenario) -> Result<()> {
        let (folder, began) = (self.new_folder(name)?, Instant::now());
        let name = &*folder.file_name().unwrap_or_default().to_string_lossy();
        let result = self.run_in_child(scenario, &folder);
        let mut totals = lock(&self.totals);
        let heading = format!(
            "[{:>3} min] {name}, {} s:",
            self.started.elapsed().as_secs() / 60,
            began.elapsed().as_secs()
        );
        let report = match result {
            Ok(report) => report,
            Err(error) => {
                println!("{heading} not judged: {error:#}. See {}", folder.display());
                totals.broken_runs += usize::from(STOP_REASON.get().is_none());
                totals.broken_in_a_row += 1;
                if totals.broken_in_a_row == MAX_BROKEN_RUNS {
                    STOP_REASON.get_or_init(|| "several runs in a row could not be judged");
                }
                return Ok(());
            }
        };
        totals.broken_in_a_row = 0;
        totals.runs += 1;
        totals.episodes += report.episodes.len();
        totals.requests += report.requests;
        report
            .episodes
            .iter()
            .for_each(|episode| totals.coverage.add(episode));
        println!(
            "{heading} {} episodes, {} findings",
            report.episodes.len(),
            report.findings.len()
        );
        let (mut is_evidence, mut first_of_its_kind) = (!self.campaign.scenarios.is_empty(), None);
        for finding in &report.findings {
            let issue = self.campaign.known.issue_of(finding);
            let steps = scenario.episodes[finding.episode]
                .iter()
                .map(|step| step.kind.name);
            let line = format!("{finding} after: {}", Vec::from_iter(steps).join(", "));
            println!(
                "    {} {line}",
                issue.map_or("NEW".to_owned(), |issue| format!("known (issue {issue})"))
            );
            writeln!(totals.log, "{name} {line}")?;
            let runs = totals.signatures.entry((issue, finding.signature())).or_default();
            if issue.is_none() && runs.is_empty() {
                first_of_its_kind.get_or_insert(finding);
            }
            if runs.last().is_none_or(|last| last != name) {
                runs.push(name.to_owned());
            }
            is_evidence |= runs.len() <= KEPT_RUNS;
        }
        drop(totals);
        if !is_evidence {
            std::fs::remove_dir_all(&folder)?;
        }
        first_of_its_kind.map_or(Ok(()), |finding| self.shrink(scenario, finding, &folder))
    }

    /// Creates a folder for a run, and never reuses one, because it may hold the evidence of an earlier run.
    fn new_folder(&self, name: &str) -> Result<PathBuf> {
        let mut folder = self.campaign.output.join(name);
        for number in 2.. {
            match std::fs::create_dir(&folder) {
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
                    folder.set_file_name(format!("{name}.{number}"))
                }
                created => {
                    return created
                        .with_context(|| format!("creating {}", folder.display()))
                        .map(|()| folder);
                }
            }
        }
        bail!("too many folders named {name}")
    }

    fn shrink(&self, scenario: &Scenario, finding: &Finding, folder: &Path) -> Result<()> {
        let (began, signature, mut successes) = (Instant::now(), finding.signature(), 0);
        let mut is_unfinished = false;
        let short = shrink(scenario, finding.episode, |candidate| {
            if began.elapsed() >= self.campaign.shrink_time || STOP_REASON.get().is_some() {
                is_unfinished = true;
                return Ok(None);
            }
            let attempt = folder.join("attempt");
            let report = self
                .directives
                .allow(candidate)
                .then(|| self.run_in_child(candidate, &attempt).ok())
                .flatten();
            let fails = report
                .is_some_and(|report| report.findings.iter().any(|found| found.signature() == signature));
            if fails {
                successes += 1;
                println!(
                    "    {} still fails with {} lines",
                    folder.display(),
                    candidate.to_string().lines().count()
                );
                let _first = std::fs::remove_dir_all(folder.join("shrunk"));
                std::fs::rename(&attempt, folder.join("shrunk"))?;
            }
            let _not_run = std::fs::remove_dir_all(&attempt);
            Ok(Some(fails))
        })?;
        if successes > 0 {
            if is_unfinished {
                println!("# The time for shrinking is up. To continue, run the file below.");
            }
            println!(
                "# {signature}\n# {}\n{short}",
                folder.join("shrunk").join(SCENARIO).display()
            );
        }
        Ok(())
    }

    fn run_in_child(&self, scenario: &Scenario, folder: &Path) -> Result<Report> {
        let temporary = std::path::absolute(folder.join("tmp"))?;
        std::fs::create_dir_all(&temporary)?;
        std::fs::write(folder.join(SCENARIO), scenario.to_string())?;
        let errors = File::create(folder.join("errors.log"))?;
        let mut child = Command::new(std::env::current_exe()?)
            .args(&self.campaign.child_arguments)
            .arg(folder)
            .env("TMPDIR", &temporary)
            // The clients make many errors, and a backtrace for each would take much CPU time.
            .env("RUST_LIB_BACKTRACE", "0")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(errors.try_clone()?)
            .stderr(errors)
            .spawn()?;
        let ended = poll_until(RUN_TIMEOUT, || {
            let space = nix::sys::statvfs::statvfs(folder)?;
            if space.blocks_available() * space.fragment_size() < MIN_FREE_BYTES {
                STOP_REASON
                    .get_or_init(|| "the disk has less than 1 GiB free. Free some space, or use --output");
            }
            match STOP_REASON.get() {
                Some(reason) => bail!("stopped: {reason}"),
                None => Ok(child.try_wait()?),
            }
        });
        let group = Pid::from_raw(child.id().try_into()?);
        let _all_have_ended = killpg(group, Signal::SIGKILL);
        child.wait()?;
        // The nodes may need a moment to die, and to release their disks and cgroups.
        poll_until(Duration::from_secs(30), || {
            Ok(std::fs::remove_dir_all(&temporary).ok())
        })?;
        poll_until(Duration::from_secs(5), || Ok(killpg(group, None).err()))?;
        Cgroup::remove_abandoned();
        let status = ended?.context("it did not end")?;
        let errors = std::fs::read_to_string(folder.join("errors.log"))?;
        ensure!(
            status.success(),
            "{status}: {}",
            errors.trim().lines().next().unwrap_or_default()
        );
        Report::read(&folder.join(REPORT))
    }

    fn summarize(&self) -> Result<()> {
        let (totals, output) = (lock(&self.totals), &self.campaign.output);
        if let Some(reason) = STOP_REASON.get() {
            println!("\nThe campaign has ended early: {reason}.");
        }
        let minutes = self.started.elapsed().as_secs() / 60;
        println!(
            "\n{} runs in {minutes} minutes, with {} episodes and {} requests.",
            totals.runs, totals.episodes, totals.requests
        );
        if self.campaign.scenarios.is_empty() && totals.runs > 0 {
            println!("Counting the pairs of features that a seed can draw...");
            let (table, list) = totals.coverage.report(self.directives);
            std::fs::write(output.join("pairs.txt"), list)?;
            print!(
                "Pairs of features that have met ({} lists all):\n{table}",
                output.join("pairs.txt").display()
            );
        }
        for ((issue, signature), runs) in &totals.signatures {
            let state = issue.map_or("NEW".to_owned(), |issue| format!("issue {issue}"));
            println!(
                "{state:>8} {:>4} runs  {signature}  ({})",
                runs.len(),
                runs[..runs.len().min(KEPT_RUNS)].join(" ")
            );
        }
        let new = totals
            .signatures
            .keys()
            .filter(|(issue, _)| issue.is_none())
            .count();
        ensure!(
            new == 0,
            "{new} new signatures; their scenarios and logs are in {}",
            output.display()
        );
        ensure!(
            totals.broken_runs == 0,
            "{} runs could not be judged",
            totals.broken_runs
        );
        ensure!(totals.runs > 0, "no scenario has run");
        Ok(())
    }
}

/// Makes SIGINT, SIGTERM and SIGHUP end the campaign in an orderly way. It must be called before any thread starts.
fn stop_on_signals() -> Result<()> {
    let signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]);
    signals.thread_block()?;
    std::thread::spawn(move || {
        signals
            .wait()
            .map(|_| STOP_REASON.get_or_init(|| "it was interrupted"))
    });
    Ok(())
}

fn report_omissions(missing: &[Equipment], directives: &Directives) {
    for equipment in missing {
        let steps = steps::all()
            .filter(|kind| kind.equipment == *equipment)
            .map(|kind| kind.name);
        let check = (*equipment == Equipment::Cgroups).then_some("the check of memory");
        println!(
            "Left out, because it needs {}: {}",
            equipment.requirement(),
            Vec::from_iter(steps.chain(check)).join(", ")
        );
    }
    if !directives.without_rule.is_empty() {
        println!(
            "Left out, because tests/swarm/directives.txt has no values: {}",
            directives.without_rule.join(", ")
        );
    }
}
