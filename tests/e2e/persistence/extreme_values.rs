//! Checks that writes with extreme values are logged in a form that can be replayed. Replicas and restarted servers
//! must accept the log, and Redis and Holdfast must accept each other's logs.

use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_tests::extreme_writes::{Case, EVERYWHERE, NEWER, cases, explain};
use holdfast_tests::facts::{self, Clock, Facts};
use holdfast_tests::replication::{follow, wait_for_link, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::{poll_until, wait_until};

fn start(role: Role) -> Result<Server> {
    let options = Options::new()
        .directive("repl-diskless-sync-delay", "0")
        .directive("appendonly", "yes")
        .encodings_of_redis();
    Server::start(role, &options)
}

/// Runs the commands of `cases` on a primary. Checks that the replica accepts every replicated command and ends up with
/// the expected data.
fn replicate(of: Role, at: Role, cases: &[Case]) -> Result<Server> {
    let (primary, replica) = (start(of)?, start(at)?);
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    // Redis and Valkey do not replicate some changes, such as a consumer created by a failed XCLAIM. Their replicas
    // therefore differ from the primary. For these primaries, start a Redis or Valkey replica and use its data as the
    // expected result.
    let reference = (of != Role::Subject).then(|| start(of)).transpose()?;
    if let Some(reference) = &reference {
        follow(reference, primary.address())?;
        wait_for_link(reference)?;
    }
    let mut client = primary.connect()?;
    for case in cases {
        // Ignore the replies. The primary rejects many commands, and the test only checks how the accepted commands are
        // logged.
        client.pipeline(&case.commands)?;
    }
    for replica in reference.iter().chain([&replica]) {
        wait_for_sync(&primary, replica)?;
    }
    let refused = replica.connect()?.command("INFO errorstats")?;
    let refused = refused.text().unwrap_or_default().to_owned();
    equal(cases, reference.as_ref().unwrap_or(&primary), &replica)?;
    ensure!(
        !refused.contains("errorstat_"),
        "the replica refused what was logged: {refused}"
    );
    Ok(primary)
}

/// How long to wait for two servers to have the same data. Their key counts may differ for a while, because expired
/// keys are not removed immediately.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);

fn equal(cases: &[Case], left: &Server, right: &Server) -> Result<()> {
    let mut differ = String::new();
    poll_until(CONVERGENCE_TIMEOUT, || {
        differ = differences(left, right)?;
        Ok(differ.is_empty().then_some(()))
    })?;
    ensure!(differ.is_empty(), "{}", explain(cases, &differ));
    Ok(())
}

fn differences(left: &Server, right: &Server) -> Result<String> {
    let (mut left_facts, mut right_facts) = (all_facts(left)?, all_facts(right)?);
    let first_ignored = match (left.binary().is_redis(), right.binary().is_redis()) {
        // Ignore `entries-read`, because Redis 7.0 does not replicate how many entries a consumer group has read.
        (true, _) => Some("\"entries-read\""),
        // Ignore a consumer group's `lag`. It is a derived value, and the servers compute it differently after
        // deletions.
        (false, true) => Some("\"lag\""),
        (false, false) => None,
    };
    if let Some(field) = first_ignored {
        for text in left_facts.values_mut().chain(right_facts.values_mut()) {
            *text = without_progress(text, field);
        }
    }
    let (left, right) = (left_facts, right_facts);
    ensure!(left.len() > 400, "only {} facts", left.len());
    Ok(facts::differences(&left, &right))
}

fn all_facts(server: &Server) -> Result<Facts> {
    facts::of(&mut server.connect()?, 16, Clock::Replayed)
}

/// Removes the progress fields of each consumer group from a stream's description. These are the fields from
/// `first_field` up to `pel-count`.
fn without_progress(text: &str, first_field: &str) -> String {
    let mut parts = text.split(first_field);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |kept, part| {
        kept + part.find("\"pel-count\"").map_or(part, |at| &part[at..])
    })
}

#[test]
#[ignore = "slow"]
fn a_replica_and_the_next_start_accept_it() -> Result<()> {
    let cases = cases(EVERYWHERE.iter().chain(NEWER).copied());
    let primary = replicate(Role::Subject, Role::Subject, &cases)?;
    primary.connect()?.command("CONFIG SET appendfsync always")?;
    primary.connect()?.command("SET last 1")?;
    let again = Server::start(
        Role::Subject,
        &Options::new()
            .directive("appendonly", "yes")
            .encodings_of_redis()
            .files_of(primary.dir()),
    )?;
    wait_until("the files are loaded", || {
        Ok(again.connect()?.command("GET last")?.text() == Some("1"))
    })?;
    equal(&cases, &primary, &again)
}

#[test]
#[ignore = "needs redis-server"]
fn redis_accepts_it() -> Result<()> {
    replicate(Role::Subject, Role::Oracle, &cases(EVERYWHERE.iter().copied())).map(drop)
}

#[test]
#[ignore = "needs redis-server"]
fn redis_log_is_accepted() -> Result<()> {
    replicate(Role::Oracle, Role::Subject, &cases(EVERYWHERE.iter().copied())).map(drop)
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn current_servers_accept_our_log_needs_oracles() -> Result<()> {
    Role::current_oracles()
        .try_for_each(|role| replicate(Role::Subject, role, &cases(EVERYWHERE.iter().copied())).map(drop))
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn the_logs_of_current_servers_are_accepted_needs_oracles() -> Result<()> {
    Role::current_oracles()
        .try_for_each(|role| replicate(role, Role::Subject, &cases(EVERYWHERE.iter().copied())).map(drop))
}
