//! Writes test data and compares it between servers. The data is written with two kinds of commands: those added after
//! Redis 7.0, and those that are now replicated differently than in Redis 7.0.

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::facts::{Facts, differences};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Role, Server};

use super::run;

/// Commands that both Redis and Valkey support. `@` is replaced with a number, so that each run uses its own keys.
/// Nothing expires within 60 years, so the recorded data files stay valid.
const COMMON: &str = r##"
    FUNCTION LOAD "#!lua name=lib@\nredis.register_function('f@', function(k) return redis.call('INCR', k[1]) end)"
    FCALL f@ 1 calls
    MSETEX 2 a@ 1 b@ 2 EX 2000000000
    MSETEX 2 a@ 2 b@ 3 XX KEEPTTL
    SET a@ 3 IFEQ 2
    EXPIRE a@ 2000000000 NX
    SADD set@ a b c
    SPOP set@
    RPUSH list@ a 1 b
    ZADD zset@ 1.5 a 2 b
    HSET hash@ a 1 b 2 c 3 d 4 e 5 f 6
    HEXPIRE hash@ 2000000000 NX FIELDS 3 a b missing
    HINCRBYFLOAT hash@ a 1.5
    HINCRBYFLOAT hash@ c 1.5
    HGETEX hash@ PERSIST FIELDS 1 b
    HGETEX hash@ EX 2100000000 FIELDS 2 c missing
    HGETEX hash@ PXAT 1 FIELDS 1 d
    HGETDEL hash@ FIELDS 2 e missing
    HSETEX hash@ FNX EX 2200000000 FIELDS 1 g 7
    HSETEX hash@ FXX KEEPTTL FIELDS 1 g 8
    EVAL "for i = 1, 9 do redis.call('XADD', KEYS[1], i, 'f', i) end" 1 stream@
    XGROUP CREATE stream@ g 0
    XGROUP CREATECONSUMER stream@ g inactive
    XREADGROUP GROUP g c COUNT 8 STREAMS stream@ >
    XAUTOCLAIM stream@ g d 0 7
    XGROUP CREATE empty@ g $ MKSTREAM
"##;

const REDIS_ONLY: &str = "
    SET a@ 4 IFNE 0 KEEPTTL
    INCREX n@ BYINT 2 EX 2000000000
    BITOP DIFF bits@ a@ b@
    DELEX b@ IFEQ 3
    ZUNIONSTORE counts@ 2 zset@ zset@ AGGREGATE COUNT
    XTRIM stream@ MAXLEN ~ 8 DELREF
    XACK stream@ g 3
    XTRIM stream@ MAXLEN ~ 0 ACKED
    XACKDEL stream@ g ACKED IDS 1 4
    XDELEX stream@ DELREF IDS 1 5
    XNACK stream@ g FATAL IDS 3 7 6 2
    XREADGROUP GROUP g e COUNT 1 CLAIM 1000000 STREAMS stream@ >
    XADD idmp@ 9000000000000 f v
    XCFGSET idmp@ IDMP-DURATION 500 IDMP-MAXSIZE 50
    XADD idmp@ IDMP p m * f v
    XADD idmp@ IDMP p m * f duplicate
    XADD idmp@ IDMPAUTO q * a 1 bc 23
";

const VALKEY_ONLY: &str = "DELIFEQ b@ 3";

/// Writes test data to `server`, using only commands that `peer` also supports. `round` is a suffix for the key names.
pub fn write(server: &Server, peer: Role, round: u32) -> Result<()> {
    let own = if peer == Role::Redis8 {
        REDIS_ONLY
    } else {
        VALKEY_ONLY
    };
    run(server, &[COMMON, own].concat().replace('@', &round.to_string()))
}

/// Checks two properties of streams that XINFO does not show. One is the set of IDs that `XADD IDMP` uses to detect
/// duplicates. The other is the order in which entries are claimed after a consumer has released them. The keys must
/// have been created by `write` with `round` 0.
pub fn check_hidden_state(server: &Server, peer: Role) -> Result<()> {
    if peer != Role::Redis8 {
        return Ok(());
    }
    let mut client = server.connect()?;
    for (line, id) in [
        ("XADD idmp0 IDMP p m * f v", "9000000000000-1"),
        ("XADD idmp0 IDMPAUTO q * bc 23 a 1", "9000000000000-2"),
        ("XREADGROUP GROUP g e COUNT 1 CLAIM 0 STREAMS stream0 >", "6-0"),
    ] {
        let reply = client.command(line)?;
        ensure!(flat(&reply).contains(id), "{line}: {reply:?}");
    }
    Ok(())
}

/// How the data reached a server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Transfer {
    /// The data was loaded from an RDB file, which preserves all state.
    Snapshot,
    /// The data was rebuilt by replaying commands. A replay does not restore two details of a stream: the timestamps of
    /// its consumers, and the number of duplicate XADDs.
    Commands,
}

/// Checks that two servers hold the same data.
pub fn ensure_equal(left: &Server, right: &Server, peer: Role, transfer: Transfer) -> Result<()> {
    let differences = differences(
        &describe(left, peer, transfer)?,
        &describe(right, peer, transfer)?,
    );
    ensure!(differences.is_empty(), "with {peer:?}:\n{differences}");
    Ok(())
}

/// Describes the functions and keys on `server`, using only commands that `peer` also supports.
pub fn describe(server: &Server, peer: Role, transfer: Transfer) -> Result<Facts> {
    let mut client = server.connect()?;
    let mut facts = Facts::new();
    facts.insert(
        "functions".into(),
        sorted(&client.command("FUNCTION LIST WITHCODE")?)?.join(" "),
    );
    let mut ignored = vec!["radix-tree-"];
    if transfer == Transfer::Commands {
        ignored.extend(["seen-time", "active-time", "iids-duplicates"]);
    }
    if peer == Role::Valkey9 {
        ignored.extend(["idmp-", "pids-", "iids-", "nacked-count"]);
    } else {
        // Compare digests only with Redis, because Valkey's digest ignores the expiry times of hash fields.
        facts.insert("digest".into(), client.text(&["DEBUG", "DIGEST"])?);
    }
    for key in sorted(&client.command("KEYS *")?)? {
        let value = match client.text(&["TYPE", &key])?.as_str() {
            "hash" => describe_hash(&mut client, &key)?,
            "stream" => without(&client.call(&["XINFO", "STREAM", &key, "FULL"])?, &ignored),
            _ => flat(&client.call(&["DEBUG", "DIGEST-VALUE", &key])?),
        };
        let expiry = flat(&client.call(&["PEXPIRETIME", &key])?);
        facts.insert(key, format!("{expiry} {value}"));
    }
    Ok(facts)
}

fn describe_hash(client: &mut Client, key: &str) -> Result<String> {
    let fields = sorted(&client.call(&["HKEYS", key])?)?;
    let (count, fields) = (fields.len(), fields.join(" "));
    let values = client.command(&format!("HMGET {key} {fields}"))?;
    let times = client.command(&format!("HPEXPIRETIME {key} FIELDS {count} {fields}"))?;
    Ok(format!("{fields} {} {}", flat(&values), flat(&times)))
}

/// Returns the elements of an array as sorted strings.
pub fn sorted(reply: &Reply) -> Result<Vec<String>> {
    let mut texts: Vec<_> = reply
        .elements()
        .context("expected an array")?
        .into_iter()
        .map(flat)
        .collect();
    texts.sort();
    Ok(texts)
}

fn flat(reply: &Reply) -> String {
    without(reply, &[])
}

/// Formats a reply on one line. Omits the fields whose names start with one of `prefixes`.
fn without(reply: &Reply, prefixes: &[&str]) -> String {
    let Some(elements) = reply.elements() else {
        return reply
            .text()
            .map_or_else(|| reply.lines().concat(), |text| text.replace('\n', " "));
    };
    let mut texts = elements.into_iter().map(|element| without(element, prefixes));
    let mut kept = Vec::new();
    while let Some(text) = texts.next() {
        if prefixes.iter().any(|prefix| text.starts_with(prefix)) {
            texts.next();
        } else {
            kept.push(text);
        }
    }
    format!("[{}]", kept.join(" "))
}
