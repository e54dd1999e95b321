//! Tests every way in which a stream can be deleted or changed while clients are blocked on it. The expected replies
//! match Redis 8.8 and Valkey 9.1.

use holdfast_engine::execute;

use super::*;
use Member::{Entry, NoGroup, Waits, WrongType};

/// The outcome for a consumer blocked in XREADGROUP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Member {
    /// The consumer gets a NOGROUP error.
    NoGroup,
    /// The consumer gets a WRONGTYPE error.
    WrongType,
    /// The consumer gets the new stream's entry.
    Entry,
    /// The consumer stays blocked.
    Waits,
}

/// In each case, one client is blocked in XREADGROUP and another in XREAD. The first column holds the commands that a
/// third client then runs. The second is the expected result of XREADGROUP. The third is `true` if XREAD receives an
/// entry.
const CASES: &[(&str, Member, bool)] = &[
    ("DEL k", NoGroup, false),
    ("UNLINK k", NoGroup, false),
    ("PEXPIREAT k 1", NoGroup, false),
    ("RENAME k other", NoGroup, false),
    ("RENAMENX k other", NoGroup, false),
    ("RPUSH l a\nRENAME l k", WrongType, false),
    ("XADD s 5-1 a 1\nRENAME s k", NoGroup, true),
    ("XADD s 5-1 a 1\nXGROUP CREATE s g 0\nRENAME s k", Entry, true),
    ("FLUSHDB", NoGroup, false),
    ("FLUSHDB ASYNC", NoGroup, false),
    ("FLUSHALL", NoGroup, false),
    ("FLUSHALL ASYNC", NoGroup, false),
    ("SWAPDB 0 1", NoGroup, false),
    ("SELECT 1\nRPUSH k a\nSWAPDB 0 1", WrongType, false),
    ("SELECT 1\nXADD k 5-1 a 1\nSWAPDB 0 1", NoGroup, true),
    (
        "SELECT 1\nXADD k 5-1 a 1\nXGROUP CREATE k g 0\nSWAPDB 0 1",
        Entry,
        true,
    ),
    ("MOVE k 1", NoGroup, false),
    ("SET s v\nCOPY s k REPLACE", WrongType, false),
    (
        "XADD s 5-1 a 1\nXGROUP CREATE s g 0\nCOPY s k REPLACE",
        Entry,
        true,
    ),
    ("RPUSH l 2 1\nSORT l STORE k", WrongType, false),
    ("SORT none STORE k", NoGroup, false),
    ("ZADD z 1 a\nZUNIONSTORE k 1 z", WrongType, false),
    ("ZUNIONSTORE k 1 none", NoGroup, false),
    ("SADD s a\nSUNIONSTORE k s", WrongType, false),
    (
        "GEOADD s 1 1 a\nGEOSEARCHSTORE k s FROMLONLAT 1 1 BYRADIUS 5 km",
        WrongType,
        false,
    ),
    ("SET s v\nBITOP NOT k s", WrongType, false),
    ("SET k v", WrongType, false),
    ("MSET k v", WrongType, false),
    ("SETEX k 100 v", WrongType, false),
    ("MULTI\nDEL k\nEXEC", NoGroup, false),
    ("MULTI\nDEL k\nXADD k 9-1 a 1\nEXEC", NoGroup, true),
    (
        "MULTI\nDEL k\nXADD k 9-1 a 1\nXGROUP CREATE k g 0\nEXEC",
        Entry,
        true,
    ),
    (
        "MULTI\nDEL k\nXADD k 9-1 a 1\nXGROUP CREATE k g $\nEXEC",
        Waits,
        true,
    ),
    ("XGROUP DESTROY k g", NoGroup, false),
    (
        "MULTI\nXGROUP DESTROY k g\nXGROUP CREATE k g 0\nEXEC",
        Entry,
        false,
    ),
    ("XTRIM k MAXLEN 0", Waits, false),
    ("XDEL k 1-1", Waits, false),
    ("XGROUP DELCONSUMER k g c", Waits, false),
    ("EVAL return(redis.call('del','k')) 0", NoGroup, false),
    ("EVAL return(redis.call('set','k','v')) 0", WrongType, false),
    ("DEBUG RELOAD", Waits, false),
];

/// A test step that makes the server change the stream, for example by letting its key expire.
type Act = fn(&mut ServerFixture, &mut Session);

const ACTIONS: &[(&str, Act, Member, bool)] = &[
    (
        "the key has expired, and the periodic job removes it",
        |fixture, other| {
            fixture.run(other, "EXPIRE k 1000");
            fixture.later(HOUR_MS);
            execute::expire(&mut fixture.w, 0, b"k");
        },
        NoGroup,
        false,
    ),
    (
        "the key has expired, and a command finds it",
        |fixture, other| {
            fixture.run(other, "EXPIRE k 1000");
            fixture.later(HOUR_MS);
            fixture.run(other, "EXISTS k");
        },
        NoGroup,
        false,
    ),
    (
        "the key has expired when another client watches it",
        |fixture, other| {
            fixture.run(other, "EXPIRE k 1000");
            fixture.later(HOUR_MS);
            fixture.run(other, "WATCH k");
        },
        NoGroup,
        false,
    ),
    (
        "it is evicted",
        |fixture, _| assert!(fixture.evict(EvictionPolicy::AllKeysLru)),
        NoGroup,
        false,
    ),
    (
        "RESTORE puts a string in its place",
        |fixture, other| {
            let payload = fixture.dump(other, "SET s v");
            fixture.restore(other, &payload);
        },
        WrongType,
        false,
    ),
    (
        "RESTORE puts a stream without the group in its place",
        |fixture, other| {
            let payload = fixture.dump(other, "XADD s 5-1 a 1");
            fixture.restore(other, &payload);
        },
        NoGroup,
        true,
    ),
];

impl ServerFixture {
    fn dump(&mut self, s: &mut Session, make: &str) -> Vec<u8> {
        self.run(s, make);
        self.w.begin_batch();
        let mut input = Vec::new();
        encode_command(&mut input, &[b"DUMP", b"s"]);
        s.process(&mut &input[..], &mut self.w, usize::MAX);
        let reply = self.w.reply.take();
        let begin = reply.iter().position(|byte| *byte == b'\n').expect("a header") + 1;
        reply[begin..reply.len() - 2].to_vec()
    }

    fn restore(&mut self, s: &mut Session, payload: &[u8]) {
        let mut input = Vec::new();
        encode_command(&mut input, &[b"RESTORE", b"k", b"0", payload, b"REPLACE"]);
        assert_eq!(self.run_bytes(s, &input), "+OK ");
    }
}

fn check(what: &str, act: impl FnOnce(&mut ServerFixture, &mut Session), member: Member, reads: bool) {
    let mut fixture = ServerFixture::new();
    let (mut other, mut in_group, mut reader) = (fixture.session(), fixture.session(), fixture.session());
    fixture.run(&mut other, "XADD k 1-1 a 1\nXGROUP CREATE k g $");
    let waits = fixture.run(&mut in_group, "XREADGROUP GROUP g c BLOCK 0 STREAMS k >")
        + &fixture.run(&mut reader, "XREAD BLOCK 0 STREAMS k $");
    assert_eq!(waits, "", "{what}");
    act(&mut fixture, &mut other);
    let got = fixture.run(&mut in_group, "");
    let got = match got.as_str() {
        "" => Waits,
        text if text.starts_with("-NOGROUP") => NoGroup,
        text if text.starts_with("-WRONGTYPE") => WrongType,
        text if text.starts_with("*1 ") => Entry,
        text => panic!("{what}: {text}"),
    };
    assert_eq!(got, member, "{what}");
    assert_eq!(!fixture.run(&mut reader, "").is_empty(), reads, "{what}: XREAD");
}

#[test]
fn blocked_stream_reader_is_notified_of_deletion() {
    for (lines, member, reads) in CASES {
        check(
            lines,
            |fixture, other| drop(fixture.run(other, lines)),
            *member,
            *reads,
        );
    }
    for (what, act, member, reads) in ACTIONS {
        check(what, act, *member, *reads);
    }
}
