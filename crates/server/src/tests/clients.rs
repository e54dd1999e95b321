//! Tests involving several connections: filters, acknowledgements, import mode.

use holdfast_engine::acks::Acked;

use super::*;

/// Returns the client ids in a listing, in order.
fn ids(text: &str) -> Vec<u64> {
    let words = text
        .split([' ', '\n'])
        .filter_map(|word| word.strip_prefix("id="));
    words.filter_map(|id| id.parse().ok()).collect()
}

#[test]
fn filters_of_valkey_choose_connections() {
    let mut fixture = ServerFixture::new();
    let (mut a, mut b, mut c) = (fixture.session(), fixture.session(), fixture.session());
    fixture.run(
        &mut a,
        "CLIENT SETNAME alice\nSELECT 3\nCLIENT SETINFO LIB-NAME lib\nCLIENT SETINFO LIB-VER 1.0",
    );
    fixture.run(&mut b, "CLIENT CAPA redirect other\nSUBSCRIBE x");
    fixture.run(&mut c, "MULTI");
    let mut asker = fixture.session();
    fixture.later(HOUR_MS);
    for (filters, expected) in [
        ("NAME alice", &[1][..]),
        ("NOT-NAME alice", &[2, 3, 4]),
        ("DB 3", &[1]),
        ("NOT-DB 3 SKIPME yes", &[2, 3]),
        ("LIB-NAME lib LIB-VER 1.0", &[1]),
        ("LIB-NAME lib LIB-VER 2.0", &[]),
        ("NOT-LIB-NAME lib NOT-LIB-VER 1.0", &[2, 3, 4]),
        ("FLAGS P", &[2]),
        ("FLAGS N", &[1, 4]),
        ("NOT-FLAGS N", &[2, 3]),
        ("FLAGS xP", &[]),
        ("CAPA r", &[2]),
        ("NOT-CAPA r", &[1, 3, 4]),
        ("TYPE pubsub", &[2]),
        ("NOT-TYPE pubsub TYPE normal", &[1, 3, 4]),
        ("IP 127.0.0.1", &[1, 2, 3, 4]),
        ("NOT-IP 127.0.0.1", &[]),
        ("ADDR 127.0.0.1:2", &[2]),
        ("NOT-ADDR 127.0.0.1:2", &[1, 3, 4]),
        ("LADDR 127.0.0.1:6379 NOT-LADDR 127.0.0.1:1", &[1, 2, 3, 4]),
        ("USER default", &[1, 2, 3, 4]),
        ("NOT-USER default", &[]),
        ("ID 3 1 3 TYPE normal", &[3, 1, 3]),
        ("NOT-ID 3 1", &[2, 4]),
        ("MAXAGE 1000", &[1, 2, 3, 4]),
        ("MAXAGE 10000", &[]),
        ("IDLE 10000", &[]),
        ("NAME nobody NAME alice", &[1]),
    ] {
        let listed = fixture.run(&mut asker, &format!("CLIENT LIST {filters}"));
        assert_eq!(ids(&listed), expected, "{filters}: {listed}");
    }
    for (filters, error) in [
        ("FLAGS Q", "-ERR Unknown flags found in the provided filter: Q "),
        (
            "NOT-CAPA rz",
            "-ERR Unknown capa found in the provided filter: rz ",
        ),
        ("DB 16", "-ERR DB number should be between 0 and 15 "),
        ("DB x", "-ERR DB is not an integer or out of range "),
        ("IDLE 0", "-ERR idle should be greater than 0 "),
        ("NOT-MAXAGE 5", "-ERR syntax error "),
        ("NOT-IDLE 5", "-ERR syntax error "),
        ("NOT-SKIPME yes", "-ERR syntax error "),
        ("NAME", "-ERR syntax error "),
        ("NOT- x", "-ERR syntax error "),
        ("ID 1 nosuch", "-ERR Invalid client ID "),
    ] {
        assert_eq!(
            fixture.run(&mut asker, &format!("CLIENT LIST {filters}")),
            error,
            "{filters}"
        );
    }
    assert_eq!(
        fixture.run(&mut asker, "CLIENT KILL ID 1 nosuch"),
        "-ERR syntax error "
    );
    assert_eq!(
        fixture.run(&mut asker, "CLIENT KILL NOT-NAME alice NOT-FLAGS P"),
        ":1 "
    );
    assert!(c.client.is_killed() && !b.client.is_killed());
    assert_eq!(fixture.run(&mut asker, "CLIENT KILL ID 1 2 SKIPME no"), ":2 ");
}

#[test]
fn a_wait_for_replicas_ends_when_enough_have_acknowledged() {
    let mut fixture = ServerFixture::new();
    let (mut writer, mut other) = (fixture.session(), fixture.session());
    assert_eq!(fixture.run(&mut writer, "WAIT 0 0\nWAIT -1 0"), ":0 :0 ");
    fixture.run(&mut writer, "SET k 1");
    let written = fixture.server.engine.log.end_offset();
    assert_eq!(
        fixture.run(&mut writer, "MULTI\nWAIT 1 0\nEXEC"),
        "+OK +QUEUED *1 :0 "
    );
    assert_eq!(fixture.run(&mut writer, "WAIT 2 0"), "");
    assert!(writer.client.has_flag(flag::BLOCKED));
    assert_eq!(fixture.server.engine.blocking.clients(), 1);
    let ack = |fixture: &ServerFixture, id: u64, received: u64, synced: u64| {
        let server = Arc::clone(&fixture.server);
        server
            .engine
            .acks
            .acknowledged(&server.engine, id, Acked { received, synced });
    };
    ack(&fixture, 100, written, 0);
    ack(&fixture, 101, written - 1, 0);
    assert!(writer.client.has_flag(flag::BLOCKED), "one of two");
    ack(&fixture, 101, written, 0);
    assert!(!writer.client.has_flag(flag::BLOCKED));
    assert_eq!(fixture.run(&mut writer, ""), ":2 ");
    // WAIT returns immediately for a client that has not read or written any data.
    assert_eq!(fixture.run(&mut other, "WAIT 2 0"), ":2 ");
    let mut third = fixture.session();
    // Replicas without an append-only file never count for WAITAOF.
    assert_eq!(fixture.run(&mut third, "WAITAOF 0 0 0"), "*2 :0 :0 ");
    assert_eq!(fixture.run(&mut writer, "WAITAOF 0 1 0"), "");
    ack(&fixture, 100, written, written);
    assert_eq!(fixture.run(&mut writer, ""), "*2 :0 :1 ");
    fixture.server.engine.acks.forget(100);
    assert_eq!(fixture.run(&mut writer, "WAIT 2 0"), "");
    let id = writer.client.id;
    assert_eq!(fixture.run(&mut other, &format!("CLIENT UNBLOCK {id}")), ":1 ");
    assert_eq!(fixture.run(&mut writer, ""), ":1 ");
    assert_eq!(fixture.run(&mut writer, "WAIT 2 0"), "");
    assert_eq!(
        fixture.run(&mut other, &format!("CLIENT UNBLOCK {id} ERROR")),
        ":1 "
    );
    assert_eq!(
        fixture.run(&mut writer, ""),
        "-UNBLOCKED client unblocked via CLIENT UNBLOCK "
    );
    assert_eq!(fixture.server.engine.blocking.clients(), 0);
}

/// Scenario: two replicas acknowledge a write at the same moment, on different threads. WAIT must reply only once.
#[test]
fn a_wait_that_two_acknowledgements_end_at_once_is_answered_once() {
    let mut fixture = ServerFixture::new();
    let mut writer = fixture.session();
    fixture.run(&mut writer, "SET k 1");
    for _ in 0..500 {
        fixture.run(&mut writer, "INCR k");
        let received = fixture.server.engine.log.end_offset();
        assert_eq!(fixture.run(&mut writer, "WAIT 1 0"), "");
        let together = std::sync::Barrier::new(2);
        std::thread::scope(|scope| {
            for id in [100, 101] {
                let (server, together) = (Arc::clone(&fixture.server), &together);
                scope.spawn(move || {
                    together.wait();
                    server
                        .engine
                        .acks
                        .acknowledged(&server.engine, id, Acked { received, synced: 0 });
                });
            }
        });
        let answer = fixture.run(&mut writer, "");
        assert!([":1 ", ":2 "].contains(&answer.as_str()), "{answer}");
        assert_eq!(fixture.server.engine.blocking.clients(), 0);
    }
}

#[test]
fn errors_of_waitaof() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    for (line, error) in [
        (
            "WAITAOF 2 0 0",
            "-ERR value is out of range, value must between 0 and 1 ",
        ),
        ("WAITAOF 0 -1 0", "-ERR value is out of range, must be positive "),
        ("WAITAOF 0 0 -1", "-ERR timeout is negative "),
        ("WAITAOF x 0 0", "-ERR value is not an integer or out of range "),
        (
            "WAITAOF 1 0 0",
            "-ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled. ",
        ),
        ("WAITAOF 0 0 9223372036854775807", "-ERR timeout is out of range "),
        ("WAITAOF 0 0 0", "*2 :0 :0 "),
    ] {
        assert_eq!(fixture.run(&mut s, line), error, "{line}");
    }
}

#[test]
fn only_the_import_source_sees_expired_keys() {
    let mut fixture = ServerFixture::new();
    let (mut importer, mut reader) = (fixture.session(), fixture.session());
    assert_eq!(
        fixture.run(&mut importer, "CLIENT IMPORT-SOURCE ON"),
        "-ERR Server is not in import mode "
    );
    assert_eq!(
        fixture.run(&mut importer, "CLIENT IMPORT-SOURCE OFF\nCLIENT IMPORT-SOURCE x"),
        "+OK -ERR Server is not in import mode "
    );
    fixture.run(&mut importer, "CONFIG SET import-mode yes");
    assert_eq!(fixture.run(&mut importer, "CLIENT IMPORT-SOURCE ON"), "+OK ");
    fixture.run(&mut importer, "SET n 1 EX 1000\nSET m 1 EX 1000");
    fixture.later(HOUR_MS);
    assert_eq!(fixture.run(&mut reader, "GET n\nDBSIZE"), "$-1 :2 ");
    assert_eq!(fixture.run(&mut importer, "INCR n\nGET n"), ":2 $1 2 ");
    assert!(fixture.run(&mut reader, "CLIENT LIST FLAGS I").contains("id=1 "));
    fixture.run(&mut importer, "RESET");
    assert_eq!(fixture.run(&mut importer, "GET n"), "$-1 ");
    // Writes from other clients behave normally.
    assert_eq!(fixture.run(&mut reader, "INCR m"), ":1 ");
    fixture.run(&mut importer, "CONFIG SET import-mode no");
    assert_eq!(fixture.run(&mut reader, "GET n\nDBSIZE"), "$-1 :1 ");
}

#[test]
fn all_of_cluster_is_switched_off() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    for line in [
        "CLUSTER INFO",
        "CLUSTER HELP",
        "CLUSTER MYSHARDID",
        "READONLY",
        "READWRITE",
        "ASKING",
    ] {
        let reply = fixture.run(&mut s, line);
        assert_eq!(
            reply, "-ERR This instance has cluster support disabled ",
            "{line}"
        );
    }
}

/// Returns the events that a command causes, each as `event key`.
fn events(fixture: &mut ServerFixture, listener: &mut Session, s: &mut Session, line: &str) -> Vec<String> {
    fixture.run(s, line);
    let mail = fixture.run(listener, "");
    let words: Vec<&str> = mail
        .split(' ')
        .filter(|word| !word.starts_with(['$', '*']))
        .collect();
    let messages = words.as_chunks::<4>().0.iter();
    messages
        .map(|m| format!("{} {}", m[2].rsplit(':').next().unwrap_or_default(), m[3]))
        .collect()
}

#[test]
fn overwrite_events_are_sent_when_enabled() {
    let mut fixture = ServerFixture::new();
    let (mut s, mut listener) = (fixture.session(), fixture.session());
    fixture.run(&mut s, "CONFIG SET notify-keyspace-events Eoc$");
    assert!(
        fixture
            .run(&mut s, "CONFIG GET notify-keyspace-events")
            .ends_with("$4 $Eoc ")
    );
    fixture.run(&mut listener, "PSUBSCRIBE __keyevent@*");
    for (line, expected) in [
        ("SET k v", &["set k"][..]),
        ("SET k w", &["overwritten k", "set k"]),
        ("SET k w KEEPTTL", &["overwritten k", "set k"]),
        ("GETSET k x", &["overwritten k", "set k"]),
        ("APPEND k y", &["append k"]),
        ("SETRANGE k 0 z", &["setrange k"]),
        ("SADD s a", &[]),
        ("SET s v", &["overwritten s", "type_changed s", "set s"]),
        ("SET n 1", &["set n"]),
        ("INCR n", &["incrby n"]),
        ("INCRBYFLOAT n 1.5", &["incrbyfloat n"]),
        ("SETBIT k 0 1", &["setbit k"]),
        ("SADD t a", &[]),
        ("SUNIONSTORE k t", &["overwritten k", "type_changed k"]),
        ("SUNIONSTORE k t", &["overwritten k"]),
        ("RENAME t n", &["overwritten n", "type_changed n"]),
        ("COPY n s REPLACE", &["overwritten s", "type_changed s"]),
        ("COPY n s", &[]),
        ("COPY n fresh", &[]),
        ("SADD n b", &[]),
    ] {
        assert_eq!(
            events(&mut fixture, &mut listener, &mut s, line),
            expected,
            "{line}"
        );
    }
    fixture.run(&mut s, "CONFIG SET notify-keyspace-events EA");
    assert_eq!(events(&mut fixture, &mut listener, &mut s, "SET n 1"), ["set n"]);
    for (given, shown) in [("KEAnoc", "AKEnoc"), ("oK", "Ko"), ("Ac", "Ac")] {
        fixture.run(&mut s, &format!("CONFIG SET notify-keyspace-events {given}"));
        let reply = fixture.run(&mut s, "CONFIG GET notify-keyspace-events");
        assert!(reply.ends_with(&format!(" {shown} ")), "{given}: {reply}");
    }
}
