//! Set members that expire: the log, events, lazy expiry and the commands that use such sets.

use holdfast_storage::data::OnExpired;
use holdfast_storage::types::set::Set;

use crate::testing::Fixture;

#[test]
fn times_are_logged_as_absolute_and_only_changes_are_logged() {
    Fixture::new().check_effects(&[
        (
            "SADDEX s EX 5 MEMBERS 2 a b",
            "SADDEX s PXAT 1005000 MEMBERS 2 a b",
            "sadd s; sexpire s",
            2,
        ),
        ("SADDEX s KEEPTTL MEMBERS 2 a c", "SADD s c", "sadd s", 1),
        ("SADDEX s MEMBERS 2 a c", "SADDEX s MEMBERS 1 a", "spersist s", 1),
        ("SADDEX s MEMBERS 1 a", "", "", 0),
        ("SADDEX s MNX EX 5 MEMBERS 2 a d", "", "", 0),
        (
            "SEXPIRE s 9 NX MEMBERS 3 a b x",
            "SPEXPIREAT s 1009000 MEMBERS 1 a",
            "sexpire s",
            1,
        ),
        (
            "SPERSIST s MEMBERS 2 b c",
            "SPERSIST s MEMBERS 1 b",
            "spersist s",
            1,
        ),
        ("SPEXPIRE s 0 MEMBERS 1 b", "SREM s b", "srem s", 1),
        (
            "SADDEX s PXAT 1 MEMBERS 3 a c x",
            "SREM s a c",
            "srem s; del s",
            2,
        ),
        ("SADDEX s PXAT 1 MEMBERS 1 a", "", "", 0),
    ]);
}

#[test]
fn lookups_remove_expired_members_and_then_the_key() {
    let mut f = Fixture::new();
    f.run("SADDEX s PX 10 MEMBERS 1 1");
    f.run("SADDEX s PX 20 MEMBERS 1 2");
    let _earlier = (f.log(), f.events());
    f.now_ms += 10;
    f.check_effects(&[("SCARD s", "SREM s 1", "sexpired s", 0)]);
    f.now_ms += 10;
    f.check_effects(&[("SCARD s", "DEL s", "sexpired s; del s", 0)]);
    assert!(!f.keyspace.has_expiring_fields());
}

/// Returns a fixture whose set `s` has the member `kept`, and more expired members than one lookup removes.
fn with_many_expired() -> Fixture {
    let mut f = Fixture::new();
    let members: Vec<_> = (0..20_000).map(|n| n.to_string()).collect();
    f.run(&format!("SADDEX s PX 10 MEMBERS 20000 {}", members.join(" ")));
    f.run("SADD s kept");
    f.now_ms += 10;
    f
}

fn stored(f: &mut Fixture) -> usize {
    f.with_data(|data| {
        data.on_expired = OnExpired::Ignore;
        data.read::<Set>(b"s").unwrap().map_or(0, Set::len)
    })
}

#[test]
fn reads_do_not_see_expired_members_that_are_still_stored() {
    let mut f = with_many_expired();
    f.run("SADD other 9999 kept");
    f.check(&[
        ("SCARD s", ":1"),
        ("SMEMBERS s", "*1 $4 kept"),
        ("SMISMEMBER s 9999 kept", "*2 :0 :1"),
        ("SRANDMEMBER s -2", "*2 $4 kept $4 kept"),
        ("SRANDMEMBER s", "$4 kept"),
        ("SSCAN s 0 COUNT 99999", "*2 $1 0 *1 $4 kept"),
        ("SINTER other s", "*1 $4 kept"),
        ("SDIFF other s", "*1 $4 9999"),
        ("STTL s MEMBERS 1 9999", "*1 :-2"),
    ]);
    assert!(stored(&mut f) > 1);
}

/// A replica repeats these commands, and does not hide expired members from them.
#[test]
fn writes_that_read_a_set_first_remove_all_its_expired_members() {
    for line in [
        "SUNIONSTORE d s",
        "SDIFFSTORE d s",
        "ZUNIONSTORE d 1 s",
        "SORT s ALPHA STORE d",
    ] {
        let mut f = with_many_expired();
        assert_eq!((f.run(line).as_str(), stored(&mut f)), (":1", 1), "{line}");
    }
}

#[test]
fn a_replayed_write_sees_members_that_a_reader_with_a_later_clock_has_hidden() {
    let mut f = Fixture::new();
    f.run("SADDEX s PX 10 MEMBERS 1 a");
    f.with_data(|data| {
        (data.now_ms, data.on_expired) = (data.now_ms + 10, OnExpired::Hide);
        assert!(!data.exists(b"s"));
    });
    f.is_replaying = true;
    f.check(&[("SPERSIST s MEMBERS 1 a", "*1 :1")]);
}

#[test]
fn members_keep_their_times_through_other_commands() {
    let mut f = Fixture::new();
    let members: Vec<_> = (0..200).map(|n| format!("m{n}")).collect();
    f.run(&format!("SADDEX big EX 7 MEMBERS 200 {}", members.join(" ")));
    f.run("SPOP big 199");
    let left = f.sorted("SMEMBERS big").remove(0);
    f.check(&[
        (&format!("STTL big MEMBERS 1 {left}"), "*1 :7"),
        ("SADDEX s EX 5 MEMBERS 3 1 2 3", ":1"),
        ("SADD s 1 text", ":1"),
        ("SADD t 2", ":1"),
        ("SMOVE s t 2", ":1"),
        ("SMOVE s t 3", ":1"),
        ("STTL t MEMBERS 2 2 3", "*2 :-1 :5"),
        ("COPY s c", ":1"),
        ("RENAME c r", "+OK"),
        ("STTL r MEMBERS 2 1 text", "*2 :5 :-1"),
        ("SUNIONSTORE u s", ":2"),
        ("STTL u MEMBERS 1 1", "*1 :-1"),
        ("SREM s 1", ":1"),
        ("SADD s 1", ":1"),
        ("STTL s MEMBERS 1 1", "*1 :-1"),
    ]);
}

#[test]
fn a_set_without_times_has_no_overhead() {
    let mut f = Fixture::new();
    let size =
        |f: &mut Fixture| f.with_data(|data| data.peek(b"s").map(|set| (set.memory_usage(), set.encoding())));
    f.run("SADD s a b");
    let before = size(&mut f);
    f.run("SEXPIRE s 5 MEMBERS 1 a");
    assert!(size(&mut f) > before);
    f.run("SPERSIST s MEMBERS 1 a");
    assert_eq!(size(&mut f), before);
    assert!(!f.keyspace.has_expiring_fields());
}
