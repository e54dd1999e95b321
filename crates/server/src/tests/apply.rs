use holdfast_engine::apply::*;
use holdfast_engine::rows::RowOwner;
use holdfast_resp::{OwnedFrame, encode_command};

use crate::tests::ServerFixture;

/// Applies commands, one per line, and returns the errors.
fn apply(applier: &mut Applier, lines: &str) -> Vec<ApplyError> {
    let mut errors = Vec::new();
    for line in lines.lines().map(str::trim).filter(|l| !l.is_empty()) {
        let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let mut raw = Vec::new();
        encode_command(&mut raw, &argv);
        let owned = OwnedFrame::from_args(argv);
        let frame = owned.frame().expect("a name");
        errors.extend(applier.command(frame, &raw).err());
    }
    applier.flush();
    errors
}

fn applier(fixture: &ServerFixture, source: Source) -> Applier {
    Applier::new(
        &fixture.server.engine,
        &fixture.server.persistence.commands,
        fixture.server.engine.rows.of(RowOwner::Applier),
        source,
    )
}

#[test]
fn a_replay_changes_the_data_and_logs_nothing() {
    let mut fixture = ServerFixture::new();
    let mut a = applier(&fixture, Source::Replay);
    let errors = apply(
        &mut a,
        "SELECT 3\nSET k v\nMULTI\nINCR n\nSELECT 0\nINCR n\nEXEC\nFUNCTION FLUSH\nEVAL return(redis.call('incr',KEYS[1])) 1 n",
    );
    assert_eq!(errors, []);
    assert_eq!(a.db(), 0);
    assert_eq!(fixture.log(), "");
    let mut s = fixture.session();
    assert_eq!(
        fixture.run(&mut s, "GET n\nSELECT 3\nGET n\nGET k"),
        "$1 2 +OK $1 1 $1 v "
    );
}

#[test]
fn mirror_logs_received_bytes_verbatim() {
    let fixture = ServerFixture::new();
    let mut a = applier(&fixture, Source::Mirror);
    let text = "SELECT 2\nSET k v EX 100\nPING\nSPOP nokey\nMULTI\nRPUSH l a b\nPUBLISH c m\nEXEC\nPUBLISH c n\nNOSUCH x";
    let errors = apply(&mut a, text);
    assert_eq!(errors, [ApplyError::Unknown("NOSUCH".into())]);
    let mut all = Vec::new();
    for line in text.lines() {
        let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        encode_command(&mut all, &argv);
    }
    assert_eq!(fixture.server.engine.log.read(0, usize::MAX).unwrap(), all);
    assert_eq!(fixture.server.engine.log.cut(), (all.len() as u64, Some(2)));
    // Commands that change no data are left out of the append-only file.
    let reader = fixture.server.engine.log.reader(0).unwrap();
    let changes = reader.read_changes(0, usize::MAX).unwrap().pieces.concat();
    let changes = String::from_utf8_lossy(&changes).into_owned();
    assert!(
        changes.contains("RPUSH") && changes.contains("$1\r\nm\r\n"),
        "{changes}"
    );
    for gone in ["PING", "NOSUCH", "$1\r\nn\r\n"] {
        assert!(!changes.contains(gone), "{changes}");
    }
}

#[test]
fn expired_key_stays_until_del_is_replayed() {
    let mut fixture = ServerFixture::new();
    let mut a = applier(&fixture, Source::Replay);
    let errors = apply(
        &mut a,
        "SET n 5 PXAT 1000\nINCR n\nPERSIST n\nSET gone 1 PXAT 1000\nDEL gone",
    );
    assert_eq!(errors, []);
    let mut s = fixture.session();
    assert_eq!(fixture.run(&mut s, "GET n\nDBSIZE"), "$1 6 :1 ");
}

#[test]
fn replay_ignores_acl_maxmemory_and_pause() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    fixture.run(
        &mut s,
        "ACL SETUSER default -@all +acl\nACL SETUSER default nopass",
    );
    fixture
        .server
        .engine
        .pause(i64::MAX / 2, holdfast_engine::PauseMode::All);
    fixture
        .server
        .engine
        .config
        .store(holdfast_config::Param::Maxmemory, &[b"1"])
        .unwrap();
    let mut a = applier(&fixture, Source::Mirror);
    let errors = apply(
        &mut a,
        "SET k v\nEVAL return(redis.call('set','x','y')) 0\nMULTI\nSET z z\nEXEC",
    );
    assert_eq!(errors, []);
    fixture.server.engine.unpause();
    let mut s = fixture.session();
    fixture.run(&mut s, "ACL SETUSER default +@all");
    assert_eq!(fixture.run(&mut s, "GET k\nGET x\nGET z"), "$1 v $1 y $1 z ");
}

#[test]
fn no_command_for_a_missing_database_changes_another_one() {
    let mut fixture = ServerFixture::new();
    let mut a = applier(&fixture, Source::Replay);
    for (log, failures) in [
        ("SELECT 99\nSET k other", 2),
        ("MULTI\nSELECT 99\nSET k other\nEXEC\nSET k other", 2),
        ("MOVE k 99", 1),
    ] {
        let errors = apply(&mut a, &format!("SELECT 0\nSET k v\n{log}"));
        assert_eq!(errors, vec![ApplyError::NoDatabase; failures], "{log}");
        let mut s = fixture.session();
        assert_eq!(fixture.run(&mut s, "GET k"), "$1 v ");
    }
}

#[test]
fn failed_command_is_reported_and_replay_continues() {
    let mut fixture = ServerFixture::new();
    let mut a = applier(&fixture, Source::Replay);
    let errors = apply(
        &mut a,
        "SET k v\nLPUSH k x\nGET\nEXEC\nMULTI\nNOSUCH\nSET k w\nEXEC\nMULTI\nLPUSH k x\nSET n 1\nEXEC",
    );
    let names: Vec<String> = errors.iter().map(ToString::to_string).collect();
    assert_eq!(
        names,
        [
            "the command 'lpush' failed: WRONGTYPE Operation against a key holding the wrong kind of value",
            "the command 'get' failed: ERR wrong number of arguments",
            "the command 'exec' failed: ERR EXEC without MULTI",
            "Unknown command 'NOSUCH'",
            "Unknown command 'NOSUCH'",
            "the command 'lpush' failed: WRONGTYPE Operation against a key holding the wrong kind of value",
        ]
    );
    let mut s = fixture.session();
    assert_eq!(fixture.run(&mut s, "GET k\nGET n"), "$1 v $1 1 ");
    apply(&mut a, "MULTI\nSET never 1");
    assert!(a.in_transaction());
    a.discard_transaction();
    assert_eq!(fixture.run(&mut s, "EXISTS never"), ":0 ");
}

#[test]
fn mirror_notifies_clients_but_replay_does_not() {
    for (source, is_notified) in [(Source::Mirror, true), (Source::Replay, false)] {
        let mut fixture = ServerFixture::new();
        let (mut watcher, mut listener, mut waiter) =
            (fixture.session(), fixture.session(), fixture.session());
        fixture.run(
            &mut listener,
            "CONFIG SET notify-keyspace-events KA\nSUBSCRIBE __keyspace@0__:k",
        );
        fixture.run(&mut watcher, "WATCH k\nMULTI\nPING");
        fixture.run(&mut waiter, "XREAD BLOCK 0 STREAMS x 0");
        let mut a = applier(&fixture, source);
        assert_eq!(apply(&mut a, "SET k v\nXADD x 1-1 a b"), []);
        assert_eq!(fixture.run(&mut listener, "").contains("message"), is_notified);
        assert_eq!(fixture.run(&mut watcher, "EXEC"), "*-1 ");
        assert!(fixture.run(&mut waiter, "").contains("1-1"));
    }
}
