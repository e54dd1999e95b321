//! Tests Holdfast as a replica of `redis-server`, as a replica of Holdfast, and in replication chains that mix both.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::{digest, info, number};
use holdfast_tests::cgroup::Cgroup;
use holdfast_tests::client::Client;
use holdfast_tests::datasets;
use holdfast_tests::replication::{assert_same, cut_link, follow, wait_for_link, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

fn redis() -> Result<Server> {
    redis_with(Options::new())
}

fn redis_with(options: Options) -> Result<Server> {
    let options = options
        .directive("repl-diskless-sync-delay", "0")
        .directive("repl-ping-replica-period", "1");
    Server::start(Role::Oracle, &options)
}

fn fill(server: &Server) -> Result<()> {
    let mut client = server.connect()?;
    datasets::fill(&mut client)?;
    datasets::load_library(&mut client)?;
    for line in [
        "SELECT 7",
        "SET elsewhere 1 PXAT 9999999999998",
        "RPUSH list a b c",
    ] {
        client.command(line)?;
    }
    Ok(())
}

/// Writes everything that a replication stream may contain: each kind of command, transactions, scripts, expiry and
/// whole-database operations.
fn write_a_bit_of_everything(client: &mut Client, round: usize) -> Result<()> {
    let lines = [
        "SELECT 0".to_owned(),
        format!("SET s{round} value{round}"),
        format!("APPEND s{} more", round / 2),
        format!("SETRANGE s{} 70 x", round / 3),
        "INCR counter".into(),
        "INCRBYFLOAT float 0.1".into(),
        format!("SETEX short{round} 100 v"),
        format!("SET gone{round} v PX 1"),
        format!("GETEX s{round} EX 1000"),
        format!("PERSIST s{round}"),
        format!("RPUSH l{} a b c d", round % 7),
        format!("LPOP l{} 2", round % 5),
        format!("LMOVE l{} l{} LEFT RIGHT", round % 3, round % 7),
        format!("SADD set{} {round} member", round % 7),
        format!("SPOP set{} 1", round % 7),
        format!("ZADD z{} {round} m{round} 1 n", round % 7),
        format!("ZPOPMIN z{}", round % 3),
        format!("HSET h{} f{round} v g w", round % 7),
        format!("HINCRBY h{} n 3", round % 7),
        format!("XADD x{} * f v g {round}", round % 3),
        format!("XADD x{} MAXLEN ~ 10 * f v", round % 3),
        format!("SETBIT bits {round} 1"),
        format!("PFADD hll {round}"),
        "PFCOUNT hll".into(),
        format!("GEOADD geo 13.{round} 38.1 p{round}"),
        format!("COPY s{round} copy{round} REPLACE"),
        format!("RENAME copy{round} named{}", round % 4),
        format!("DEL s{}", round / 2 + 1),
        "SELECT 3".into(),
        format!("SET other{round} in3"),
        format!("MOVE other{round} 4"),
        "MULTI".into(),
        format!("SET a{round} 1"),
        "SELECT 0".into(),
        format!("INCRBY counter {round}"),
        "EXEC".into(),
        format!(
            "EVAL 'redis.call(\"SET\", KEYS[1], ARGV[1]); redis.call(\"INCR\", KEYS[2]); return redis.call(\"TIME\")' 2 script{round} counter {round}"
        ),
        "PUBLISH channel message".into(),
    ];
    for line in lines {
        let reply = client.command(&line)?;
        // Another writer may have removed the key.
        let gone = line.starts_with("RENAME") && reply.is_error();
        ensure!(!reply.is_error() || gone, "{line}: {reply:?}");
    }
    if round % 50 == 30 {
        client.command("SWAPDB 0 4")?;
    }
    if round % 100 == 99 {
        client.command("FLUSHDB")?;
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn full_sync_and_stream_from_redis() -> Result<()> {
    for (diskless, sync) in [("yes", "EOF"), ("no", "bytes from master")] {
        let primary = redis_with(Options::new().directive("repl-diskless-sync", diskless))?;
        fill(&primary)?;
        let replica = Server::subject()?;
        replica.connect()?.command("SET old data")?;
        follow(&replica, primary.address())?;
        assert_same(&primary, &replica)?;
        assert!(replica.log().contains(sync), "{}", replica.log());
        assert_eq!(
            replica.connect()?.command("FUNCTION LIST")?,
            primary.connect()?.command("FUNCTION LIST")?
        );
        let mut client = primary.connect()?;
        for round in 0..120 {
            write_a_bit_of_everything(&mut client, round)?;
        }
        client.call(&["SET", "big", &"x".repeat(5 << 20)])?;
        client.call(&["APPEND", "big", &"y".repeat(3 << 20)])?;
        assert_same(&primary, &replica)?;
        client.command("FLUSHALL")?;
        client.command("SET last 1")?;
        assert_same(&primary, &replica)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn broken_links_under_load_use_partial_resync() -> Result<()> {
    let primary = redis_with(Options::new().directive("repl-backlog-size", "1gb"))?;
    fill(&primary)?;
    let replica = Server::subject()?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..3)
        .map(|n| {
            let (stop, mut client) = (Arc::clone(&stop), primary.connect()?);
            Ok(std::thread::spawn(move || -> Result<()> {
                let mut round = n;
                while !stop.load(Ordering::Relaxed) {
                    write_a_bit_of_everything(&mut client, round)?;
                    round += 3;
                    if round % 60 < 3 {
                        // Let the replica catch up. A test build is slower than redis-server, so the lag could
                        // otherwise exceed the backlog size.
                        client.command("WAIT 1 100")?;
                    }
                }
                Ok(())
            }))
        })
        .collect::<Result<_>>()?;
    let mut client = primary.connect()?;
    for n in 1..=20 {
        wait_until("there is a link to cut", || cut_link(&replica))?;
        wait_until("it is mended", || {
            Ok(number(&mut client, "stats", "sync_partial_ok")? >= n)
        })
        .with_context(|| {
            format!(
                "cut {n}; replica:\n{}\nprimary:\n{}",
                replica.log(),
                primary.log()
            )
        })?;
    }
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.join().expect("a writer's mistake")?;
    }
    assert_same(&primary, &replica)?;
    assert_eq!(info(&mut client, "stats", "sync_full")?, "1");
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn primary_controls_expiry() -> Result<()> {
    let primary = redis()?;
    let replica = Server::subject()?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    let (mut p, mut r) = (primary.connect()?, replica.connect()?);
    p.command("DEBUG SET-ACTIVE-EXPIRE 0")?;
    p.command("SET short v PX 5")?;
    p.command("SET long v EX 1000")?;
    wait_for_sync(&primary, &replica)?;
    // The key has expired, but the primary has not deleted it yet. The replica still stores the key, but hides it from
    // clients.
    wait_until("the time is over", || {
        Ok(r.command("GET short")? == Reply::NullBulk)
    })?;
    assert_eq!(r.command("EXISTS short")?, Reply::Integer(0));
    assert_eq!(r.command("DBSIZE")?, Reply::Integer(2));
    assert_eq!(info(&mut r, "stats", "expired_keys")?, "0");
    // GET makes the primary delete the expired key and replicate a DEL. Repeat the GET, because Redis still returns a
    // key during the millisecond in which it expires.
    wait_until("the time is over for the primary", || {
        Ok(p.command("GET short")? == Reply::NullBulk)
    })?;
    wait_until(
        "the key is gone",
        || Ok(r.command("DBSIZE")? == Reply::Integer(1)),
    )?;
    p.command("DEBUG SET-ACTIVE-EXPIRE 1")?;
    assert_same(&primary, &replica)?;
    // A promoted replica expires keys on its own.
    p.command("DEBUG SET-ACTIVE-EXPIRE 0")?;
    p.command("SET short v PX 5")?;
    wait_for_sync(&primary, &replica)?;
    r.command("REPLICAOF NO ONE")?;
    wait_until("it has expired", || Ok(r.command("DBSIZE")? == Reply::Integer(1)))?;
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn primary_controls_eviction() -> Result<()> {
    let primary = redis_with(Options::new().directive("maxmemory-policy", "allkeys-random"))?;
    let replica = Server::start(Role::Subject, &Options::new().directive("maxmemory", "1"))?;
    let mut client = primary.connect()?;
    for i in 0..3000 {
        client.call(&["SET", &format!("k{i}"), &"v".repeat(500)])?;
    }
    follow(&replica, primary.address())?;
    assert_same(&primary, &replica)?;
    assert!(!client.command("CONFIG SET maxmemory 2mb")?.is_error());
    for i in 0..500 {
        client.call(&["SET", &format!("n{i}"), &"v".repeat(500)])?;
    }
    assert_ne!(info(&mut client, "stats", "evicted_keys")?, "0");
    assert_same(&primary, &replica)?;
    assert_eq!(info(&mut replica.connect()?, "stats", "evicted_keys")?, "0");
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn clients_of_a_replica_read_and_do_not_write() -> Result<()> {
    let primary = redis()?;
    let replica = Server::subject()?;
    let mut r = replica.connect()?;
    let mut waiting = replica.connect()?;
    waiting.send(&["BLPOP", "nothing", "0"])?;
    wait_until("somebody waits", || {
        Ok(info(&mut r, "clients", "blocked_clients")? == "1")
    })?;
    follow(&replica, primary.address())?;
    let unblocked = waiting.receive()?.lines().join(" ");
    assert!(unblocked.contains("UNBLOCKED force unblock"), "{unblocked}");
    wait_for_link(&replica)?;
    const READONLY: &str = "-READONLY You can't write against a read only replica.";
    for line in [
        "SET a b",
        "DEL a",
        "BLPOP a 1",
        "GETDEL a",
        "FLUSHALL",
        "SORT a STORE b",
    ] {
        assert_eq!(r.command(line)?.lines().join(" "), READONLY, "{line}");
    }
    r.command("MULTI")?;
    assert_eq!(r.command("SET a b")?.lines().join(" "), READONLY);
    assert!(r.command("EXEC")?.lines().join(" ").starts_with("-EXECABORT"));
    let script = r
        .command("EVAL 'return redis.call(\"SET\", KEYS[1], 1)' 1 k")?
        .lines()
        .join(" ");
    assert!(script.starts_with(READONLY), "{script}");
    let ours = [
        r.command("EVAL '#!lua\nreturn 1' 0")?.lines().join(" "),
        r.command("EVAL '#!lua flags=no-writes\nreturn 1' 0")?
            .lines()
            .join(" "),
        r.command("PFCOUNT a")?.lines().join(" "),
        r.command("PUBLISH a b")?.lines().join(" "),
    ];
    assert_eq!(ours, [READONLY, ":1", ":0", ":0"]);

    // A write transaction must abort if the server becomes a replica between MULTI and EXEC.
    let other = Server::subject()?;
    let mut o = other.connect()?;
    o.command("MULTI")?;
    o.command("SET a b")?;
    follow(&other, primary.address())?;
    let refused = o.command("EXEC")?.lines().join(" ");
    assert!(
        refused.starts_with("-EXECABORT") && refused.contains("READONLY"),
        "{refused}"
    );

    // Check the commands that tools use to query the role.
    let role = r.command("ROLE")?.lines().join(" ");
    assert!(role.contains("slave") && role.contains("connected"), "{role}");
    assert!(r.command("HELLO")?.lines().join(" ").contains("replica"));
    assert!(
        r.command("CLIENT LIST TYPE master")?
            .lines()
            .join(" ")
            .contains("flags=M")
    );
    assert_eq!(
        r.command(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()))?,
        Reply::Simple(b"OK Already connected to specified master".to_vec())
    );
    for bad in ["REPLICAOF a b", "REPLICAOF a 65536", "REPLICAOF a -1"] {
        assert_eq!(r.command(bad)?.lines().join(" "), "-ERR Invalid master port");
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn a_writable_replica_keeps_its_writes_to_itself() -> Result<()> {
    let primary = redis()?;
    let replica = Server::start(
        Role::Subject,
        &Options::new().directive("replica-read-only", "no"),
    )?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    let (mut p, mut r) = (primary.connect()?, replica.connect()?);
    p.command("SET theirs 1")?;
    wait_for_sync(&primary, &replica)?;
    let before = info(&mut r, "replication", "slave_repl_offset")?;
    assert_eq!(r.command("SET ours 1")?, Reply::ok());
    r.command("MULTI")?;
    r.command("INCR ours")?;
    assert!(!r.command("EXEC")?.is_error());
    assert!(
        !r.command("EVAL 'return redis.call(\"INCR\", KEYS[1])' 1 ours")?
            .is_error()
    );
    r.command("SET soon 1 PX 1")?;
    p.command("SET theirs 2")?;
    wait_for_sync(&primary, &replica)?;
    assert_ne!(info(&mut r, "replication", "slave_repl_offset")?, before);
    let both = vec![Reply::Bulk(b"3".to_vec()), Reply::Bulk(b"2".to_vec())];
    assert_eq!(r.command("MGET ours theirs")?, Reply::Array(both));
    assert_eq!(p.command("EXISTS ours")?, Reply::Integer(0));
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn disconnected_replica_can_refuse_stale_reads() -> Result<()> {
    let options = Options::new().directive("replica-serve-stale-data", "no");
    let replica = Server::start(Role::Subject, &options)?;
    let oracle = Server::start(Role::Oracle, &options)?;
    let unused_address = unused_address()?;
    for server in [&replica, &oracle] {
        server.connect()?.command("SET a b")?;
        follow(server, unused_address)?;
    }
    let lines = [
        "GET a",
        "PING",
        "SET a c",
        "EVAL 'return 1' 0",
        "EVAL '#!lua flags=no-writes\nreturn 1' 0",
        "EVAL '#!lua flags=no-writes,allow-stale\nreturn 7' 0",
        "PUBLISH a b",
        "CONFIG GET replica-serve-stale-data",
        "MULTI",
        "GET a",
        "EXEC",
        "CONFIG SET replica-serve-stale-data yes",
        "GET a",
    ];
    let (mut r, mut o) = (replica.connect()?, oracle.connect()?);
    for line in lines {
        assert_eq!(r.command(line)?, o.command(line)?, "{line}");
    }
    Ok(())
}

/// A promoted replica must keep its backlog, because the other replicas need it for a partial resync.
#[test]
#[ignore = "needs redis-server"]
fn promoted_replica_keeps_its_backlog_for_the_ttl() -> Result<()> {
    for role in [Role::Subject, Role::Oracle] {
        let (primary, replica) = (redis()?, Server::start(role, &Options::new())?);
        let mut client = replica.connect()?;
        client.command("CONFIG SET repl-backlog-ttl 3")?;
        follow(&replica, primary.address())?;
        wait_for_link(&replica)?;
        let begin = Instant::now();
        client.command("REPLICAOF NO ONE")?;
        wait_until("the backlog is freed", || {
            Ok(info(&mut client, "replication", "repl_backlog_active")? == "0")
        })?;
        // `repl-backlog-ttl` is 3 s, but Redis may free the backlog after only 2 s, because it counts whole seconds.
        let kept = begin.elapsed();
        ensure!(kept >= Duration::from_secs(2), "{role:?} kept it for {kept:?}");
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn link_log_messages_match_redis() -> Result<()> {
    let unused_address = unused_address()?;
    for role in [Role::Subject, Role::Oracle] {
        let (primary, replica) = (redis()?, Server::start(role, &Options::new())?);
        let says = |lines: &[&str]| {
            wait_until("the log says so", || {
                Ok(lines.iter().all(|line| replica.log().contains(line)))
            })
            .with_context(|| replica.log())
        };
        follow(&replica, unused_address)?;
        says(&["Error condition on socket for SYNC: Connection refused"])?;
        follow(&replica, primary.address())?;
        wait_for_link(&replica)?;
        primary.kill()?;
        says(&[
            "Connection with master lost.",
            "Caching the disconnected master state.",
        ])?;
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn promotion_preserves_history_for_other_replicas() -> Result<()> {
    let primary = redis()?;
    fill(&primary)?;
    let (first, second) = (Server::subject()?, redis()?);
    follow(&first, primary.address())?;
    wait_for_link(&first)?;
    follow(&second, primary.address())?;
    wait_for_link(&second)?;
    let mut client = primary.connect()?;
    (0..30).try_for_each(|round| write_a_bit_of_everything(&mut client, round))?;
    assert_same(&primary, &first)?;
    assert_same(&primary, &second)?;
    let mut f = first.connect()?;
    let id = info(&mut f, "replication", "master_replid")?;
    assert_eq!(f.command("REPLICAOF NO ONE")?, Reply::ok());
    assert_eq!(info(&mut f, "replication", "role")?, "master");
    assert_eq!(info(&mut f, "replication", "master_replid2")?, id);
    assert_ne!(info(&mut f, "replication", "master_replid")?, id);
    (30..40).try_for_each(|round| write_a_bit_of_everything(&mut f, round))?;
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn config_reports_the_current_primary() -> Result<()> {
    let primary = redis()?;
    let dir = tempfile_dir()?;
    let file = dir.join("holdfast.conf");
    std::fs::write(
        &file,
        format!(
            "replicaof 127.0.0.1 {}\nreplica-priority 7\n",
            primary.address().port()
        ),
    )?;
    let replica = Server::start(Role::Subject, &Options::new().config(&file))?;
    assert_same(&primary, &replica)?;
    let mut r = replica.connect()?;
    assert_eq!(info(&mut r, "replication", "slave_priority")?, "7");
    r.command("REPLICAOF NO ONE")?;
    assert_eq!(r.command("CONFIG REWRITE")?, Reply::ok());
    assert!(!std::fs::read_to_string(&file)?.contains("replicaof 127"));
    follow(&replica, primary.address())?;
    assert_eq!(r.command("CONFIG REWRITE")?, Reply::ok());
    let text = std::fs::read_to_string(&file)?;
    ensure!(
        text.contains(&format!("replicaof 127.0.0.1 {}", primary.address().port())),
        "{text}"
    );
    std::fs::remove_dir_all(dir)?;
    Ok(())
}

fn tempfile_dir() -> Result<std::path::PathBuf> {
    let dir = std::env::temp_dir().join(format!("holdfast-replica-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    Ok(dir)
}

#[test]
#[ignore = "needs redis-server"]
fn replica_authenticates() -> Result<()> {
    let primary = redis_with(Options::new().directive("requirepass", "secret"))?;
    let mut p = primary.connect()?;
    p.command("AUTH secret")?;
    p.command("SET a b")?;
    p.command("ACL SETUSER copier on >pass +psync +replconf +ping")?;
    let replica = Server::subject()?;
    let mut r = replica.connect()?;
    follow(&replica, primary.address())?;
    wait_until("it is refused", || Ok(replica.log().contains("NOAUTH"))).with_context(|| replica.log())?;
    r.command("CONFIG SET masterauth wrong")?;
    wait_until("it is refused", || {
        Ok(replica.log().contains("Unable to AUTH to MASTER"))
    })?;
    r.command("CONFIG SET masterauth secret")?;
    wait_for_link(&replica)?;
    assert_eq!(r.command("GET a")?, Reply::Bulk(b"b".to_vec()));
    r.command("REPLICAOF NO ONE")?;
    for line in ["CONFIG SET masteruser copier", "CONFIG SET masterauth pass"] {
        r.command(line)?;
    }
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn wait_counts_this_replica_and_new_data_triggers_watch() -> Result<()> {
    let primary = redis()?;
    let replica = Server::subject()?;
    let mut watcher = replica.connect()?;
    watcher.command("SET watched old")?;
    watcher.command("WATCH watched")?;
    watcher.command("MULTI")?;
    watcher.command("GET watched")?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    assert_eq!(watcher.command("EXEC")?, Reply::NullArray);
    let mut p = primary.connect()?;
    p.set_timeout(Duration::from_secs(60));
    for i in 0..20 {
        p.command(&format!("SET k {i}"))?;
        assert_eq!(p.command("WAIT 1 30000")?, Reply::Integer(1));
        assert_eq!(
            replica.connect()?.command("GET k")?,
            Reply::Bulk(i.to_string().into_bytes())
        );
    }
    // A client blocked on a stream is woken by a replicated write.
    let mut reader = replica.connect()?;
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "x", "$"])?;
    let mut r = replica.connect()?;
    wait_until("it waits", || {
        Ok(info(&mut r, "clients", "blocked_clients")? == "1")
    })?;
    p.command("XADD x 1-1 f v")?;
    assert!(reader.receive()?.lines().join(" ").contains("1-1"));
    assert_eq!(digest(&mut primary.connect()?)?, digest(&mut replica.connect()?)?);
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn mixed_replica_chains_have_equal_data() -> Result<()> {
    let top = redis()?;
    fill(&top)?;
    let (first, second) = (Server::subject()?, Server::subject()?);
    let third = redis()?;
    follow(&first, top.address())?;
    wait_for_link(&first)?;
    follow(&second, first.address())?;
    follow(&third, second.address())?;
    let mut client = top.connect()?;
    for round in 0..60 {
        write_a_bit_of_everything(&mut client, round)?;
        match round {
            20 => drop(cut_link(&second)?),
            40 => drop(cut_link(&first)?),
            _ => {}
        }
    }
    for server in [&first, &second, &third] {
        assert_same(&top, server)?;
    }
    let id = info(&mut client, "replication", "master_replid")?;
    for server in [&first, &second, &third] {
        assert_eq!(info(&mut server.connect()?, "replication", "master_replid")?, id);
    }
    // Promote the middle server. Its replicas continue under the new replication ID without a full sync.
    first.connect()?.command("REPLICAOF NO ONE")?;
    let mut f = first.connect()?;
    (60..80).try_for_each(|round| write_a_bit_of_everything(&mut f, round))?;
    for server in [&second, &third] {
        assert_same(&first, server)?;
    }
    assert_eq!(info(&mut f, "stats", "sync_full")?, "1");
    // The old primary accepts a write that no other server has. That write is lost when the old primary rejoins as a
    // replica.
    client.command("SET lost 1")?;
    follow(&top, first.address())?;
    wait_until("it takes everything anew", || {
        Ok(info(&mut f, "stats", "sync_full")? == "2")
    })?;
    assert_same(&first, &top)?;
    assert_eq!(client.command("EXISTS lost")?, Reply::Integer(0));
    Ok(())
}

#[test]
fn old_primary_resumes_as_replica_of_the_new_one() -> Result<()> {
    let (old, new) = (Server::subject()?, Server::subject()?);
    fill(&old)?;
    follow(&new, old.address())?;
    assert_same(&old, &new)?;
    new.connect()?.command("REPLICAOF NO ONE")?;
    let mut n = new.connect()?;
    (0..20).try_for_each(|round| write_a_bit_of_everything(&mut n, round))?;
    // No client wrote to the old primary after its replica was promoted, so a partial resync is enough.
    follow(&old, new.address())?;
    assert_same(&new, &old)?;
    assert_eq!(info(&mut n, "stats", "sync_full")?, "0");
    assert_eq!(info(&mut n, "stats", "sync_partial_ok")?, "1");
    Ok(())
}

/// Checks that REPLICAOF with an unreachable address does not reset `master_link_down_since_seconds`. The field must
/// keep showing the time since the replica was last connected to any primary. Sentinel reads it when it chooses a
/// replica to promote.
#[test]
#[ignore = "needs redis-server"]
fn another_primary_does_not_make_a_replica_fresh() -> Result<()> {
    for role in [Role::Oracle, Role::Subject] {
        let (primary, replica) = (redis()?, Server::start(role, &Options::new())?);
        let mut client = replica.connect()?;
        let mut since = || info(&mut client, "replication", "master_link_down_since_seconds");
        follow(&replica, unused_address()?)?;
        assert_eq!(since()?, "-1", "{role:?}: it has never followed anybody");
        follow(&replica, primary.address())?;
        wait_for_link(&replica)?;
        follow(&replica, unused_address()?)?;
        assert_ne!(since()?, "-1", "{role:?}");
        follow(&replica, unused_address()?)?;
        assert_ne!(since()?, "-1", "{role:?}: the next one");
    }
    Ok(())
}

/// Scenario: a server that has replicas receives REPLICAOF with a wrong address. Its replicas must stay connected until
/// its replication history changes.
#[test]
#[ignore = "needs redis-server"]
fn replicas_stay_with_a_server_that_follows_another() -> Result<()> {
    for role in [Role::Oracle, Role::Subject] {
        let options = Options::new()
            .directive("repl-diskless-sync-delay", "0")
            .directive("replica-serve-stale-data", "no");
        let (top, middle, other) = (
            Server::start(role, &options)?,
            Server::start(role, &options)?,
            Server::start(role, &options)?,
        );
        let leaf = Server::start(role, &options)?;
        fill(&top)?;
        other.connect()?.command("SET of another")?;
        follow(&middle, top.address())?;
        wait_for_link(&middle)?;
        follow(&leaf, middle.address())?;
        assert_same(&top, &leaf)?;

        let (mut m, mut l) = (middle.connect()?, leaf.connect()?);
        let refused = || middle.log().matches("Connection refused").count();
        for was_primary in [false, true] {
            if was_primary {
                m.command("REPLICAOF NO ONE")?;
                m.command("SET written here")?;
                assert_same(&middle, &leaf)?;
            }
            let before = refused();
            follow(&middle, unused_address()?)?;
            wait_until("the address is wrong", || Ok(refused() > before))?;
            assert_eq!(
                info(&mut l, "replication", "master_link_status")?,
                "up",
                "{role:?}"
            );
            assert_eq!(info(&mut m, "replication", "connected_slaves")?, "1", "{role:?}");
            assert_eq!(l.command("EXISTS of")?, Reply::Integer(0), "{role:?}");
        }
        assert_eq!(info(&mut m, "stats", "sync_full")?, "1", "{role:?}");

        // When the middle server gets a new replication history, its own replicas must resync too.
        follow(&middle, other.address())?;
        assert_same(&other, &middle)?;
        assert_same(&other, &leaf)?;
        assert_eq!(l.command("GET of")?, Reply::Bulk(b"another".to_vec()), "{role:?}");
    }
    Ok(())
}

/// Returns an address with no listener.
fn unused_address() -> Result<std::net::SocketAddr> {
    Ok(std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}

/// A partial resync works even if the replication offset is still 0.
#[test]
#[ignore = "needs redis-server"]
fn primary_with_empty_log_resumes_from_its_replica() -> Result<()> {
    for role in [Role::Subject, Role::Oracle] {
        let options = Options::new()
            .directive("repl-diskless-sync-delay", "0")
            .directive("repl-ping-replica-period", "3600");
        let (old, new) = (Server::start(role, &options)?, Server::start(role, &options)?);
        follow(&new, old.address())?;
        wait_for_sync(&old, &new)?;
        assert_eq!(
            info(&mut old.connect()?, "replication", "master_repl_offset")?,
            "0"
        );
        let mut n = new.connect()?;
        n.command("REPLICAOF NO ONE")?;
        n.command("SET k v")?;
        follow(&old, new.address())?;
        assert_same(&new, &old)?;
        assert_eq!(info(&mut n, "stats", "sync_full")?, "0", "{role:?}");
        assert_eq!(info(&mut n, "stats", "sync_partial_ok")?, "1", "{role:?}");
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn restart_resumes_from_the_file() -> Result<()> {
    let primary = redis()?;
    fill(&primary)?;
    let dir = tempfile::tempdir()?;
    let replica = Server::start(Role::Subject, &Options::new().dir(dir.path()))?;
    follow(&replica, primary.address())?;
    assert_same(&primary, &replica)?;
    let mut p = primary.connect()?;
    for line in ["SELECT 5", "SET before 1"] {
        p.command(line)?;
    }
    assert_same(&primary, &replica)?;
    assert_eq!(replica.connect()?.command("SAVE")?, Reply::ok());
    replica.terminate()?;
    // The replication stream has already selected database 5, so the primary does not send SELECT again.
    p.command("SET after 1")?;
    let of = format!("127.0.0.1 {}", primary.address().port());
    let replica = Server::start(
        Role::Subject,
        &Options::new().dir(dir.path()).directive("replicaof", &of),
    )?;
    assert_same(&primary, &replica)?;
    assert_eq!(info(&mut p, "stats", "sync_full")?, "1");
    assert_eq!(info(&mut p, "stats", "sync_partial_ok")?, "1");
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn a_replicas_append_only_file_has_what_the_primary_sent() -> Result<()> {
    for primary in [redis()?, Server::start(Role::Subject, &Options::new())?] {
        let dir = tempfile::tempdir()?;
        let options = || {
            let options = Options::new().dir(dir.path());
            options
                .directive("appendonly", "yes")
                .directive("appendfsync", "always")
        };
        let replica = Server::start(Role::Subject, &options())?;
        replica.connect()?.command("SET old data")?;
        fill(&primary)?;
        follow(&replica, primary.address())?;
        assert_same(&primary, &replica)?;
        let mut client = primary.connect()?;
        (0..25).try_for_each(|round| write_a_bit_of_everything(&mut client, round))?;
        assert_same(&primary, &replica)?;
        if !primary.binary().is_redis() {
            // The replica reports its AOF offset.
            let both = vec![Reply::Integer(0), Reply::Integer(1)];
            client.command("SET waited 1")?;
            assert_eq!(client.command("WAITAOF 0 1 30000")?, Reply::Array(both));
        }
        assert_same(&primary, &replica)?;
        let mut r = replica.connect()?;
        wait_until("the file has a base of the new data", || {
            Ok(info(&mut r, "persistence", "aof_rewrite_in_progress")? == "0"
                && info(&mut r, "persistence", "aof_rewrite_scheduled")? == "0"
                && info(&mut r, "persistence", "aof_buffer_length")? == "0"
                && info(&mut r, "persistence", "aof_pending_bio_fsync")? == "0")
        })?;
        // Simulate a crash.
        drop(replica);
        let again = Server::start(Role::Subject, &options())?;
        // The digest includes expired keys, so the two digests can differ until the primary removes those keys.
        wait_until("the file holds what the primary does", || {
            Ok(digest(&mut again.connect()?)? == digest(&mut client)?)
        })
        .with_context(|| again.log())?;
        assert_eq!(again.connect()?.command("EXISTS old")?, Reply::Integer(0));
    }
    Ok(())
}

/// The primary must list a replica under its `replica-announce-ip` and `replica-announce-port`.
#[test]
#[ignore = "needs redis-server"]
fn the_primary_knows_a_replica_by_the_address_that_it_announces() -> Result<()> {
    for role in [Role::Oracle, Role::Subject] {
        let primary = Server::start(role, &Options::new().directive("repl-diskless-sync-delay", "0"))?;
        let announced = Options::new()
            .directive("replica-announce-ip", "replica.example")
            .directive("replica-announce-port", "1234");
        let replica = Server::start(Role::Subject, &announced)?;
        follow(&replica, primary.address())?;
        wait_for_link(&replica)?;
        let mut client = primary.connect()?;
        // Poll, because the replica may finish loading the snapshot before the primary marks the transfer as complete.
        wait_until("the primary lists the replica as online", || {
            Ok(info(&mut client, "replication", "slave0")?.contains("state=online"))
        })?;
        let seen = info(&mut client, "replication", "slave0")?;
        ensure!(
            seen.starts_with("ip=replica.example,port=1234,state=online"),
            "{role:?}: {seen}"
        );
        let response = client.command("ROLE")?.lines().join(" ");
        ensure!(
            response.contains("\"replica.example\"") && response.contains("\"1234\""),
            "{role:?}: {response}"
        );
        if role == Role::Subject {
            let found = client.command("FAILOVER TO replica.example 1234 TIMEOUT 1000")?;
            ensure!(found == Reply::ok(), "{found:?}");
            client.command("FAILOVER ABORT")?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn swapdb_uses_the_disk_if_both_copies_do_not_fit() -> Result<()> {
    let cgroup = Cgroup::new()?;
    cgroup.limit_memory(384 << 20)?;
    let options = Options::new()
        .wrapper(&cgroup.wrapper())
        .directive("repl-diskless-load", "swapdb");
    let primary = Server::start(Role::Subject, &Options::new().directive("rdbcompression", "no"))?;
    let replica = Server::start(Role::Subject, &options)?;
    for (server, prefix) in [(&primary, "new"), (&replica, "old")] {
        server
            .connect()?
            .text(&["DEBUG", "POPULATE", "25000", prefix, "8000"])?;
    }
    follow(&replica, primary.address())?;
    wait_for_link(&replica).with_context(|| replica.log())?;
    assert_eq!(
        replica.connect()?.command("EXISTS new:1 new:2 old:1")?,
        Reply::Integer(2)
    );
    Ok(())
}
