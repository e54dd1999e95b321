//! Tests the encoding of each reply type in both protocols.

use super::*;

fn in_both_protocols(write: impl Fn(&mut Reply)) -> (String, String) {
    let bytes = |proto| {
        let mut reply = Reply::new(Vec::new(), proto);
        write(&mut reply);
        reply.into_inner().escape_ascii().to_string()
    };
    (bytes(Proto::Resp2), bytes(Proto::Resp3))
}

fn check(write: impl Fn(&mut Reply), resp2: &str, resp3: &str) {
    assert_eq!(
        in_both_protocols(write),
        (
            resp2.escape_default().to_string(),
            resp3.escape_default().to_string()
        )
    );
}

#[test]
fn simple_types() {
    check(|r| r.ok(), "+OK\r\n", "+OK\r\n");
    check(|r| r.simple("a\r\nb"), "+a  b\r\n", "+a  b\r\n");
    check(|r| r.error("\nERR a\nb\r\n"), "-ERR a b\r\n", "-ERR a b\r\n");
    check(|r| r.error("\r\n"), "-\r\n", "-\r\n");
    check(|r| r.bulk(b""), "$0\r\n\r\n", "$0\r\n\r\n");
    check(|r| r.bulk_int(-12), "$3\r\n-12\r\n", "$3\r\n-12\r\n");
    check(|r| r.null(), "$-1\r\n", "_\r\n");
    check(|r| r.null_array(), "*-1\r\n", "_\r\n");
    check(|r| r.bool(true), ":1\r\n", "#t\r\n");
    check(|r| r.bool(false), ":0\r\n", "#f\r\n");
    check(
        |r| r.big_number("12345678901234567890"),
        "$20\r\n12345678901234567890\r\n",
        "(12345678901234567890\r\n",
    );
    check(|r| r.verbatim("txt", b"hi"), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n");
    check(|r| r.verbatim("x", b""), "$0\r\n\r\n", "=4\r\nx  :\r\n");
    check(|r| r.double(1.0), "$1\r\n1\r\n", ",1\r\n");
    check(
        |r| r.double(0.1 + 0.2),
        "$19\r\n0.30000000000000004\r\n",
        ",0.30000000000000004\r\n",
    );
    check(
        |r| r.double(-1234567.5),
        "$10\r\n-1234567.5\r\n",
        ",-1234567.5\r\n",
    );
    check(|r| r.double(f64::NEG_INFINITY), "$4\r\n-inf\r\n", ",-inf\r\n");
}

#[test]
fn numbers_of_any_length() {
    for value in [0, 7, 9, 10, 42, 99, 100, 12345, -1, -10, i64::MAX, i64::MIN] {
        check(
            |r| r.int(value),
            &format!(":{value}\r\n"),
            &format!(":{value}\r\n"),
        );
    }
    for len in [0, 9, 10, 99, 100, 70_000] {
        check(|r| r.array(len), &format!("*{len}\r\n"), &format!("*{len}\r\n"));
        check(|r| r.set(len), &format!("*{len}\r\n"), &format!("~{len}\r\n"));
        check(|r| r.push(len), &format!("*{len}\r\n"), &format!(">{len}\r\n"));
        check(
            |r| r.map(len),
            &format!("*{}\r\n", 2 * len),
            &format!("%{len}\r\n"),
        );
        let text = "x".repeat(len);
        check(
            |r| r.bulk(text.as_bytes()),
            &format!("${len}\r\n{text}\r\n"),
            &format!("${len}\r\n{text}\r\n"),
        );
    }
}

#[test]
fn attributes_exist_in_resp3_only() {
    let write = |r: &mut Reply| {
        if r.attribute(1) {
            r.bulk(b"a");
            r.int(1);
        }
        r.ok();
    };
    check(write, "+OK\r\n", "|1\r\n$1\r\na\r\n:1\r\n+OK\r\n");
}

#[test]
fn deferred_lengths() {
    for len in [0, 1, 9, 10, 11, 100, 1234] {
        let elements = ":5\r\n".repeat(len);
        let write = |r: &mut Reply| {
            let outer = r.defer();
            let inner = r.defer();
            (0..len).for_each(|_| r.int(5));
            r.finish_array(inner, len);
            r.null();
            r.finish_map(outer, 1);
            r.ok();
        };
        check(
            write,
            &format!("*2\r\n*{len}\r\n{elements}$-1\r\n+OK\r\n"),
            &format!("%1\r\n*{len}\r\n{elements}_\r\n+OK\r\n"),
        );
    }
    let write = |r: &mut Reply| {
        let set = r.defer();
        r.finish_set(set, 12);
    };
    check(write, "*12\r\n", "~12\r\n");
}

#[test]
fn error_discards_partial_output() {
    let mut reply = Reply::new(Vec::new(), Proto::Resp2);
    reply.ok();
    let mark = reply.mark();
    let deferred = reply.defer();
    reply.int(1);
    let _ = deferred;
    reply.truncate_to(mark);
    reply.error("ERR no");
    assert_eq!(reply.as_bytes(), b"+OK\r\n-ERR no\r\n");
    assert_eq!(
        (reply.len(), reply.take().len(), reply.is_empty()),
        (14, 14, true)
    );
}

#[test]
fn commands_for_the_log() {
    let mut out = b"x".to_vec();
    encode_command(&mut out, &[b"SET", b"k", &[b'v'; 123]]);
    assert_eq!(
        out,
        [
            b"x*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$123\r\n",
            &[b'v'; 123][..],
            b"\r\n"
        ]
        .concat()
    );
}

#[test]
fn a_reply_that_is_too_large_ends_its_request_or_is_truncated() {
    let mut reply = Reply::default();
    reply.measure(3 << 20);
    reply.simple("earlier");
    let (mark, large) = (reply.mark(), vec![0; 2 << 20]);
    let write_twice = |reply: &mut Reply| (0..2).for_each(|_| reply.bulk(&large));
    let refused = Refused { limit_bytes: 3 << 20 };
    assert_eq!(request::refusable(true, || write_twice(&mut reply)), Err(refused));
    reply.abandon(mark);
    assert_eq!(request::refusable(false, || write_twice(&mut reply)), Ok(()));
    assert_eq!(reply.refusal(), Some(refused));
    reply.abandon(mark);
    assert_eq!(
        (reply.as_bytes(), reply.is_truncated()),
        (&b"+earlier\r\n"[..], false)
    );
}

#[test]
fn shared_strings_give_the_same_bytes_as_copies() {
    let large = |byte| Bytes::from(vec![byte; MIN_SHARED_BYTES]);
    let write = |reply: &mut Reply| {
        reply.bulk_shared(&large(b'a'));
        let array = reply.defer();
        reply.bulk_shared(&large(b'b'));
        let mark = reply.mark();
        reply.bulk_shared(&large(b'c'));
        reply.bulk_shared(&large(b'd'));
        reply.truncate_to(mark);
        reply.bulk_shared(&large(b'e'));
        reply.finish_array(array, 100);
    };
    let (mut copied, mut shared) = (Reply::default(), Reply::default());
    shared.enable_sharing();
    write(&mut copied);
    write(&mut shared);
    assert!(shared.has_shared());
    let (expected, len) = (copied.as_bytes(), shared.len());
    for split in [
        0,
        3,
        8,
        100,
        MIN_SHARED_BYTES + 8,
        MIN_SHARED_BYTES + 12,
        len - 1,
        len,
    ] {
        let slices = shared.slices(0..split).chain(shared.slices(split..len));
        assert!(
            slices.collect::<Vec<_>>().concat() == expected,
            "split at {split}"
        );
    }
    assert!(shared.take() == expected);
    assert!(shared.is_empty() && !shared.has_shared());
}

#[test]
fn shared_strings_count_toward_the_limit() {
    let mut reply = Reply::default();
    reply.enable_sharing();
    reply.set_limit(2 * MIN_SHARED_BYTES);
    let large = Bytes::from(vec![0; MIN_SHARED_BYTES]);
    reply.bulk_shared(&large);
    assert!(!reply.take_truncated());
    reply.bulk_shared(&large);
    assert!(reply.take_truncated());
}
