//! Tests the console's answer to whether clients are being served.

use anyhow::Result;
use holdfast_tests::server::Options;
use holdfast_tests::wait::wait_until;
use serde_json::json;

use super::{API_HEADER, AdminFixture, assert_contains, basic};

#[test]
fn every_user_gets_the_state_and_only_some_get_the_reason() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    admin.run("SET key value")?;
    admin.run("ACL SETUSER reader on >secret +get")?;
    let (reader, stranger) = (basic("reader:secret"), basic("reader:guess"));
    assert_eq!(admin.get("/api/status", &[API_HEADER, &stranger])?.status, 401);
    for (command, state, reason) in [
        ("CONFIG SET maxmemory 1", "no_writes", "maxmemory"),
        ("CONFIG SET maxmemory 0", "serving", "[]"),
        ("CONFIG SET min-replicas-to-write 1", "no_writes", "NOREPLICAS"),
        ("REPLICAOF 127.0.0.1 1", "degraded", "not connected"),
        ("CONFIG SET replica-serve-stale-data no", "down", "MASTERDOWN"),
        ("CLIENT PAUSE 100000", "down", "paused"),
    ] {
        admin.run(command)?;
        wait_until(command, || {
            let report = admin.get("/api/status", &[API_HEADER, &reader])?.json()?;
            Ok(report == json!({"state": state, "problems": []}))
        })?;
        assert_contains(&admin.get("/api/status", &[API_HEADER])?.body, reason);
    }
    Ok(())
}
