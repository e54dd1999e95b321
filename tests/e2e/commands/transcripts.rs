//! Runs every transcript against Holdfast, and checks the expected replies against those of the real servers.
//!
//! - `TRANSCRIPT=lists` selects the files whose path contains `lists`.
//! - `UPDATE=1` first fills in missing replies from Redis 8.8.
//! - `RECORD=1` makes the `recording` tests write `tests/recorded` instead of checking it.
//! - `RECORD=changed` records only new and changed transcripts.

use std::sync::Once;

use anyhow::Result;
use holdfast_tests::oracles::{REDIS_7, REDIS_8, RecordedServer, VALKEY_9, is_recording};
use holdfast_tests::ports::free_cluster_ports;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::transcript::recording::{TranscriptRecording, TranscriptRecordings, unexplained};
use holdfast_tests::transcript::{Sockets, Transcript, fill_in, run};

/// The number of runs that a recording is based on. Repeated runs reveal replies that vary.
const RECORDING_RUNS: usize = 3;

#[test]
fn transcripts_pass_on_holdfast() -> Result<()> {
    check_holdfast(&Options::new())
}

#[test]
fn transcripts_pass_with_every_value_on_disk() -> Result<()> {
    let options = Options::new().directive("cool-after-every-command", "yes");
    check_holdfast(
        &options
            .directive("tier-dir", "tier")
            .directive("tier-read-timeout", "30000"),
    )
}

fn check_holdfast(options: &Options) -> Result<()> {
    check_each(|transcript| {
        let server = start(Role::Subject, options.clone(), transcript)?;
        run(transcript, &mut Sockets::new(&server))
            .map_err(|error| anyhow::anyhow!("{error:#}\n  the server's log ends with\n{}", server.log()))
    })
}

#[test]
fn expected_replies_match_a_reference_server_or_have_a_reason() -> Result<()> {
    let (redis, valkey) = (
        TranscriptRecordings::read(REDIS_8)?,
        TranscriptRecordings::read(VALKEY_9)?,
    );
    check_each(|transcript| {
        Ok(unexplained(
            transcript,
            redis.get(transcript)?,
            valkey.get(transcript)?,
        ))
    })
}

#[test]
#[ignore = "needs redis-server"]
fn redis7_matches_its_recording() -> Result<()> {
    check_recording(REDIS_7)
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn redis8_matches_its_recording_needs_oracles() -> Result<()> {
    check_recording(REDIS_8)
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn valkey9_matches_its_recording_needs_oracles() -> Result<()> {
    check_recording(VALKEY_9)
}

fn check_recording(server: RecordedServer) -> Result<()> {
    if is_recording() {
        return record(server);
    }
    let recordings = TranscriptRecordings::read(server)?;
    check_each(|transcript| {
        let recorded = recordings.get(transcript)?;
        Ok(recorded.contradictions(transcript, &observe(server, transcript, Some(recorded))?))
    })
}

fn record(server: RecordedServer) -> Result<()> {
    let mut recordings = TranscriptRecordings::read(server).unwrap_or_default();
    let only_changed = std::env::var("RECORD").is_ok_and(|value| value == "changed");
    for transcript in &transcripts()? {
        if only_changed && recordings.get(transcript).is_ok() {
            continue;
        }
        let mut recording = observe(server, transcript, None)?;
        for _ in 1..RECORDING_RUNS {
            let again = observe(server, transcript, Some(&recording))?;
            recording.mark_varying(transcript, &again);
        }
        recordings.insert(transcript, recording);
    }
    recordings.write(server, &Transcript::all()?)
}

fn observe(
    server: RecordedServer,
    transcript: &Transcript,
    earlier: Option<&TranscriptRecording>,
) -> Result<TranscriptRecording> {
    let server = start(server.role, Options::new(), transcript)?;
    Ok(TranscriptRecording::observe(
        transcript,
        &mut Sockets::new(&server),
        earlier,
    ))
}

/// Applies `check` to each transcript, and reports all problems together.
fn check_each(check: impl Fn(&Transcript) -> Result<Vec<String>>) -> Result<()> {
    let problems: Vec<String> = transcripts()?
        .iter()
        .flat_map(|transcript| check(transcript).unwrap_or_else(|error| vec![format!("{error:#}")]))
        .collect();
    assert!(
        problems.is_empty(),
        "{} problems:\n{}",
        problems.len(),
        problems.join("\n")
    );
    Ok(())
}

/// Returns the selected transcripts. With `UPDATE`, the first caller fills in missing replies while the others wait.
fn transcripts() -> Result<Vec<Transcript>> {
    static FILL_IN: Once = Once::new();
    if std::env::var_os("UPDATE").is_some() {
        FILL_IN.call_once(|| {
            for transcript in &Transcript::selected().expect("the transcripts are valid") {
                let server = start(Role::Redis8, Options::new(), transcript).expect("Redis 8.8 starts");
                fill_in(transcript, &mut Sockets::new(&server)).expect("the transcript runs");
            }
        });
    }
    Transcript::selected()
}

fn start(role: Role, mut options: Options, transcript: &Transcript) -> Result<Server> {
    if transcript.needs_cluster() {
        // Set the bus port explicitly, because the client port plus 10000 may not be a valid port.
        options = options
            .directive("cluster-enabled", "yes")
            .directive("cluster-port", &free_cluster_ports()?.1.to_string())
            .directive("cluster-node-timeout", "500");
    }
    Server::start(role, &options)
}
