//! The console's API and its limits.

use std::io::{Read, Write};

use anyhow::Result;
use holdfast_tests::ask;
use holdfast_tests::server::Options;
use holdfast_tests::wait::wait_until;
use serde_json::json;

use super::{API_HEADER, AdminFixture, assert_contains, connect};

#[test]
fn every_reply_type_is_converted() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    let commands = json!([
        ["SET", "k", {"hex": "ff00"}],
        ["MGET", "k", "missing"],
        ["INCRBY", "n", "9007199254740993"],
        ["SUBSCRIBE", "news"],
        ["EVAL", "return {{}, {1, {2}}, ARGV[1], {{-3}}}", "0", "<b>\"\r\n"],
    ]);
    let expected = json!([
        {"status": "OK"},
        [{"hex": "ff00"}, null],
        {"integer": "9007199254740993"},
        {"error": "ERR 'subscribe' is not available in the console. Use redis-cli."},
        [[], [1, [2]], "<b>\"\r\n", [[-3]]],
    ]);
    assert_eq!(admin.replies(&[], commands)?, expected);
    let other_db = admin.post("/api/commands", &[], &json!({"db": 3, "commands": [["DBSIZE"]]}))?;
    assert_eq!(other_db.json()?["replies"], json!([0]));
    Ok(())
}

#[test]
fn an_invalid_batch_runs_no_command() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    let set = ["SET", "k", "v"];
    for (status, body) in [
        (400, json!({"db": 99, "commands": [set]})),
        (400, json!({"commands": [set, []]})),
        (400, json!({"commands": [set, [{"hex": "x"}]]})),
        (400, json!({"commands": [set, [null]]})),
        (400, json!({"commands": [["MULTI"], set, ["MONITOR"], ["EXEC"]]})),
        (400, json!({"commands": vec![set; 1001]})),
        (413, json!({"commands": [["SET", "k", "v".repeat(1 << 20)]]})),
        (
            502,
            json!({"commands": [["EVAL", "return string.rep('x', 9e6)", "0"]]}),
        ),
    ] {
        let reply = admin.post("/api/commands", &[], &body)?;
        assert_eq!(reply.status, status, "{}", reply.body);
    }
    assert_eq!(admin.replies(&[], json!([["DBSIZE"]]))?, json!([0]));
    Ok(())
}

#[test]
fn slow_clients_and_blocked_commands_time_out() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    let (mut slow_head, mut slow_body) = (connect(admin.port)?, connect(admin.port)?);
    write!(slow_head, "GET /liv")?;
    write!(
        slow_body,
        "POST /api/login HTTP/1.0\r\nHost: localhost\r\n{API_HEADER}\r\nContent-Length: 9\r\n\r\n"
    )?;
    let blocked = admin.post("/api/commands", &[], &json!({"commands": [["BLPOP", "k", "0"]]}))?;
    assert_eq!(blocked.status, 504);
    slow_head.read_to_end(&mut Vec::new())?;
    assert_contains(&std::io::read_to_string(slow_body)?, " 408 ");
    let mut client = admin.server.connect()?;
    wait_until("the blocked client is closed", || {
        Ok(ask::number(&mut client, "clients", "blocked_clients")? == 0)
    })
}

#[test]
fn the_history_shows_busy_and_idle_intervals() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    admin.get("/livez", &[])?;
    admin.run("DEBUG SLEEP 0.02")?;
    wait_until("an idle interval follows the slow command", || {
        let history = admin.get("/api/history", &[API_HEADER])?.json()?;
        let mut samples = history["samples"].as_array().into_iter().flatten();
        Ok(samples.any(|sample| sample["p999_us"].as_f64() > Some(19_000.0))
            && samples.any(|sample| sample["p50_us"].is_null() && sample["ops_per_sec"] == 0.0))
    })
}
