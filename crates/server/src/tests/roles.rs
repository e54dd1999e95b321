//! Tests commands on a server whose replication role changes.

use holdfast_engine::acks::AckCondition;
use holdfast_storage::evict::EvictionPolicy;
use holdfast_storage::keyspace::StripeSet;

use super::ServerFixture;

#[test]
fn nothing_is_evicted_once_this_server_is_a_replica() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    fixture.run(&mut s, "SET k v");
    let server = std::sync::Arc::clone(&fixture.server);
    let all = server.engine.keyspace.lock(&StripeSet::All);
    server.replication.become_replica(&all, "primary".into(), 1, None);
    drop(all);
    // Simulate an eviction that picked its key before the role changed. The key must not be deleted.
    assert!(!fixture.evict(EvictionPolicy::AllKeysLru));
    assert_eq!(fixture.run(&mut s, "EXISTS k"), ":1 ");
}

#[test]
fn clients_are_refused_writes_until_this_server_is_given_a_role() {
    const READONLY: &str = "-READONLY You can't write against a read only replica. ";
    let mut fixture = ServerFixture::new();
    let (mut sentinel, mut client) = (fixture.session(), fixture.session());
    let hello = |primary: &str, epoch: u32| {
        format!("PUBLISH __sentinel__:hello 127.0.0.1,26379,id,9,m,127.0.0.1,{primary},{epoch}")
    };
    fixture.run(&mut sentinel, &hello("6379", 1));
    assert_eq!(fixture.run(&mut client, "SET k v"), "+OK ");
    // A Sentinel hello message that names another primary makes the server refuse writes. Check that the message has no
    // such effect if it comes from a user without permission to run REPLICAOF.
    fixture.run(&mut client, "ACL SETUSER p on nopass &* +publish\nAUTH p x");
    assert_eq!(fixture.run(&mut client, &hello("7000", 2)), ":0 ");
    assert_eq!(fixture.run(&mut sentinel, "SET k v"), "+OK ");
    fixture.run(&mut sentinel, &hello("7000", 2));
    assert_eq!(fixture.run(&mut sentinel, "SET k v"), READONLY);
    let script = "EVAL return(redis.call('set',KEYS[1],'v')) 1 k";
    let reply = fixture.run(&mut sentinel, script);
    assert!(reply.contains("READONLY"), "{reply}");
    assert_eq!(
        fixture.run(&mut sentinel, "MULTI\nSET k v\nEXEC"),
        format!("+OK {READONLY}-EXECABORT Transaction discarded because of previous errors. ")
    );
    assert_eq!(fixture.run(&mut sentinel, "GET k\nPING"), "$1 v +PONG ");
    assert_eq!(
        fixture.run(&mut sentinel, "REPLICAOF NO ONE\nSET k v"),
        "+OK +OK "
    );
}

#[test]
fn promoted_node_without_replicas_enforces_min_replicas() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    let server = std::sync::Arc::clone(&fixture.server);
    let all = || server.engine.keyspace.lock(&StripeSet::All);
    server
        .replication
        .become_replica(&all(), "primary".into(), 1, None);
    fixture.run(&mut s, "CONFIG SET min-replicas-to-write 1");
    assert!(server.replication.become_primary(&all()));
    assert_eq!(
        fixture.run(&mut s, "SET k v"),
        "-NOREPLICAS Not enough good replicas to write. "
    );
}

/// An acknowledgement beyond the end of the log must be rejected, because it would wrongly satisfy WAIT.
#[test]
fn a_replica_that_acknowledges_more_than_was_logged_is_dropped() {
    let mut fixture = ServerFixture::new();
    let mut writes = fixture.session();
    let server = std::sync::Arc::clone(&fixture.server);
    let history = server.replication.history().id();
    fixture.run(&mut writes, "SET k v");
    let end = server.engine.log.end_offset();
    let need = AckCondition {
        offset: end,
        replicas: 1,
        local: None,
    };
    for (option, offset, is_met) in [
        ("ACK", end + 1, false),
        ("FACK", end + 1, false),
        ("ACK", end, true),
    ] {
        let mut replica = fixture.session();
        let next = server.engine.log.end_offset() + 1;
        fixture.run(&mut replica, &format!("PSYNC {history} {next}"));
        fixture.run(&mut replica, &format!("REPLCONF {option} {offset}"));
        assert_eq!(replica.client.is_killed(), !is_met, "{option} {offset}");
        assert_eq!(
            need.is_met(server.engine.acks.count(&need)),
            is_met,
            "{option} {offset}"
        );
    }
}
