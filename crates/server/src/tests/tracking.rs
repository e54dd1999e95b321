//! Tests client-side caching with several sessions.

use super::*;

const K: &str = ">2 $10 invalidate *1 $1 k ";

/// Creates a RESP3 reader with tracking enabled, and a writer.
fn pair(fixture: &mut ServerFixture, how: &str) -> (Session, Session) {
    let (mut reader, writer) = (fixture.session(), fixture.session());
    fixture.run(
        &mut reader,
        format!("HELLO 3\nCLIENT TRACKING on {how}").trim_end(),
    );
    (reader, writer)
}

#[test]
fn info_inside_a_transaction_does_not_end_its_change() {
    let mut fixture = ServerFixture::new();
    let (mut reader, _) = pair(&mut fixture, "NOLOOP");
    fixture.run(&mut reader, "CONFIG SET notify-keyspace-events KEA\nGET k");
    let replies = fixture.run(&mut reader, "MULTI\nSET k v\nINFO keyspace\nEXEC\nPING");
    assert!(!replies.contains(K), "{replies}");
    assert_eq!(fixture.run(&mut reader, "PING"), "+PONG ");
}

#[test]
fn another_client_gets_the_messages_until_it_is_gone() {
    let mut fixture = ServerFixture::new();
    let (mut reader, mut writer) = (fixture.session(), fixture.session());
    let mut target = fixture.session();
    let id = target.client.id;
    fixture.run(&mut target, "SUBSCRIBE __redis__:invalidate");
    let on = format!("HELLO 3\nCLIENT TRACKING on REDIRECT {id} REDIRECT {id}");
    assert!(
        fixture
            .run(&mut reader, &on)
            .ends_with("-ERR A client can only redirect to a single other client ")
    );
    fixture.run(&mut reader, &format!("CLIENT TRACKING on REDIRECT {id}\nGET k"));
    assert_eq!(fixture.run(&mut reader, "CLIENT GETREDIR"), format!(":{id} "));
    fixture.run(&mut writer, "SET k 1");
    assert_eq!(
        fixture.run(&mut target, "PING"),
        "*2 $4 pong $0  *3 $7 message $20 __redis__:invalidate *1 $1 k "
    );
    fixture.run(&mut writer, "FLUSHALL");
    assert!(
        fixture
            .run(&mut target, "PING")
            .ends_with("$20 __redis__:invalidate $-1 ")
    );
    let list = fixture.run(&mut writer, "CLIENT LIST");
    assert!(
        list.contains(" flags=t ") && list.contains(&format!(" redir={id} ")),
        "{list}"
    );
    // A RESP2 client that is the target of REDIRECT receives invalidations only while it has a subscription.
    fixture.run(&mut reader, "GET k");
    fixture.run(&mut target, "UNSUBSCRIBE");
    fixture.run(&mut writer, "SET k 2");
    assert_eq!(fixture.run(&mut target, "PING"), "+PONG ");
    fixture.run(&mut reader, "GET k");
    target.close();
    fixture.run(&mut writer, "SET k 3");
    assert_eq!(
        fixture.run(&mut reader, "PING"),
        format!("+PONG >2 $21 tracking-redir-broken :{id} ")
    );
    assert!(
        fixture
            .run(&mut reader, "CLIENT TRACKINGINFO")
            .contains("$15 broken_redirect")
    );
    assert!(fixture.run(&mut writer, "CLIENT LIST").contains(" flags=tR "));
    fixture.run(&mut reader, "CLIENT TRACKING on");
    assert!(
        fixture
            .run(&mut reader, "CLIENT TRACKINGINFO")
            .contains("~1 $2 on $8 redirect :0 ")
    );
}

#[test]
fn automatically_removed_keys_are_invalidated() {
    let mut fixture = ServerFixture::new();
    let (mut reader, mut writer) = pair(&mut fixture, "");
    fixture.run(&mut writer, "SET k v EX 1000");
    fixture.run(&mut reader, "GET k");
    fixture.later(HOUR_MS);
    fixture.run(&mut writer, "EXISTS k");
    assert_eq!(fixture.run(&mut reader, ""), K);
    fixture.run(&mut writer, "SET k v");
    fixture.run(&mut reader, "GET k");
    assert!(fixture.evict(EvictionPolicy::AllKeysLru));
    assert_eq!(fixture.run(&mut reader, ""), K);
    // Scenario: the client's own GET removes an expired key. The invalidation must arrive after the reply, and the key
    // must be tracked again afterwards.
    fixture.run(&mut reader, "SET k v EX 1000\nGET k");
    fixture.later(HOUR_MS);
    assert_eq!(fixture.run(&mut reader, "GET k"), format!("_ {K}"));
    fixture.run(&mut writer, "SET k v");
    assert_eq!(fixture.run(&mut reader, ""), K);
}

#[test]
fn eviction_is_not_attributed_to_a_client() {
    let mut fixture = ServerFixture::new();
    let (mut reader, _) = pair(&mut fixture, "NOLOOP");
    fixture.run(&mut reader, "SET k v\nGET k");
    assert!(fixture.evict(EvictionPolicy::AllKeysLru));
    assert_eq!(fixture.run(&mut reader, ""), K);
}

#[test]
fn a_key_evicted_for_a_command_is_invalidated_before_the_reply() {
    let mut fixture = ServerFixture::new();
    let (mut reader, _) = pair(&mut fixture, "");
    fixture.run(&mut reader, "CONFIG SET maxmemory 100gb\nSET k v\nGET k");
    assert!(fixture.evict(EvictionPolicy::AllKeysLru));
    assert_eq!(fixture.run(&mut reader, "EXISTS k"), format!("{K}:0 "));
}

#[test]
fn swapdb_invalidates_everything_once() {
    let mut fixture = ServerFixture::new();
    let (mut reader, mut writer) = pair(&mut fixture, "");
    fixture.run(&mut reader, "GET k");
    fixture.run(&mut writer, "SWAPDB 0 0");
    assert_eq!(fixture.run(&mut reader, ""), "");
    fixture.run(&mut writer, "SWAPDB 0 1");
    assert_eq!(fixture.run(&mut reader, ""), ">2 $10 invalidate _ ");
    fixture.run(&mut writer, "SET k 1");
    assert_eq!(fixture.run(&mut reader, ""), "", "it knows nothing any more");
}

#[test]
fn read_after_write_in_a_transaction_is_tracked() {
    let mut fixture = ServerFixture::new();
    let (mut reader, mut writer) = pair(&mut fixture, "");
    fixture.run(&mut reader, "MULTI\nSET k 1\nGET k\nFLUSHALL\nGET k\nEXEC");
    fixture.run(&mut writer, "SET k 1");
    assert!(fixture.run(&mut reader, "").ends_with(K));
    fixture.run(&mut reader, "CLIENT TRACKING off");
    fixture.run(&mut reader, "MULTI\nCLIENT TRACKING on\nGET k\nEXEC");
    fixture.run(&mut writer, "SET k 1");
    assert_eq!(fixture.run(&mut reader, ""), K);
}

#[test]
fn script_reads_are_tracked_for_the_caller() {
    let mut fixture = ServerFixture::new();
    let (mut reader, mut writer) = pair(&mut fixture, "");
    let eval =
        "EVAL return{redis.call('get',KEYS[1]),redis.call('set','other',1),redis.call('get','k')} 1 declared";
    assert_eq!(fixture.run(&mut reader, eval), "*3 _ +OK _ ");
    fixture.run(&mut writer, "SET k 1");
    assert_eq!(fixture.run(&mut reader, ""), K);
    fixture.run(
        &mut writer,
        "EVAL redis.call('set',KEYS[1],1)redis.call('set','other',2) 1 declared",
    );
    let mail = fixture.run(&mut reader, "");
    assert!(mail.contains("$8 declared") && !mail.contains("other"), "{mail}");
}

#[test]
fn a_message_does_not_overtake_the_reply_of_a_transaction_that_unsubscribes() {
    let mut fixture = ServerFixture::new();
    let (mut reader, mut writer) = pair(&mut fixture, "");
    fixture.run(&mut reader, "SUBSCRIBE c\nMULTI\nGET k\nUNSUBSCRIBE c");
    let mut input = Vec::new();
    encode_command(&mut input, &[b"EXEC"]);
    // Run the reader's commands first. Then let the writer change the key before the reader's reply is sent.
    fixture.w.begin_batch();
    let _flow = reader.process(&mut &input[..], &mut fixture.w, usize::MAX);
    let reply = String::from_utf8_lossy(&fixture.w.reply.take()).replace("\r\n", " ");
    fixture.w.end_batch();
    fixture.run(&mut writer, "SET k 1");
    assert!(reply.starts_with("*2 _ >3 "), "{reply}");
    assert_eq!(fixture.run(&mut reader, ""), K);
}

#[test]
fn a_connection_that_ends_leaves_nothing_but_forgotten_ids() {
    let mut fixture = ServerFixture::new();
    let (mut reader, mut writer) = pair(&mut fixture, "BCAST PREFIX a PREFIX b");
    let (mut other, _) = pair(&mut fixture, "");
    fixture.run(&mut other, "GET k");
    let stats = fixture.run(&mut writer, "INFO stats");
    for field in [
        "tracking_total_keys:1",
        "tracking_total_items:1",
        "tracking_total_prefixes:2",
    ] {
        assert!(stats.contains(field), "{field}: {stats}");
    }
    assert!(
        fixture
            .run(&mut writer, "INFO clients")
            .contains("tracking_clients:2")
    );
    reader.close();
    other.close();
    assert!(!fixture.server.engine.tracking.is_used());
    fixture.run(&mut writer, "SET k 1\nSET a1 1");
    assert_eq!(fixture.server.engine.tracking.figures().prefixes, 0);
}

#[test]
fn nothing_is_recorded_without_tracking_clients() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    fixture.run(&mut s, "SET k 1\nMSET a 1 b 2\nFLUSHALL");
    assert!(!fixture.w.command.effects.want_touched && fixture.w.command.effects.touched.capacity() == 0);
    assert!(fixture.w.command.effects.database_changes.is_empty());
}
