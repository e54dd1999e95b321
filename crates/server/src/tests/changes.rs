//! Tests that each way to change the data performs all steps of a [`Change`].

use holdfast_engine::execute::{Change, ChangeKind};
use holdfast_storage::keyspace::StripeSet;

use super::*;

fn stripe_of(fixture: &ServerFixture, key: &[u8]) -> u16 {
    let keyspace = &fixture.server.engine.keyspace;
    keyspace.stripe_of(keyspace.hash(key).slot)
}

/// Checks that the log ends with the deletion of `k`, and that a reader of `k` waits for that deletion.
fn assert_deletion_is_noted(fixture: &ServerFixture, how: &str) {
    let (engine, log) = (&fixture.server.engine, fixture.log());
    assert!(log.ends_with("$3 DEL $1 k "), "{how}: {log}");
    let noted = engine.keyspace.lock_one(stripe_of(fixture, b"k")).logged_to();
    assert_eq!(noted, engine.log.end_offset(), "{how}");
}

fn with_expired_key() -> (ServerFixture, Session) {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    assert_eq!(fixture.run(&mut s, "SET k v EX 1000"), "+OK ");
    fixture.later(2_000_000);
    (fixture, s)
}

#[test]
fn a_reader_waits_for_a_deletion_by_active_expiry() {
    let (mut fixture, _) = with_expired_key();
    let stripe = stripe_of(&fixture, b"k");
    execute::expire_chunk(&mut fixture.w, 0, stripe, 0);
    assert_deletion_is_noted(&fixture, "active expiry");
}

/// A deletion that is logged after the stripe is unlocked could follow another thread's write of the same key.
#[test]
fn a_server_command_logs_the_expired_key_that_it_removes() {
    for command in [
        "MEMORY USAGE k",
        "DEBUG OBJECT k",
        "DEBUG DIGEST-VALUE k",
        "DEBUG HTSTATS-KEY k",
        "MIGRATE 127.0.0.1 1 k 0 1000",
    ] {
        let (mut fixture, mut s) = with_expired_key();
        fixture.run(&mut s, command);
        assert_deletion_is_noted(&fixture, command);
    }
}

#[test]
fn a_server_command_removes_no_expired_key_on_a_replica() {
    let (mut fixture, mut s) = with_expired_key();
    let server = Arc::clone(&fixture.server);
    let all = server.engine.keyspace.lock(&StripeSet::All);
    server.replication.become_replica(&all, "primary".into(), 1, None);
    drop(all);
    assert_eq!(fixture.run(&mut s, "MEMORY USAGE k\nDBSIZE"), "$-1 :1 ");
}

#[test]
fn a_background_deletion_is_not_hidden_from_the_last_client_by_noloop() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    fixture.run(&mut s, "HELLO 3\nSET k v\nCLIENT TRACKING ON NOLOOP\nGET k");
    let (engine, stripe) = (fixture.w.engine_handle(), stripe_of(&fixture, b"k"));
    fixture.w.begin_batch();
    execute::delete_keys(
        &mut fixture.w,
        0,
        &[execute::Removable::in_dropped_slot(b"k")],
        &mut engine.keyspace.lock_one(stripe),
    );
    execute::react(&mut fixture.w);
    fixture.w.end_batch();
    assert_deletion_is_noted(&fixture, "a deletion by the server");
    let output = fixture.run(&mut s, "PING");
    assert!(output.contains("invalidate *1 $1 k "), "{output}");
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "a change was not committed")]
fn a_change_must_be_committed() {
    drop(Change::begin(&mut ServerFixture::new().w, ChangeKind::Read));
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "data was changed outside a `Change`")]
fn data_must_not_change_outside_a_change() {
    let (mut fixture, _) = with_expired_key();
    let engine = fixture.w.engine_handle();
    let mut all = engine.keyspace.lock(&StripeSet::All);
    fixture.w.data(&mut all, 0).expire_if_due(b"k");
    drop(all);
    execute::react(&mut fixture.w);
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "a change was not followed by `execute::react`")]
fn a_change_must_be_followed_by_its_events() {
    let (mut fixture, mut s) = with_expired_key();
    fixture.run(&mut s, "CONFIG SET notify-keyspace-events KEA");
    fixture.w.begin_batch();
    let engine = fixture.w.engine_handle();
    let mut all = engine.keyspace.lock(&StripeSet::All);
    let change = Change::begin(&mut fixture.w, ChangeKind::Cleanup);
    fixture.w.data(&mut all, 0).expire_if_due(b"k");
    change.commit(&mut fixture.w, &mut all);
    fixture.w.end_batch();
}
