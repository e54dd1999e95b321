//! Tests MIGRATE between Holdfast and Redis. Some tests modify a key while it is being transferred.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_tests::ask;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::relay::Relay;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

/// How long a test watches for something that must not happen.
const QUIET: Duration = Duration::from_millis(500);

fn text(client: &mut Client, line: &str) -> Result<String> {
    Ok(ask::text(client, line)?.replace("   ", " "))
}

/// Runs a fixed list of commands on the source server `from`, and returns the replies. The MIGRATE commands use the
/// server `to` as their target.
fn answers(from: &Server, to: &Server) -> Result<Vec<(String, String)>> {
    // Start a new password-protected target on each call. With a shared target, Redis could reuse a cached MIGRATE
    // connection that is already authenticated.
    let locked = Server::start(Role::Oracle, &Options::new().directive("requirepass", "sesame"))?;
    let (mut f, mut t) = (from.connect()?, to.connect()?);
    let (target, guarded) = (to.address().port(), locked.address().port());
    t.command("FLUSHALL")?;
    f.command("MSET a 1 b 2 c 3 d 4 e 5 f 6 g 7")?;
    f.command("PEXPIRE d 100000")?;
    let mut seen = Vec::new();
    for line in [
        "MIGRATE 127.0.0.1 PORT missing 0 1000",
        "MIGRATE 127.0.0.1 PORT missing x 1000",
        "MIGRATE 127.0.0.1 PORT missing 0 x",
        "MIGRATE 127.0.0.1 x missing 0 1000",
        "MIGRATE 127.0.0.1 PORT a 0",
        "MIGRATE 127.0.0.1 PORT a 0 1000 FOO",
        "MIGRATE 127.0.0.1 PORT a 0 1000 AUTH",
        "MIGRATE 127.0.0.1 PORT a 0 1000 AUTH2 x",
        "MIGRATE 127.0.0.1 PORT a 0 1000 KEYS b",
        "MIGRATE 127.0.0.1 PORT \"\" 0 1000 KEYS",
        "MIGRATE 127.0.0.1 PORT \"\" 0 1000",
        "MIGRATE 127.0.0.1 PORT \"\" 0 1000 KEYS none missing",
        "MIGRATE 127.0.0.1 PORT a 0 1000 COPY",
        "EXISTS a",
        "MIGRATE 127.0.0.1 PORT a 0 0",
        "MIGRATE 127.0.0.1 PORT a 0 1000 replace",
        "EXISTS a",
        "MIGRATE 127.0.0.1 PORT \"\" 2 1000 KEYS b missing d",
        "EXISTS b d",
        "MIGRATE 127.0.0.1 PORT c 9999 1000",
        "MIGRATE 127.0.0.1 GUARDED c 0 1000",
        "MIGRATE 127.0.0.1 GUARDED c 0 1000 AUTH wrong",
        "MIGRATE 127.0.0.1 GUARDED c 0 1000 AUTH2 nobody sesame",
        "EXISTS c",
        "MIGRATE 127.0.0.1 GUARDED c 0 1000 AUTH sesame REPLACE",
        "MIGRATE 127.0.0.1 GUARDED e 0 1000 AUTH2 default sesame REPLACE",
        "EXISTS c e",
        "MIGRATE 127.0.0.1 1 f 0 1000",
        "MIGRATE nosuch.invalid 6379 f 0 1000",
        "MULTI",
        "MIGRATE 127.0.0.1 PORT f 0 1000",
        "EXISTS f",
        "MIGRATE 127.0.0.1 PORT f 0 1000",
        "EXEC",
        "DBSIZE",
    ] {
        let asked = line
            .replace("PORT", &target.to_string())
            .replace("GUARDED", &guarded.to_string());
        seen.push((line.to_owned(), text(&mut f, &asked)?));
    }
    seen.push(("target".into(), text(&mut t, "MGET a f")?));
    t.command("SELECT 2")?;
    seen.push(("target".into(), text(&mut t, "MGET b d")?));
    let ttl = t.command("PTTL d")?.integer().context("a number")?;
    assert!((1..=100_000).contains(&ttl), "{ttl}");
    Ok(seen)
}

#[test]
#[ignore = "needs redis-server"]
fn keys_move_between_servers_of_both_kinds() -> Result<()> {
    let (subject, oracle) = (Server::subject()?, Server::oracle()?);
    let expected = answers(&oracle, &Server::oracle()?)?;
    assert_eq!(answers(&subject, &oracle)?, expected);
    subject.connect()?.command("FLUSHALL")?;
    oracle.connect()?.command("FLUSHALL")?;
    assert_eq!(answers(&oracle, &subject)?, expected);
    Ok(())
}

/// A fake MIGRATE target that the test controls.
struct FakeTarget {
    listener: TcpListener,
    stream: Option<BufReader<TcpStream>>,
}

impl FakeTarget {
    fn new() -> Result<Self> {
        Ok(Self {
            listener: TcpListener::bind("127.0.0.1:0")?,
            stream: None,
        })
    }

    fn port(&self) -> Result<u16> {
        Ok(self.listener.local_addr()?.port())
    }

    /// Returns the next command's arguments, with payloads truncated.
    fn command(&mut self) -> Result<Vec<String>> {
        if self.stream.is_none() {
            self.stream = Some(BufReader::new(self.listener.accept()?.0));
        }
        let stream = self.stream.as_mut().context("accepted")?;
        let mut number = |mark: char| -> Result<usize> {
            let mut line = String::new();
            stream.read_line(&mut line)?;
            Ok(line.trim().strip_prefix(mark).context("a header")?.parse()?)
        };
        let count = number('*')?;
        let mut words = Vec::new();
        for _ in 0..count {
            let mut line = String::new();
            stream.read_line(&mut line)?;
            let len: usize = line.trim().strip_prefix('$').context("a length")?.parse()?;
            let mut word = vec![0; len + 2];
            stream.read_exact(&mut word)?;
            words.push(word[..len].escape_ascii().to_string());
        }
        Ok(words)
    }

    fn answer(&mut self, line: &str) -> Result<()> {
        let stream = self.stream.as_mut().context("accepted")?;
        Ok(stream.get_mut().write_all(format!("{line}\r\n").as_bytes())?)
    }

    /// Checks the start of the next command, and answers it.
    fn expect(&mut self, start: &str, answer: &str) -> Result<()> {
        let command = self.command().with_context(|| format!("no {start}"))?.join(" ");
        assert!(command.starts_with(start), "{command} instead of {start}");
        self.answer(answer)
    }

    /// Returns `true` if no command arrives for [`QUIET`].
    fn is_silent(&mut self) -> Result<bool> {
        let stream = self.stream.as_mut().context("accepted")?;
        let timeout = stream.get_ref().read_timeout()?;
        stream.get_ref().set_read_timeout(Some(QUIET))?;
        let is_silent = stream.fill_buf().is_err();
        stream.get_ref().set_read_timeout(timeout)?;
        Ok(is_silent)
    }

    fn greet(&mut self) -> Result<()> {
        assert_eq!(self.command()?, ["SELECT", "0"]);
        self.answer("+OK")
    }
}

#[test]
fn key_modified_in_transit_is_resent() -> Result<()> {
    let server = Server::subject()?;
    let (mut mover, mut other) = (server.connect()?, server.connect()?);
    let mut fake_target = FakeTarget::new()?;
    other.command("MSET kept 1 changed 1 deleted 1 unrelated 1")?;
    other.command("XADD stream 1-1 f v")?;
    other.command("XGROUP CREATE stream g 0")?;
    other.command("XREADGROUP GROUP g c STREAMS stream >")?;
    let port = fake_target.port()?.to_string();
    mover.send(&[
        "MIGRATE",
        "127.0.0.1",
        &port,
        "",
        "0",
        "60000",
        "KEYS",
        "kept",
        "changed",
        "deleted",
        "stream",
    ])?;
    fake_target.greet()?;
    for key in ["kept", "changed", "deleted", "stream"] {
        let words = fake_target.command()?;
        assert_eq!(
            (&words[..3], words.len()),
            (&["RESTORE".into(), key.into(), "0".into()][..], 4)
        );
    }
    // Other clients are served while the keys are in flight.
    assert_eq!(other.command("INCR changed")?.integer(), Some(2));
    assert_eq!(other.command("DEL deleted")?.integer(), Some(1));
    assert_eq!(other.command("SET unrelated 2")?, Reply::ok());
    // MIGRATE must notice this change too, although XACK does not trigger WATCH.
    assert_eq!(other.command("XACK stream g 1-1")?.integer(), Some(1));
    // A second MIGRATE of the same key is rejected, because it would remove the key while the first MIGRATE is still
    // using it.
    let refused = text(&mut other, &format!("MIGRATE 127.0.0.1 {port} kept 0 1000"))?;
    assert!(refused.contains("another MIGRATE"), "{refused}");
    (0..4).try_for_each(|_| fake_target.answer("+OK"))?;
    let words = fake_target.command()?;
    assert_eq!((&words[1][..], &words[4][..]), ("changed", "REPLACE"));
    assert!(
        words[3].starts_with("\\x00\\xc0\\x02"),
        "the new value: {}",
        words[3]
    );
    assert_eq!(fake_target.command()?, ["DEL", "deleted"]);
    let words = fake_target.command()?;
    assert_eq!((&words[1][..], &words[4][..]), ("stream", "REPLACE"));
    assert_eq!(other.command("SET deleted again")?, Reply::ok());
    ["+OK", ":1", "+OK"]
        .iter()
        .try_for_each(|line| fake_target.answer(line))?;
    let words = fake_target.command()?;
    assert_eq!((&words[1][..], &words[4][..]), ("deleted", "REPLACE"));
    fake_target.answer("+OK")?;
    assert_eq!(mover.receive()?, Reply::ok());
    assert_eq!(text(&mut other, "EXISTS kept changed deleted stream")?, ":0");
    assert_eq!(text(&mut other, "GET unrelated")?, "\"2\"");
    Ok(())
}

#[test]
fn target_failure_loses_no_keys() -> Result<()> {
    let server = Server::subject()?;
    let mut client = server.connect()?;
    client.command("MSET a 1 b 2 c 3")?;
    let mut fake_target = FakeTarget::new()?;
    let port = fake_target.port()?.to_string();
    client.send(&[
        "MIGRATE",
        "127.0.0.1",
        &port,
        "",
        "0",
        "60000",
        "KEYS",
        "a",
        "b",
        "c",
    ])?;
    fake_target.greet()?;
    (0..3).try_for_each(|_| fake_target.command().map(drop))?;
    fake_target.answer("+OK")?;
    fake_target.answer("-BUSYKEY Target key name already exists.")?;
    fake_target.stream = None; // close the connection instead of sending the third reply
    let reply = client.receive()?;
    assert_eq!(
        reply,
        Reply::Error(
            "ERR Target instance replied with error: BUSYKEY Target key name already exists.".into()
        )
    );
    assert_eq!(text(&mut client, "MGET a b c")?, "*3 (nil) \"2\" \"3\"");
    // A target that never replies.
    let silent = FakeTarget::new()?;
    let port = silent.port()?.to_string();
    let reply = client.command(&format!("MIGRATE 127.0.0.1 {port} b 0 50"))?;
    assert_eq!(
        reply,
        Reply::Error("IOERR error or timeout reading from target instance".into())
    );
    assert_eq!(text(&mut client, "MGET a b c")?, "*3 (nil) \"2\" \"3\"");
    Ok(())
}

#[test]
fn key_deleted_in_transit_stays_deleted_if_another_key_is_refused() -> Result<()> {
    let server = Server::subject()?;
    let (mut mover, mut other) = (server.connect()?, server.connect()?);
    other.command("MSET a 1 b 2")?;
    let mut fake_target = FakeTarget::new()?;
    let port = fake_target.port()?.to_string();
    mover.send(&["MIGRATE", "127.0.0.1", &port, "", "0", "60000", "KEYS", "a", "b"])?;
    fake_target.greet()?;
    (0..2).try_for_each(|_| fake_target.command().map(drop))?;
    assert_eq!(other.command("DEL a")?.integer(), Some(1));
    fake_target.answer("+OK")?;
    fake_target.answer("-BUSYKEY Target key name already exists.")?;
    assert_eq!(fake_target.command()?, ["DEL", "a"]);
    fake_target.answer(":1")?;
    assert!(mover.receive()?.is_error());
    assert_eq!(text(&mut other, "MGET a b")?, "*2 (nil) \"2\"");
    Ok(())
}

#[test]
fn constantly_modified_key_stays_only_on_the_source() -> Result<()> {
    let server = Server::subject()?;
    let (mut mover, mut other) = (server.connect()?, server.connect()?);
    other.command("SET k 0")?;
    let mut fake_target = FakeTarget::new()?;
    let port = fake_target.port()?.to_string();
    mover.send(&["MIGRATE", "127.0.0.1", &port, "k", "0", "60000"])?;
    fake_target.greet()?;
    let mut sent = 0;
    while fake_target.command()?[0] == "RESTORE" {
        sent += 1;
        assert_eq!(other.command("INCR k")?.integer(), Some(sent));
        fake_target.answer("+OK")?;
    }
    // The last command that the target received was DEL, so the target keeps no stale value.
    fake_target.answer(":1")?;
    let reply = mover.receive()?.lines().join(" ");
    assert!(reply.contains("keep changing"), "{reply}");
    assert_eq!(text(&mut other, "GET k")?, format!("\"{sent}\""));
    Ok(())
}

#[test]
fn source_demoted_during_migrate_deletes_nothing() -> Result<()> {
    let server = Server::subject()?;
    let (mut mover, mut other) = (server.connect()?, server.connect()?);
    other.command("SET k 1")?;
    let mut fake_target = FakeTarget::new()?;
    let port = fake_target.port()?.to_string();
    mover.send(&["MIGRATE", "127.0.0.1", &port, "k", "0", "60000"])?;
    fake_target.greet()?;
    fake_target.command()?;
    assert_eq!(other.command("REPLICAOF 127.0.0.1 1")?, Reply::ok());
    fake_target.answer("+OK")?;
    let reply = mover.receive()?.lines().join(" ");
    assert!(reply.contains("READONLY"), "{reply}");
    assert_eq!(text(&mut other, "GET k")?, "\"1\"");
    Ok(())
}

/// Starts two nodes. The first one has the key `lock`, whose slot is migrating. Returns that slot too.
fn cluster_with_migrating_key() -> Result<(Cluster, String)> {
    let nodes = Cluster::without_slots(2, &[("cluster-slot-migration-write-pause-timeout", "600000")])?;
    nodes[0].text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    wait_until("the cluster serves", || {
        Ok(nodes[0]
            .text(&["SET", "lock", "mine"])
            .is_ok_and(|response| response == "OK"))
    })?;
    let slot = nodes[0].call(&["CLUSTER", "KEYSLOT", "lock"])?;
    let slot = slot.integer().context("a slot")?.to_string();
    let target = nodes[1].text(&["CLUSTER", "MYID"])?;
    nodes[0].text(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &target])?;
    Ok((nodes, slot))
}

/// Sends MIGRATE for `lock`, and changes that key during two transfers. The target has not answered the third one.
fn migrate_hot_key(mover: &mut Client, writer: &mut Client) -> Result<FakeTarget> {
    let mut fake_target = FakeTarget::new()?;
    let port = fake_target.port()?.to_string();
    mover.send(&["MIGRATE", "127.0.0.1", &port, "lock", "0", "600000"])?;
    fake_target.greet()?;
    for value in ["first", "second"] {
        fake_target.command()?;
        assert_eq!(writer.call(&["SET", "lock", value])?, Reply::ok());
        fake_target.answer("+OK")?;
    }
    assert!(fake_target.command()?[3].contains("second"));
    Ok(fake_target)
}

/// Sends a command that would change `lock` after [`migrate_hot_key`], and checks that it waits.
fn send_paused_write(writer: &mut Client, other: &mut Client, words: &[&str]) -> Result<()> {
    writer.send(words)?;
    wait_until("the write has arrived", || {
        Ok(text(other, "CLIENT LIST")?.contains(&format!("cmd={}", words[0])))
    })?;
    assert_eq!(text(other, "GET lock")?, "\"second\"");
    Ok(())
}

#[test]
fn writers_of_a_hot_key_wait_until_it_has_moved() -> Result<()> {
    let (nodes, slot) = cluster_with_migrating_key()?;
    let (mut mover, mut writer, mut other) = (nodes[0].connect()?, nodes[0].connect()?, nodes[0].connect()?);
    let mut fake_target = migrate_hot_key(&mut mover, &mut writer)?;
    send_paused_write(&mut writer, &mut other, &["append", "lock", "!"])?;
    assert_eq!(other.command("SET unrelated 1")?, Reply::ok());
    fake_target.answer("+OK")?;
    assert_eq!(mover.receive()?, Reply::ok());
    let reply = writer.receive()?.lines().join(" ");
    assert!(reply.contains(&format!("ASK {slot} ")), "{reply}");
    Ok(())
}

#[test]
fn writers_of_a_hot_key_resume_if_the_target_hangs() -> Result<()> {
    let (nodes, _) = cluster_with_migrating_key()?;
    let (mut mover, mut writer) = (nodes[0].connect()?, nodes[0].connect()?);
    writer.command("CONFIG SET cluster-slot-migration-write-pause-timeout 50")?;
    let mut fake_target = migrate_hot_key(&mut mover, &mut writer)?;
    assert_eq!(writer.command("SET lock third")?, Reply::ok());
    fake_target.answer("+OK")?;
    assert!(fake_target.command()?[3].contains("third"));
    fake_target.answer("+OK")?;
    assert_eq!(mover.receive()?, Reply::ok());
    Ok(())
}

#[test]
fn a_transaction_whose_script_does_not_declare_a_hot_key_waits_as_a_whole() -> Result<()> {
    let (nodes, _) = cluster_with_migrating_key()?;
    let (mut mover, mut writer, mut other) = (nodes[0].connect()?, nodes[0].connect()?, nodes[0].connect()?);
    let fake_target = migrate_hot_key(&mut mover, &mut writer)?;
    writer.command("MULTI")?;
    let script = "redis.call('set', 'unrelated', 1) return redis.call('append', 'lock', '!')";
    writer.call(&["EVAL", script, "0"])?;
    send_paused_write(&mut writer, &mut other, &["exec"])?;
    assert_eq!(text(&mut other, "GET unrelated")?, "(nil)");
    drop(fake_target);
    assert!(mover.receive()?.is_error());
    writer.receive()?;
    assert_eq!(text(&mut other, "GET lock")?, "\"second!\"");
    Ok(())
}

#[test]
fn migrating_key_is_served_by_the_source_until_transferred() -> Result<()> {
    let (nodes, slot) = cluster_with_migrating_key()?;
    let (mut mover, mut other) = (nodes[0].connect()?, nodes[0].connect()?);
    let mut fake_target = FakeTarget::new()?;
    let port = fake_target.port()?.to_string();
    mover.send(&["MIGRATE", "127.0.0.1", &port, "lock", "0", "60000"])?;
    fake_target.greet()?;
    assert_eq!(fake_target.command()?[..2], ["RESTORE-ASKING", "lock"]);
    // This transaction must get TRYAGAIN, not ASK. With ASK, it would write `lock` on the target, and the running
    // MIGRATE would then overwrite that write.
    other.command("MULTI")?;
    for line in ["GET {lock}gone", "SET lock lost"] {
        assert_eq!(other.command(line)?.text(), Some("QUEUED"));
    }
    assert!(text(&mut other, "EXEC")?.contains("TRYAGAIN"));
    assert_eq!(other.command("DEL lock")?.integer(), Some(1));
    assert_eq!(text(&mut other, "GET lock")?, "(nil)");
    assert_eq!(other.command("SET lock yours NX")?, Reply::ok());
    fake_target.answer("+OK")?;
    assert_eq!(fake_target.command()?[..2], ["RESTORE-ASKING", "lock"]);
    assert_eq!(other.command("DEL lock")?.integer(), Some(1));
    fake_target.answer("+OK")?;
    assert_eq!(fake_target.command()?, ["ASKING"]);
    assert_eq!(fake_target.command()?, ["DEL", "lock"]);
    assert_eq!(text(&mut other, "GET lock")?, "(nil)");
    fake_target.answer("+OK")?;
    fake_target.answer(":1")?;
    assert_eq!(mover.receive()?, Reply::ok());
    let elsewhere = text(&mut other, "GET lock")?;
    assert!(elsewhere.contains(&format!("ASK {slot} ")), "{elsewhere}");
    Ok(())
}

#[test]
fn a_connection_stays_open_for_the_next_call() -> Result<()> {
    let (from, to) = (Server::subject()?, Server::subject()?);
    let (mut f, mut t) = (from.connect()?, to.connect()?);
    let line = format!("MIGRATE 127.0.0.1 {} key 0 1000 REPLACE", to.address().port());
    let mut migrate = |value: &str| -> Result<()> {
        f.call(&["SET", "key", value])?;
        assert_eq!(f.command(&line)?, Reply::ok());
        Ok(())
    };
    let before = ask::number(&mut t, "stats", "total_connections_received")?;
    migrate("1")?;
    migrate("2")?;
    assert_eq!(
        ask::number(&mut t, "stats", "total_connections_received")?,
        before + 1
    );
    // A connection that the target has closed is not reused.
    t.command("CLIENT KILL TYPE normal")?;
    wait_until("it is closed", || {
        Ok(ask::number(&mut t, "clients", "connected_clients")? == 1)
    })?;
    migrate("3")?;
    assert_eq!(text(&mut t, "GET key")?, "\"3\"");
    let mut f = from.connect()?;
    assert_eq!(ask::number(&mut f, "stats", "migrate_cached_sockets")?, 1);
    wait_until("nobody uses it any more", || {
        Ok(ask::number(&mut f, "stats", "migrate_cached_sockets")? == 0)
    })
}

#[test]
fn closed_cached_connection_is_reopened() -> Result<()> {
    let server = Server::subject()?;
    let (mut mover, mut other) = (server.connect()?, server.connect()?);
    let mut fake_target = FakeTarget::new()?;
    let port = fake_target.port()?.to_string();
    other.command("MSET a 1 b 2")?;
    mover.send(&["MIGRATE", "127.0.0.1", &port, "a", "0", "60000"])?;
    fake_target.greet()?;
    assert_eq!(fake_target.command()?[1], "a");
    fake_target.answer("+OK")?;
    assert_eq!(mover.receive()?, Reply::ok());
    mover.send(&["MIGRATE", "127.0.0.1", &port, "b", "0", "60000"])?;
    assert_eq!(fake_target.command()?[1], "b");
    fake_target.stream = None;
    fake_target.greet()?;
    assert_eq!(fake_target.command()?[1], "b");
    fake_target.answer("+OK")?;
    assert_eq!(mover.receive()?, Reply::ok());
    assert_eq!(other.command("EXISTS a b")?.integer(), Some(0));
    Ok(())
}

#[test]
fn migrate_to_self_keeps_the_keys() -> Result<()> {
    let server = Server::subject()?;
    let mut client = server.connect()?;
    client.command("SET k 1")?;
    let to = format!("MIGRATE 127.0.0.1 {} k", server.address().port());
    let reply = client.command(&format!("{to} 0 5000 REPLACE"))?;
    assert!(reply.is_error(), "{reply:?}");
    assert_eq!(text(&mut client, "GET k")?, "\"1\"");
    // MIGRATE to the same server succeeds if it targets another database.
    assert_eq!(client.command(&format!("{to} 1 5000"))?, Reply::ok());
    assert_eq!(text(&mut client, "EXISTS k")?, ":0");
    Ok(())
}

#[test]
fn migrate_to_self_through_a_proxy_keeps_the_keys() -> Result<()> {
    let (server, proxy) = (Server::subject()?, Relay::start()?);
    proxy.set_target(server.address());
    let mut client = server.connect()?;
    client.command("SET k 1")?;
    let port = proxy.address().port();
    let reply = text(
        &mut client,
        &format!("MIGRATE 127.0.0.1 {port} k 0 60000 REPLACE"),
    )?;
    assert_eq!(text(&mut client, "GET k")?, "\"1\"");
    assert!(reply.contains("moving this key away"), "{reply}");
    Ok(())
}

/// Sends MIGRATE with `arguments` after the timeout, and accepts its connection.
fn begin_migrate(mover: &mut Client, arguments: &str) -> Result<FakeTarget> {
    let mut fake_target = FakeTarget::new()?;
    let port = fake_target.port()?.to_string();
    let mut words = vec!["MIGRATE", "127.0.0.1", &port, "", "0", "600000"];
    words.extend(arguments.split(' '));
    mover.send(&words)?;
    assert_eq!(fake_target.command()?, ["SELECT", "0"]);
    let stream = fake_target.stream.as_ref().context("accepted")?;
    stream.get_ref().set_read_timeout(Some(Duration::from_secs(20)))?;
    Ok(fake_target)
}

#[test]
fn protected_key_that_the_target_evicts_stays() -> Result<()> {
    let server = Server::subject()?;
    let mut client = server.connect()?;
    client.command("SET k 1")?;
    client.command("BLESS SET k NO-EVICT")?;
    let mut fake_target = begin_migrate(&mut client, "KEYS k")?;
    fake_target.answer("+OK")?;
    fake_target.expect("RESTORE k", "+OK")?;
    fake_target.expect("BLESS SET k", "-ERR no such key")?;
    drop(fake_target);
    let reply = client.receive()?.lines().join(" ");
    assert_eq!(text(&mut client, "GET k")?, "\"1\"");
    assert!(reply.contains("evicted"), "{reply}");
    Ok(())
}

#[test]
fn key_is_protected_before_the_next_one_is_sent() -> Result<()> {
    let server = Server::subject()?;
    let mut client = server.connect()?;
    client.command("MSET a 1 b 2")?;
    client.command("BLESS SET a NO-EVICT")?;
    let mut fake_target = begin_migrate(&mut client, "KEYS a b")?;
    fake_target.answer("+OK")?;
    fake_target.expect("RESTORE a", "+OK")?;
    fake_target.expect("BLESS SET a", ":1")?;
    fake_target.expect("RESTORE b", "+OK")?;
    assert_eq!(client.receive()?, Reply::ok());
    Ok(())
}

#[test]
fn earlier_copy_is_deleted_if_a_changed_key_is_refused() -> Result<()> {
    let (nodes, _) = cluster_with_migrating_key()?;
    let (mut mover, mut other) = (nodes[0].connect()?, nodes[0].connect()?);
    let mut fake_target = begin_migrate(&mut mover, "KEYS lock")?;
    other.command("SET lock new")?;
    fake_target.answer("+OK")?;
    fake_target.expect("RESTORE-ASKING lock", "+OK")?;
    fake_target.expect("RESTORE-ASKING lock", "-OOM no room")?;
    fake_target.expect("ASKING", "+OK")?;
    // No client is redirected to the copy while it exists.
    assert_eq!(text(&mut other, "DEL lock")?, ":1");
    assert_eq!(text(&mut other, "GET lock")?, "(nil)");
    fake_target.expect("DEL lock", ":1")?;
    assert!(mover.receive()?.lines().join(" ").contains("OOM"));
    assert!(text(&mut other, "GET lock")?.contains("ASK"));
    Ok(())
}

#[test]
fn copy_is_deleted_if_its_protection_is_refused() -> Result<()> {
    let server = Server::subject()?;
    let mut client = server.connect()?;
    client.command("SET k 1")?;
    client.command("BLESS SET k NO-EVICT")?;
    for is_in_transaction in [false, true] {
        let mut fake_target = FakeTarget::new()?;
        let line = format!("MIGRATE 127.0.0.1 {} k 0 60000\r\n", fake_target.port()?);
        if is_in_transaction {
            client.command("MULTI")?;
            client.command(line.trim())?;
            client.send(&["EXEC"])?;
        } else {
            client.send_raw(line.as_bytes())?;
        }
        fake_target.greet()?;
        fake_target.expect("RESTORE k", "+OK")?;
        fake_target.expect("BLESS SET k", "-NOPERM not allowed")?;
        fake_target.expect("DEL k", ":1")?;
        assert!(client.receive()?.lines().join(" ").contains("NOPERM"));
        assert_eq!(text(&mut client, "GET k")?, "\"1\"");
    }
    Ok(())
}

#[test]
fn source_demoted_while_it_connects_sends_nothing() -> Result<()> {
    let server = Server::subject()?;
    let (mut mover, mut other) = (server.connect()?, server.connect()?);
    other.command("SET k 1")?;
    let mut fake_target = begin_migrate(&mut mover, "KEYS k")?;
    assert_eq!(other.command("REPLICAOF 127.0.0.1 1")?, Reply::ok());
    fake_target.answer("+OK")?;
    assert_eq!(fake_target.command().ok(), None);
    assert!(mover.receive()?.lines().join(" ").contains("READONLY"));
    Ok(())
}

#[test]
fn source_without_a_lease_sends_nothing_until_it_has_one() -> Result<()> {
    let mut nodes = Cluster::one_owner(3, &[])?;
    let (mut mover, mut other) = (nodes[0].connect()?, nodes[0].connect()?);
    assert_eq!(other.command("SET k 1")?, Reply::ok());
    let mut fake_target = begin_migrate(&mut mover, "KEYS k")?;
    (1..3).try_for_each(|node| nodes.stop(node))?;
    wait_until("the lease has expired", || {
        Ok(nodes.cluster_info(0, "cluster_state")? == "fail")
    })?;
    fake_target.answer("+OK")?;
    assert!(fake_target.is_silent()?);
    (1..3).try_for_each(|node| nodes.resume(node))?;
    fake_target.expect("RESTORE-ASKING k", "+OK")?;
    assert_eq!(mover.receive()?, Reply::ok());
    Ok(())
}

#[test]
fn sent_key_is_not_deleted_during_a_pause() -> Result<()> {
    let server = Server::subject()?;
    let (mut mover, mut other) = (server.connect()?, server.connect()?);
    other.command("SET k 1")?;
    let mut fake_target = begin_migrate(&mut mover, "KEYS k")?;
    assert_eq!(other.command("CLIENT PAUSE 600000 WRITE")?, Reply::ok());
    fake_target.answer("+OK")?;
    fake_target.expect("RESTORE k", "+OK")?;
    assert_eq!(mover.receive_within(QUIET)?, None);
    assert_eq!(text(&mut other, "GET k")?, "\"1\"");
    other.command("CLIENT UNPAUSE")?;
    assert_eq!(mover.receive()?, Reply::ok());
    assert_eq!(text(&mut other, "EXISTS k")?, ":0");
    Ok(())
}

#[test]
fn planned_failover_waits_for_a_running_migrate() -> Result<()> {
    let nodes = Cluster::start(Setup::one_shard(
        1,
        &[("cluster-manual-failover-timeout", "600000")],
    ))?;
    let (mut mover, mut other) = (nodes[0].connect()?, nodes[0].connect()?);
    assert_eq!(other.command("MSET {a}deleted 1 {a}moved 1")?, Reply::ok());
    wait_until("the replica has the keys", || {
        Ok(nodes[1].call(&["DBSIZE"])? == Reply::Integer(2))
    })?;
    let mut fake_target = begin_migrate(&mut mover, "KEYS {a}deleted {a}moved")?;
    fake_target.answer("+OK")?;
    fake_target.expect("RESTORE-ASKING {a}deleted", "+OK")?;
    assert_eq!(fake_target.command()?[1], "{a}moved");
    assert_eq!(text(&mut other, "DEL {a}deleted")?, ":1");
    let mut operator = nodes[1].connect()?;
    operator.send(&["CLUSTER", "FAILOVER"])?;
    wait_until("the failover has begun", || {
        Ok(ask::info(&mut other, "clients", "paused_actions")? == "write" || nodes.primary_of(0)? == Some(1))
    })?;
    assert!(fake_target.is_silent()?);
    fake_target.answer("+OK")?;
    fake_target.expect("ASKING", "+OK")?;
    fake_target.expect("DEL {a}deleted", ":1")?;
    assert_eq!(mover.receive()?, Reply::ok());
    wait_until("the replica has taken over", || {
        Ok(nodes.primary_of(0)? == Some(1))
    })?;
    assert_eq!(nodes[1].call(&["DBSIZE"])?, Reply::Integer(0));
    Ok(())
}

/// Starts a primary and its replica. Returns them with the client and the target of a MIGRATE that has sent the key `k`.
fn shard_with_key_in_transit(directives: &[(&str, &str)]) -> Result<(Cluster, Client, FakeTarget)> {
    let nodes = Cluster::start(Setup::one_shard(1, directives))?;
    let mut mover = nodes[0].connect()?;
    assert_eq!(mover.command("SET k 1")?, Reply::ok());
    wait_until("the replica has the key and is in sync", || {
        Ok(nodes[1].call(&["DBSIZE"])? == Reply::Integer(1)
            && nodes.cluster_info(0, "cluster_in_sync_replicas")? == "1")
    })?;
    let mut fake_target = begin_migrate(&mut mover, "KEYS k")?;
    fake_target.answer("+OK")?;
    assert_eq!(fake_target.command()?[1], "k");
    Ok((nodes, mover, fake_target))
}

#[test]
fn planned_failover_times_out_instead_of_interrupting_migrate() -> Result<()> {
    let (nodes, mut mover, mut fake_target) =
        shard_with_key_in_transit(&[("cluster-manual-failover-timeout", "500")])?;
    let reply = text(&mut nodes[1].connect()?, "CLUSTER FAILOVER")?;
    assert!(reply.contains("timed out"), "{reply}");
    assert_eq!(text(&mut nodes[0].connect()?, "DEL k")?, ":1");
    fake_target.answer("+OK")?;
    fake_target.expect("ASKING", "+OK")?;
    fake_target.expect("DEL k", ":1")?;
    assert_eq!(mover.receive()?, Reply::ok());
    Ok(())
}

#[test]
fn shutdown_waits_for_a_running_migrate() -> Result<()> {
    let (nodes, _mover, mut fake_target) = shard_with_key_in_transit(&[
        ("cluster-manual-failover-timeout", "600000"),
        ("shutdown-timeout", "600"),
    ])?;
    let mut operator = nodes[0].connect()?;
    operator.send(&["SHUTDOWN"])?;
    let has_taken_over = || Ok(nodes[1].text(&["INFO", "replication"])?.contains("role:master"));
    wait_until("the shutdown outlasts its usual time", || {
        Ok(nodes[0].log().contains("for a running MIGRATE") || has_taken_over()?)
    })?;
    assert!(!has_taken_over()?);
    fake_target.answer("+OK")?;
    wait_until("the replica has taken over", has_taken_over)?;
    assert_eq!(nodes[1].call(&["DBSIZE"])?, Reply::Integer(0));
    Ok(())
}

#[test]
fn shutdown_hands_over_although_migrate_is_stuck() -> Result<()> {
    let (nodes, _mover, _fake_target) = shard_with_key_in_transit(&[("shutdown-timeout", "1")])?;
    let mut operator = nodes[0].connect()?;
    operator.send(&["SHUTDOWN"])?;
    assert!(operator.receive().is_err());
    let log = nodes[0].log();
    assert!(log.contains("has caught up and is taking over"), "{log}");
    Ok(())
}
