//! Tests how commands treat an expired key. Depending on the server's state, the key is removed, hidden, or treated as
//! not expired.

use holdfast_storage::keyspace::StripeSet;

use super::ServerFixture;

#[test]
fn the_server_state_decides_what_happens_to_an_expired_key() {
    // Each constant holds two expected replies: one for the tested command, and one for the DBSIZE after it.
    const REMOVED: &str = ":0 :0 ";
    const HIDDEN: &str = ":0 :1 ";
    const IGNORED: &str = ":1 :1 ";
    const IMPORT_SOURCE: &str = "CONFIG SET import-mode yes\nCLIENT IMPORT-SOURCE ON";
    for (is_replica, setup, command, expected) in [
        (false, "PING", "EXISTS k", REMOVED),
        (false, "PING", "PERSIST k", REMOVED),
        (false, "CLIENT PAUSE 9000000 WRITE", "EXISTS k", HIDDEN),
        (false, "CONFIG SET import-mode yes", "EXISTS k", HIDDEN),
        (false, "CONFIG SET import-mode yes", "PERSIST k", REMOVED),
        (false, IMPORT_SOURCE, "EXISTS k", IGNORED),
        (false, IMPORT_SOURCE, "PERSIST k", IGNORED),
        (true, "PING", "EXISTS k", HIDDEN),
        (true, "CONFIG SET replica-read-only no", "PERSIST k", REMOVED),
    ] {
        let mut fixture = ServerFixture::new();
        let mut s = fixture.session();
        assert_eq!(fixture.run(&mut s, "SET k v EX 1000"), "+OK ");
        if is_replica {
            let all = fixture.server.engine.keyspace.lock(&StripeSet::All);
            fixture
                .server
                .replication
                .become_replica(&all, "primary".into(), 1, None);
        }
        fixture.run(&mut s, setup);
        fixture.later(2_000_000);
        let replies = fixture.run(&mut s, &format!("{command}\nDBSIZE"));
        assert_eq!(
            replies, expected,
            "{command} after {setup}, replica: {is_replica}"
        );
    }
}
