//! Tests Holdfast as a primary. The replica is `redis-server` 7.0, in each of its replication modes.

use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_tests::ask::{self, digest};
use holdfast_tests::client::Client;
use holdfast_tests::datasets;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::{poll_until, wait_for, wait_until};
use nix::sys::signal::Signal;

fn info(client: &mut Client, field: &str) -> Result<String> {
    ask::info(client, "everything", field)
}

fn number(client: &mut Client, field: &str) -> Result<u64> {
    ask::number(client, "everything", field)
}

fn primary(options: Options) -> Result<Server> {
    Server::start(Role::Subject, &options.directive("repl-diskless-sync-delay", "0"))
}

fn redis(options: Options) -> Result<Server> {
    let options = options.directive("repl-diskless-sync-delay", "0");
    Server::start(Role::Oracle, &options)
}

fn follow(replica: &Server, primary: &Server) -> Result<Client> {
    let mut client = replica.connect()?;
    let port = primary.address().port();
    let reply = client.command(&format!("REPLICAOF 127.0.0.1 {port}"))?;
    ensure!(!reply.is_error(), "{reply:?}");
    wait_until("the link comes up", || {
        Ok(info(&mut client, "master_link_status")? == "up")
    })?;
    Ok(client)
}

/// Waits until the replica has caught up, then compares its data with the primary's.
fn same(primary: &mut Client, replica: &mut Client) -> Result<()> {
    let (ours, theirs) = wait_for("the replica has everything", || {
        let end = number(primary, "master_repl_offset")?;
        if number(replica, "slave_repl_offset")? < end {
            return Ok(None);
        }
        let digests = (digest(primary)?, digest(replica)?);
        // Start again if a key expired meanwhile.
        Ok((number(primary, "master_repl_offset")? == end).then_some(digests))
    })?;
    ensure!(ours == theirs, "{ours} here, {theirs} there");
    ensure!(ours != "0".repeat(40), "there are data");
    Ok(())
}

fn fill(client: &mut Client) -> Result<()> {
    datasets::fill(client)?;
    datasets::load_library(client)?;
    client.command("DEBUG POPULATE 20000 key 30")?;
    client.command("SELECT 7")?;
    client.command("SET elsewhere 1 PXAT 9999999999998")?;
    client.command("SELECT 0")?;
    Ok(())
}

/// Runs writes that cover every way of logging a change: relative times, random choices, transactions, scripts, other
/// databases and expiry.
fn change(client: &mut Client, round: usize) -> Result<()> {
    for line in [
        "INCR counter",
        "SADD s 1 2 3 4 5 6 7 8 9",
        "SPOP s 3",
        "SRANDMEMBER s",
        "RPUSH l a b c d",
        "LPOP l 2",
        "SET soon x PX 30",
        "SET later x EX 1000",
        "GETEX later EX 2000",
        "INCRBYFLOAT f 1.1",
        "XADD x MAXLEN 5 * a b",
        "MULTI",
        "SET a 1",
        "SELECT 3",
        "SET b 2",
        "SELECT 0",
        "EXEC",
        "EVAL \"redis.call('set', KEYS[1], ARGV[1]); return redis.call('incr', KEYS[1])\" 1 e 41",
        "FCALL f 0",
        "RENAME a a2",
        "MOVE a2 9",
        "HSET h f 1 g 2",
        "HINCRBYFLOAT h f 0.5",
        "PFADD p a b c",
        "SETRANGE r 100 x",
        "COPY l l2",
        "SORT l2 ALPHA STORE l3",
        "ZADD z 1 a 2 b 3 c",
        "ZPOPMIN z",
        "SETEX gone 1 x",
        "PEXPIRE gone 20",
    ] {
        let reply = client.command(line)?;
        assert!(!reply.is_error(), "{line}: {reply:?}");
    }
    client.command(&format!("SET round:{round} {round}"))?;
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn redis_follows_with_a_snapshot_from_memory_and_from_disk() -> Result<()> {
    for (load, diskless) in [("disabled", "yes"), ("swapdb", "yes"), ("disabled", "no")] {
        let primary = primary(Options::new().directive("repl-diskless-sync", diskless))?;
        let mut ours = primary.connect()?;
        fill(&mut ours)?;
        let replica = redis(Options::new().directive("repl-diskless-load", load))?;
        let mut theirs = follow(&replica, &primary)?;
        same(&mut ours, &mut theirs)?;
        for round in 0..30 {
            change(&mut ours, round)?;
        }
        assert_eq!(ours.command("WAIT 1 20000")?, Reply::Integer(1));
        wait_until("what is over is gone here", || {
            Ok(ours.command("EXISTS soon gone")? == Reply::Integer(0))
        })?;
        same(&mut ours, &mut theirs)?;
        assert_eq!(theirs.command("FUNCTION LIST")?, ours.command("FUNCTION LIST")?);
        assert_eq!(number(&mut ours, "sync_full")?, 1);
        let line = info(&mut ours, "slave0")?;
        let port = replica.address().port();
        assert!(
            line.starts_with(&format!("ip=127.0.0.1,port={port},state=online,offset=")),
            "{line}"
        );
        let role = ours.command("ROLE")?;
        let replicas = role.elements().unwrap_or_default()[2]
            .elements()
            .unwrap_or_default();
        assert_eq!(replicas.len(), 1, "{role:?}");
        let listed = ours.command("CLIENT LIST TYPE replica")?;
        assert!(
            listed.text().unwrap_or_default().contains(" flags=S "),
            "{listed:?}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn replica_resumes_at_its_offset() -> Result<()> {
    let primary = primary(Options::new())?;
    let mut ours = primary.connect()?;
    fill(&mut ours)?;
    let replica = redis(Options::new())?;
    let mut theirs = follow(&replica, &primary)?;
    for round in 0..20 {
        change(&mut ours, round)?;
        assert_eq!(ours.command("CLIENT KILL TYPE replica")?, Reply::Integer(1));
        change(&mut ours, round)?;
        wait_until("it is back", || {
            Ok(number(&mut ours, "sync_partial_ok")? == round as u64 + 1)
        })?;
    }
    assert_eq!(ours.command("WAIT 1 20000")?, Reply::Integer(1));
    same(&mut ours, &mut theirs)?;
    assert_eq!(number(&mut ours, "sync_full")?, 1);
    // Scenario: the replica misses more writes than the backlog holds, so it needs a full sync.
    ours.command("CONFIG SET repl-backlog-size 16384")?;
    let port = primary.address().port();
    theirs.command("REPLICAOF 127.0.0.1 1")?;
    for _ in 0..10 {
        ours.call(&["SET", "big", &"x".repeat(60_000)])?;
    }
    theirs.command(&format!("REPLICAOF 127.0.0.1 {port}"))?;
    wait_until("it is back", || {
        Ok(info(&mut theirs, "master_link_status")? == "up")
    })?;
    assert_eq!(number(&mut ours, "sync_full")?, 2);
    ours.command("SET last 1")?;
    assert_eq!(ours.command("WAIT 1 20000")?, Reply::Integer(1));
    same(&mut ours, &mut theirs)
}

#[test]
#[ignore = "needs redis-server"]
fn replicas_share_a_snapshot_and_have_replicas_of_their_own() -> Result<()> {
    let options = Options::new().directive("repl-diskless-sync-max-replicas", "2");
    let primary = Server::start(Role::Subject, &options)?;
    let mut ours = primary.connect()?;
    fill(&mut ours)?;
    let (a, b, c) = (
        redis(Options::new())?,
        redis(Options::new())?,
        redis(Options::new())?,
    );
    let port = primary.address().port();
    b.connect()?.command(&format!("REPLICAOF 127.0.0.1 {port}"))?;
    let mut first = follow(&a, &primary)?;
    let mut second = follow(&b, &primary)?;
    let log = primary.log();
    assert_eq!(log.matches("Starting BGSAVE for SYNC").count(), 1, "{log}");
    let mut behind = follow(&c, &a)?;
    for round in 0..10 {
        change(&mut ours, round)?;
    }
    assert_eq!(ours.command("WAIT 2 20000")?, Reply::Integer(2));
    for replica in [&mut first, &mut second, &mut behind] {
        same(&mut ours, replica)?;
    }
    assert_eq!(
        info(&mut behind, "master_replid")?,
        info(&mut ours, "master_replid")?
    );
    // The replication chain is Holdfast, then `first`, then `behind`. Promote `first`. `behind` must resume replication
    // with the ID and offset that originally came from Holdfast.
    first.command("REPLICAOF NO ONE")?;
    first.command("SET promoted 1")?;
    wait_until("the one behind is told", || {
        Ok(behind.command("EXISTS promoted")? == Reply::Integer(1))
    })?;
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn writes_wait_for_good_replicas() -> Result<()> {
    let primary = primary(Options::new().directive("min-replicas-to-write", "1"))?;
    let mut ours = primary.connect()?;
    let refused = Reply::Error("NOREPLICAS Not enough good replicas to write.".into());
    assert_eq!(ours.command("SET k v")?, refused);
    let reads = ours.command("EVAL \"return redis.call('get', KEYS[1])\" 1 k")?;
    assert!(!reads.is_error(), "{reads:?}");
    let replica = redis(Options::new())?;
    let mut theirs = follow(&replica, &primary)?;
    wait_until("it counts", || Ok(ours.command("SET k v")? == Reply::ok()))?;
    assert_eq!(info(&mut ours, "min_slaves_good_slaves")?, "1");
    theirs.command("REPLICAOF NO ONE")?;
    wait_until("it does not count any more", || {
        Ok(ours.command("SET k v")? == refused)
    })
}

/// Checks that messages published on the primary reach subscribers on replicas, including chained replicas, as in Redis
/// 7.0.15. When a message arrives, all earlier writes must be visible on that replica.
#[test]
#[ignore = "needs redis-server"]
fn messages_reach_subscribers_on_replicas() -> Result<()> {
    for role in [Role::Oracle, Role::Subject] {
        let primary = Server::start(role, &Options::new().directive("repl-diskless-sync-delay", "0"))?;
        let replica = Server::start(
            Role::Subject,
            &Options::new().directive("repl-diskless-sync-delay", "0"),
        )?;
        let last = redis(Options::new())?;
        follow(&replica, &primary)?;
        follow(&last, &replica)?;
        let mut listeners = [replica.connect()?, last.connect()?];
        for listener in &mut listeners {
            listener.command("SUBSCRIBE news")?;
            listener.command("SSUBSCRIBE shards")?;
        }
        let mut client = primary.connect()?;
        for line in [
            "PUBLISH news 1",
            "MULTI",
            "PUBLISH news 2",
            "SET k v",
            "EXEC",
            "EVAL \"return redis.call('publish', 'news', '3')\" 0",
            "SPUBLISH shards 4",
        ] {
            let reply = client.command(line)?;
            ensure!(!reply.is_error(), "{line}: {reply:?}");
        }
        for (server, listener) in [&replica, &last].into_iter().zip(&mut listeners) {
            for message in ["1", "2", "3", "4"] {
                let response = listener.receive()?;
                let payload = response.elements().and_then(|words| words.last().copied());
                ensure!(
                    payload.and_then(Reply::text) == Some(message),
                    "{role:?}: {response:?} in place of {message}"
                );
            }
            assert_eq!(server.connect()?.command("GET k")?, Reply::Bulk(b"v".to_vec()));
        }
    }
    Ok(())
}

/// Scenario: a client reads a value that another client wrote, and then calls WAIT. As in Redis 7.0.15, WAIT must block
/// until the other client's write is replicated.
#[test]
#[ignore = "needs redis-server"]
fn wait_covers_writes_the_client_has_seen() -> Result<()> {
    for role in [Role::Oracle, Role::Subject] {
        let primary = Server::start(role, &Options::new().directive("repl-diskless-sync-delay", "0"))?;
        let replica = redis(Options::new())?;
        follow(&replica, &primary)?;
        let (mut writer, mut reader, mut mover) =
            (primary.connect()?, primary.connect()?, primary.connect()?);
        writer.command("SET k 1")?;
        assert_eq!(writer.command("WAIT 1 20000")?, Reply::Integer(1));
        mover.send(&["BLMOVE", "from", "to", "LEFT", "LEFT", "0"])?;
        wait_until("it waits", || Ok(info(&mut writer, "blocked_clients")? == "1"))?;

        replica.signal(Signal::SIGSTOP)?;
        assert_eq!(
            reader.command("WAIT 1 50")?,
            Reply::Integer(1),
            "{role:?}: it has seen nothing yet"
        );
        writer.command("SET k 2")?;
        assert_eq!(reader.command("GET k")?, Reply::Bulk(b"2".to_vec()));
        assert_eq!(
            reader.command("WAIT 1 50")?,
            Reply::Integer(0),
            "{role:?}: a value of others"
        );
        writer.command("RPUSH from x")?;
        assert_eq!(mover.receive()?, Reply::Bulk(b"x".to_vec()));
        assert_eq!(
            mover.command("WAIT 1 50")?,
            Reply::Integer(0),
            "{role:?}: a command that had to wait"
        );

        replica.signal(Signal::SIGCONT)?;
        for client in [&mut reader, &mut mover] {
            assert_eq!(client.command("WAIT 1 20000")?, Reply::Integer(1), "{role:?}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn stalled_replica_is_dropped_at_its_limit() -> Result<()> {
    let primary = primary(
        Options::new()
            .directive("client-output-buffer-limit", "replica 4mb 0 0")
            .directive("repl-backlog-size", "65536"),
    )?;
    let mut ours = primary.connect()?;
    fill(&mut ours)?;
    let replicas = [redis(Options::new())?, redis(Options::new())?];
    let mut still = follow(&replicas[0], &primary)?;
    let mut moves = follow(&replicas[1], &primary)?;
    wait_until("both follow", || {
        ours.command("SET k v")?;
        Ok(ours.command("WAIT 2 1000")? == Reply::Integer(2))
    })?;
    replicas[0].signal(Signal::SIGSTOP)?;
    let value = "x".repeat(100_000);
    let mut most = 0;
    for i in 0..400 {
        assert_eq!(
            ours.call(&["SET", &format!("big:{}", i % 10), &value])?,
            Reply::ok()
        );
        // Keep the healthy replica from falling behind, because the same limit applies to both replicas.
        ours.command("WAIT 1 20000")?;
        most = most.max(number(&mut ours, "mem_clients_slaves")?);
    }
    wait_until("it is dropped", || {
        Ok(number(&mut ours, "replicas_dropped_lag")? == 1)
    })?;
    // Allow the buffer to exceed its limit somewhat. The limit is checked only once per cron tick, and the log grows in
    // blocks that are larger than one write.
    assert!(most < 16 << 20, "{most} bytes were held for it");
    wait_until("nothing is held any more", || {
        Ok(number(&mut ours, "mem_clients_slaves")? < 1 << 20)
    })?;
    replicas[0].signal(Signal::SIGCONT)?;
    wait_until("it is back", || {
        Ok(number(&mut ours, "sync_full")? == 3 && info(&mut still, "master_link_status")? == "up")
    })?;
    ours.command("SET last 1")?;
    assert_eq!(ours.command("WAIT 2 20000")?, Reply::Integer(2));
    same(&mut ours, &mut still)?;
    same(&mut ours, &mut moves)?;
    ours.command("CONFIG RESETSTAT")?;
    assert_eq!(
        number(&mut ours, "replicas_dropped_lag")?,
        0,
        "it is counted anew"
    );
    Ok(())
}

/// Writes continuously on a separate connection until the returned function is called.
fn load(primary: &Server) -> Result<impl FnOnce() -> Result<u64>> {
    let mut client = primary.connect()?;
    let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let stop_flag = std::sync::Arc::clone(&stop);
    let thread = std::thread::spawn(move || -> Result<u64> {
        let (mut written, value) = (0u64, "y".repeat(1000));
        while !stop_flag.load(std::sync::atomic::Ordering::Relaxed) {
            let batch: Vec<Vec<String>> = (0..20)
                .map(|i| {
                    let key = format!("key:{}", (written * 20 + i) * 7919 % 20_000);
                    vec!["SET".to_owned(), key, value.clone()]
                })
                .collect();
            for reply in client.pipeline(&batch)? {
                ensure!(reply == Reply::ok(), "{reply:?}");
            }
            written += 1;
        }
        Ok(written * 20)
    });
    Ok(move || {
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        thread.join().expect("it does not panic")
    })
}

#[test]
#[ignore = "needs redis-server"]
fn writers_are_slowed_for_a_full_synchronization_that_takes_long() -> Result<()> {
    const BUFFER: u64 = 16 << 20;
    let options = Options::new()
        .directive("reserve-shares", &format!("log {}", 2 * BUFFER))
        .directive("repl-backlog-size", "65536");
    let primary = primary(options)?;
    let mut ours = primary.connect()?;
    ours.command("DEBUG POPULATE 20000 key 2000")?;
    ours.command("DEBUG POPULATE 20000 other 2000")?;
    let replica = redis(Options::new())?;
    let mut theirs = replica.connect()?;
    // Disable compression, so that the snapshot does not fit in the socket buffers.
    ours.command("CONFIG SET rdbcompression no")?;
    ours.command("CONFIG SET rdb-key-save-delay 100")?;
    let port = primary.address().port();
    theirs.command(&format!("REPLICAOF 127.0.0.1 {port}"))?;
    wait_until("the snapshot is on its way", || {
        Ok(info(&mut ours, "slave0")?.contains("send_bulk"))
    })?;
    replica.signal(Signal::SIGSTOP)?;
    ours.command("CONFIG SET rdb-key-save-delay 0")?;
    let stop = load(&primary)?;
    let mut most = 0;
    wait_until("writers are slowed", || {
        most = most.max(number(&mut ours, "sync_held_bytes")?);
        Ok(number(&mut ours, "sync_writers_slowed")? > 0)
    })?;
    poll_until(Duration::from_secs(2), || {
        most = most.max(number(&mut ours, "sync_held_bytes")?);
        Ok(None::<()>)
    })?;
    assert_eq!(number(&mut ours, "sync_full")?, 1);
    // Allow the buffer to exceed its limit somewhat. The server checks the limit only periodically, and a busy machine
    // can delay a check. Without throttling, the buffered data would reach hundreds of MB.
    assert!(most < 2 * BUFFER, "{most} bytes were held");
    replica.signal(Signal::SIGCONT)?;
    wait_until("it is there", || {
        Ok(info(&mut theirs, "master_link_status")? == "up")
    })?;
    let written = stop()?;
    assert!(written > 1000, "{written} writes");
    assert_eq!(number(&mut ours, "sync_full")?, 1, "{}", primary.log());
    ours.command("SET last 1")?;
    assert_eq!(ours.command("WAIT 1 20000")?, Reply::Integer(1));
    same(&mut ours, &mut theirs)?;
    wait_until("nothing is held any more", || {
        Ok(number(&mut ours, "mem_clients_slaves")? == 0)
    })
}

#[test]
fn writers_are_not_slowed_for_long_for_a_replica_that_is_gone() -> Result<()> {
    let options = Options::new()
        .directive("reserve-shares", "log 8mb")
        .directive("repl-timeout", "2");
    let primary = primary(options)?;
    let mut ours = primary.connect()?;
    ours.command("DEBUG POPULATE 20000 other 2000")?;
    ours.command("CONFIG SET rdbcompression no")?;
    // Simulate a replica that requests a sync and sends keepalives, but never reads.
    let mut gone = primary.connect()?;
    gone.send(&["REPLCONF", "listening-port", "1", "capa", "eof", "capa", "psync2"])?;
    assert_eq!(gone.receive()?, Reply::ok());
    gone.send(&["PSYNC", "?", "-1"])?;
    let stop = load(&primary)?;
    wait_until("writers are slowed", || {
        gone.send_raw(b"\n")?;
        Ok(number(&mut ours, "sync_writers_slowed")? > 0)
    })?;
    wait_until("it is dropped", || {
        let _dropped_already = gone.send_raw(b"\n");
        Ok(number(&mut ours, "replicas_dropped_timeout")? == 1)
    })?;
    wait_until("it is gone", || Ok(number(&mut ours, "connected_slaves")? == 0))?;
    stop()?;
    assert!(
        primary
            .log()
            .contains("Disconnecting timedout replica (full sync)")
    );
    // No other replica needs the snapshot, so the primary must have aborted it. Check this with SAVE, which succeeds
    // only if no snapshot is running.
    wait_until("a save can begin", || Ok(ours.command("SAVE")? == Reply::ok()))
}

#[test]
#[ignore = "needs redis-server"]
fn shutdown_waits_for_a_busy_script_but_not_forever() -> Result<()> {
    let finishing = "for i = 1, 3e7 do end local value = string.rep('x', 1e6) \
        for i = 1, 30 do redis.call('set', 'k', value) end return redis.call('set', 'k', 'done')";
    for (body, timeout, length) in [(finishing, "60", 4), ("while true do end", "1", 1)] {
        let options = Options::new().directive("busy-reply-threshold", "10");
        let mut primary = primary(options.directive("shutdown-timeout", timeout))?;
        let (mut ours, replica) = (primary.connect()?, redis(Options::new())?);
        let mut theirs = follow(&replica, &primary)?;
        ours.command("SET k v")?;
        assert_eq!(ours.command("WAIT 1 20000")?, Reply::Integer(1));
        replica.signal(Signal::SIGSTOP)?;
        ours.command("SET lag 1")?;
        ours.send(&[
            "EVAL",
            &format!("redis.log(redis.LOG_WARNING, 'looping') {body}"),
            "1",
            "k",
        ])?;
        wait_until("the script runs", || Ok(primary.log().contains("looping")))?;
        primary.signal(Signal::SIGTERM)?;
        if body == finishing {
            assert_eq!(ours.receive()?, Reply::ok());
        }
        replica.signal(Signal::SIGCONT)?;
        wait_until("the primary exits", || Ok(!primary.is_running()?))?;
        assert_eq!(theirs.command("STRLEN k")?, Reply::Integer(length));
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn shutdown_waits_for_lagging_replicas() -> Result<()> {
    for command in ["SHUTDOWN NOSAVE", "a signal"] {
        let primary = primary(Options::new())?;
        let mut ours = primary.connect()?;
        let replica = redis(Options::new())?;
        let mut theirs = follow(&replica, &primary)?;
        ours.command("SET k v")?;
        assert_eq!(ours.command("WAIT 1 20000")?, Reply::Integer(1));
        replica.signal(Signal::SIGSTOP)?;
        for i in 0..200 {
            assert_eq!(
                ours.call(&["SET", &format!("k{i}"), &"x".repeat(50_000)])?,
                Reply::ok()
            );
        }
        if command == "a signal" {
            primary.signal(Signal::SIGTERM)?;
        } else {
            ours.send(&command.split(' ').collect::<Vec<_>>())?;
        }
        wait_until("it waits", || {
            Ok(primary
                .log()
                .contains("Waiting for replicas before shutting down."))
        })?;
        replica.signal(Signal::SIGCONT)?;
        wait_until("it is over", || {
            Ok(primary
                .log()
                .contains("1 of 1 replicas are in sync when shutting down."))
        })?;
        wait_until("the link is down", || {
            Ok(info(&mut theirs, "master_link_status")? == "down")
        })?;
        assert_eq!(theirs.command("DBSIZE")?, Reply::Integer(201));
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn no_write_is_lost_when_the_first_replica_turns_the_log_on() -> Result<()> {
    let primary = primary(Options::new().threads(2))?;
    let replica = redis(Options::new())?;
    let mut ours = primary.connect()?;
    let writes: Vec<Vec<String>> = (0..64).map(|n| vec!["INCR".into(), n.to_string()]).collect();
    ours.pipeline(&writes)?;
    assert_eq!(number(&mut ours, "master_repl_offset")?, 1, "the log is skipped");
    let mut theirs = std::thread::scope(|scope| {
        let following = scope.spawn(|| follow(&replica, &primary));
        while !following.is_finished() {
            ours.pipeline(&writes)?;
        }
        following.join().expect("the thread does not panic")
    })?;
    ours.pipeline(&writes)?;
    same(&mut ours, &mut theirs)
}
