//! The short form of the swarm test (`docs/internals/swarm.md`). It replays the scenarios in `tests/swarm`, and draws no
//! fresh seeds.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use holdfast_tests::cgroup::Cgroup;
use holdfast_tests::server::signal;
use holdfast_tests::swarm::{self, FOLDER, KnownFaults, Report, Scenario};
use holdfast_tests::wait::wait_until;
use nix::sys::signal::Signal;

/// Declares a module with one test for each scenario in the folder of the same name.
macro_rules! scenarios {
    ($folder:ident, $judge:ident: $($name:ident),+) => {
        mod $folder {
            $(
                #[test]
                #[ignore = "needs root"]
                fn $name() -> anyhow::Result<()> {
                    super::$judge(stringify!($name))
                }
            )+

            #[test]
            fn every_file_has_a_test() -> anyhow::Result<()> {
                super::check_files(stringify!($folder), &[$(stringify!($name)),+])
            }
        }
    };
}

scenarios!(planted, is_caught: agreement, atomicity, ending, eviction, loss, memory, replies, restart, rights);
scenarios!(kept, finds_nothing_new:
    backup_of_a_cache,
    blackout_after_copied_files,
    blocked_clients_with_skewed_clocks,
    broken_network,
    cluster_files_in_one_server,
    empty_shard_returns_late,
    empty_source_resumes_migration,
    forgotten_aof,
    killed_primaries,
    kills_during_migrations,
    large_request_through_a_small_spare,
    primaries_start_late,
    replicas_return_late,
    reshard_with_skewed_clocks,
    reshard_with_two_databases,
    only_voter_from_an_old_copy,
    restart_with_full_memory,
    scripts_on_a_new_primary,
    shutdown_under_transactions,
    undo_during_a_partition
);
scenarios!(partial, handles_the_partial_step:
    blocked_change_of_shape,
    frozen_replica_of_a_dead_primary,
    join_without_a_leader,
    restart_while_cut_off
);

fn output(name: &str) -> PathBuf {
    let output = Path::new(env!("CARGO_TARGET_TMPDIR")).join("swarm").join(name);
    let _absent = std::fs::remove_dir_all(&output);
    output
}

/// Returns the report and the journal.
fn run(folder: &str, name: &str) -> Result<(Report, String)> {
    let (scenario, output) = (
        Scenario::read(Path::new(&format!("{FOLDER}/{folder}/{name}.txt")))?,
        output(name),
    );
    let report = swarm::run(&scenario, &output)?;
    Ok((
        report,
        std::fs::read_to_string(output.join("journal.log")).unwrap_or_default(),
    ))
}

/// Returns the text of the scenario's line `# Expected: TEXT`.
fn expected(folder: &str, name: &str) -> Result<String> {
    let text = std::fs::read_to_string(format!("{FOLDER}/{folder}/{name}.txt"))?;
    let expected = text.lines().find_map(|line| line.strip_prefix("# Expected: "));
    Ok(expected
        .context("the file does not say what is expected")?
        .to_owned())
}

/// The file of a planted fault expects the signature of a finding.
fn is_caught(name: &str) -> Result<()> {
    if name == "memory" {
        Cgroup::new().context("this test needs a cgroup")?;
    }
    let expected = expected("planted", name)?;
    let (report, journal) = run("planted", name)?;
    let is_caught = report
        .findings
        .iter()
        .any(|finding| finding.signature().starts_with(&expected));
    ensure!(is_caught, "{journal}{:?}", report.findings);
    Ok(())
}

fn finds_nothing_new(name: &str) -> Result<()> {
    let ((report, journal), known) = (run("kept", name)?, KnownFaults::listed()?);
    let new = report
        .findings
        .iter()
        .filter(|finding| known.issue_of(finding).is_none());
    let new = Vec::from_iter(new.map(ToString::to_string));
    ensure!(new.is_empty(), "{journal}{new:#?}");
    ensure!(
        !journal.contains("not possible"),
        "a step was left out:\n{journal}"
    );
    Ok(())
}

/// One step of the scenario stops halfway. Its file expects the line of the journal that shows this.
fn handles_the_partial_step(name: &str) -> Result<()> {
    let (report, journal) = run("partial", name)?;
    ensure!(report.findings.is_empty(), "{journal}{:?}", report.findings);
    ensure!(journal.contains(&expected("partial", name)?), "{journal}");
    Ok(())
}

fn check_files(folder: &str, names: &[&str]) -> Result<()> {
    for entry in std::fs::read_dir(format!("{FOLDER}/{folder}"))? {
        let path = entry?.path();
        Scenario::read(&path)?;
        let has_test = names
            .iter()
            .any(|name| path.file_stem().is_some_and(|stem| stem == *name));
        ensure!(has_test, "add {} to {}", path.display(), file!());
    }
    Ok(())
}

#[test]
fn an_interrupted_campaign_ends_a_frozen_node_and_keeps_its_log() -> Result<()> {
    for how in [Signal::SIGINT, Signal::SIGKILL] {
        let (output, files) = (output("interrupted"), tempfile::tempdir()?);
        let (scenario, run) = (files.path().join("frozen.txt"), output.join("frozen"));
        std::fs::write(&scenario, "episode\n  freeze ms=3600000\n")?;
        let mut command = Command::new(env!("CARGO_BIN_EXE_torture"));
        command.arg("swarm").arg(&scenario).arg("--output").arg(&output);
        let mut campaign = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let read = |name: &str| std::fs::read_to_string(run.join(name)).unwrap_or_default();
        let pid = || String::from_iter(read("node0.log").chars().take_while(char::is_ascii_digit));
        let state = || std::fs::read_to_string(format!("/proc/{}/status", pid())).unwrap_or_default();
        let frozen = wait_until("the node is frozen", || Ok(state().contains("(stopped)")));
        signal(campaign.id(), how)?;
        campaign.wait()?;
        frozen?;
        let pid = pid();
        ensure!(!pid.is_empty(), "the log is gone");
        // A dead process has no command line, even before it is reaped.
        wait_until("the node has ended", || {
            Ok(std::fs::read(format!("/proc/{pid}/cmdline"))
                .unwrap_or_default()
                .is_empty())
        })?;
        ensure!(
            how == Signal::SIGKILL || !run.join("tmp").exists(),
            "the node's files are left"
        );
    }
    Ok(())
}
