//! Tests of command statistics and logs, using sessions without sockets.

use crate::tests::ServerFixture;

#[test]
fn a_slow_command_within_a_pipeline_is_logged_and_no_other() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    let fast = "SET k v\nGET k\n".repeat(20);
    // On a busy machine, any command can exceed the default of 10 ms.
    fixture.run(&mut s, "CONFIG SET slowlog-log-slower-than 900000");
    fixture.run(&mut s, &format!("{fast}DEBUG SLEEP 1.00\n{fast}"));
    let log = fixture.run(&mut s, "SLOWLOG GET -1");
    assert!(log.starts_with("*1 *6 "), "{log}");
    assert!(log.contains("*3 $5 DEBUG $5 SLEEP $4 1.00 "), "{log}");
}

#[test]
fn a_pipeline_with_threshold_0_is_logged_whole() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    fixture.run(
        &mut s,
        "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 1000",
    );
    fixture.run(&mut s, "SLOWLOG RESET");
    fixture.run(&mut s, &"GET k\n".repeat(40));
    assert_eq!(fixture.run(&mut s, "SLOWLOG LEN"), ":41 ");
}

#[test]
fn every_command_of_a_pipeline_is_in_the_histogram() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    fixture.run(&mut s, &"GET k\n".repeat(50));
    let text = fixture.run(&mut s, "LATENCY HISTOGRAM get");
    assert!(text.starts_with("*2 $3 get *4 $5 calls :50 "), "{text}");
    let info = fixture.run(&mut s, "INFO latencystats");
    assert!(info.contains("latency_percentiles_usec_get:p50="), "{info}");
    fixture.run(&mut s, "CONFIG RESETSTAT");
    assert_eq!(fixture.run(&mut s, "LATENCY HISTOGRAM get"), "*0 ");
}

#[test]
fn commands_are_timed_individually() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    let began = std::time::Instant::now();
    fixture.run(&mut s, "GET k\nDEBUG SLEEP 0.02\nGET k");
    let elapsed_us = began.elapsed().as_micros() as u64;
    let usec = |command| fixture.server.engine.stats.command_total(command).nanos / 1000;
    let id = |name: &[u8]| holdfast_engine::registry::Registry::get().find(name).unwrap().id;
    assert!(usec(id(b"debug")) >= 20_000);
    // A busy machine can delay GET too, but the sleep must not count twice.
    assert!(usec(id(b"get")) + usec(id(b"debug")) < elapsed_us + 10_000);
}

#[test]
fn monitors_see_commands_once_and_in_order() {
    let mut fixture = ServerFixture::new();
    let (mut watcher, mut a, mut b) = (fixture.session(), fixture.session(), fixture.session());
    assert_eq!(fixture.run(&mut watcher, "MONITOR"), "+OK ");
    assert_eq!(fixture.run(&mut watcher, "MONITOR"), "");
    fixture.run(&mut a, "BLPOP l 0");
    fixture.run(
        &mut b,
        "RPUSH l x\nAUTH secret\nCONFIG GET port\nMULTI\nSET k 1\nEXEC",
    );
    let seen = fixture.run(&mut watcher, "");
    let lines: Vec<&str> = seen.split("] ").skip(1).collect();
    let names: Vec<String> = lines
        .iter()
        .map(|line| {
            line.split(" +")
                .next()
                .unwrap_or_default()
                .trim()
                .replace('"', "")
        })
        .collect();
    assert_eq!(
        names,
        [
            "BLPOP l 0",
            "RPUSH l x",
            "AUTH (redacted)",
            "MULTI",
            "SET k 1",
            "EXEC"
        ]
    );
    fixture.run(&mut watcher, "RESET");
    fixture.run(&mut b, "PING");
    assert_eq!(fixture.run(&mut watcher, ""), "");
    assert!(!fixture.server.engine.observe.monitors.any());
}

#[test]
fn slow_monitor_is_disconnected_at_the_pubsub_limit() {
    let mut fixture = ServerFixture::new();
    let (mut watcher, mut other) = (fixture.session(), fixture.session());
    fixture
        .server
        .engine
        .config
        .store(
            holdfast_config::Param::ClientOutputBufferLimit,
            &[b"pubsub", b"1000", b"0", b"0"],
        )
        .unwrap();
    fixture.run(&mut watcher, "MONITOR");
    fixture.run(&mut other, &"PING\n".repeat(50));
    assert!(watcher.client.overflowed());
    watcher.close();
    assert!(!fixture.server.engine.observe.monitors.any());
}

#[test]
fn logs_of_large_commands_and_replies() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    fixture.run(
        &mut s,
        "CONFIG SET commandlog-request-larger-than 61 commandlog-reply-larger-than 41",
    );
    fixture.run(
        &mut s,
        "COMMANDLOG RESET large-reply\nCOMMANDLOG RESET large-request",
    );
    let (short, long) = ("x".repeat(33), "x".repeat(34));
    // The request `*3 $3 SET $1 k $33 x...` is 4 + 9 + 7 + 5 + 35 bytes. The reply to GET is 5 + 35 bytes.
    fixture.run(&mut s, &format!("SET k {short}\nGET k"));
    assert_eq!(
        fixture.run(&mut s, "COMMANDLOG LEN large-request\nCOMMANDLOG LEN large-reply"),
        ":0 :0 "
    );
    fixture.run(&mut s, &format!("SET k {long}\nGET k"));
    let log = fixture.run(&mut s, "COMMANDLOG GET -1 large-reply");
    assert!(log.contains(":41 *2 $3 GET $1 k "), "{log}");
    let log = fixture.run(&mut s, "COMMANDLOG GET -1 large-request");
    assert!(
        log.starts_with("*1 ") && log.contains(":61 *3 $3 SET $1 k "),
        "{log}"
    );
}

#[test]
fn error_kinds_have_a_limit() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    for i in 0..128 {
        fixture.run_bytes(&mut s, format!("DEBUG ERROR 'E{i} text'\r\n").as_bytes());
    }
    assert!(
        fixture
            .run(&mut s, "INFO errorstats")
            .contains("errorstat_E127:count=1 ")
    );
    fixture.run_bytes(&mut s, b"DEBUG ERROR 'E128 text'\r\n");
    let text = fixture.run(&mut s, "INFO errorstats");
    assert!(
        text.ends_with("# Errorstats errorstat_ERRORSTATS_DISABLED:count=1  "),
        "{text}"
    );
    fixture.run(&mut s, "CONFIG RESETSTAT\nNOSUCH");
    assert!(
        fixture
            .run(&mut s, "INFO errorstats")
            .contains("errorstat_ERR:count=1")
    );
}

#[test]
fn a_change_of_settings_leaves_earlier_replies_of_its_pipeline() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    assert_eq!(
        fixture.run(&mut s, "PING\nCONFIG SET hz 20\nPING"),
        "+PONG +OK +PONG "
    );
}
