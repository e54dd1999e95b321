//! Tests of a replica with a misbehaving primary. In every case, the replica keeps its old data until the new data is
//! complete, logs the problem and retries.

use std::net::{Ipv4Addr, TcpListener, TcpStream};

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::info;
use holdfast_tests::replication::{Asked, FakePrimary, Link, cut_link, follow, small_rdb, wait_for_link};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server, copy_folder};
use holdfast_tests::wait::wait_until;
use nix::sys::socket::{Backlog, listen};

const ID: &str = "0123456789abcdef0123456789abcdef01234567";
const OTHER: &str = "89abcdef0123456789abcdef0123456789abcdef";
const MARK: &str = "mmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmm";

/// Starts a server with one key and a short replication timeout.
fn replica() -> Result<Server> {
    let server = Server::start(Role::Subject, &Options::new().directive("repl-timeout", "2"))?;
    server.connect()?.command("SET old data")?;
    Ok(server)
}

fn has_old(server: &Server) -> Result<bool> {
    Ok(server.connect()?.command("GET old")? == Reply::Bulk(b"data".to_vec()))
}

fn keys(server: &Server) -> Result<i64> {
    match server.connect()?.command("DBSIZE")? {
        Reply::Integer(n) => Ok(n),
        other => anyhow::bail!("{other:?}"),
    }
}

/// Checks that a full sync succeeds after the primary has misbehaved `times` times.
fn recovers(bad: impl Fn(usize, &mut Link) + Send + 'static, times: usize) -> Result<(Server, Vec<Asked>)> {
    let primary = FakePrimary::start(move |n, link, note| {
        if n < times {
            return bad(n, link);
        }
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked);
        link.full_sync(ID, 100, &small_rdb(3));
        link.send(b"*3\r\n$3\r\nSET\r\n$5\r\nafter\r\n$1\r\nx\r\n");
        link.wait_for_close();
    })?;
    let server = replica()?;
    follow(&server, primary.address())?;
    wait_until("the stream has been applied", || {
        let both = server.connect()?.command("EXISTS old k0")?;
        ensure!(both == Reply::Integer(1), "neither old nor new, or both");
        let there = server.connect()?.command("GET after")? == Reply::Bulk(b"x".to_vec());
        Ok(there)
    })
    .with_context(|| server.log())?;
    assert_eq!(keys(&server)?, 4);
    assert!(!has_old(&server)?);
    let mut client = server.connect()?;
    assert_eq!(info(&mut client, "replication", "master_replid")?, ID);
    assert_eq!(info(&mut client, "replication", "master_repl_offset")?, "131");
    let asked = primary.asked();
    Ok((server, asked))
}

#[test]
fn non_primary_peer_is_retried() -> Result<()> {
    let answers: [&[u8]; 6] = [
        b"HTTP/1.1 400 Bad Request\r\n\r\n",
        b"-ERR no\r\n",
        b"\xff\xfe\x00garbage\r\n",
        b"",
        &[b'x'; 70_000],
        b"+PONG\r\n+OK\r\n+OK\r\n$12\r\nno answer to\r\n",
    ];
    let count = answers.len();
    let answers: Vec<Vec<u8>> = answers.iter().map(|a| a.to_vec()).collect();
    let (server, _) = recovers(
        move |n, link| {
            link.send(&answers[n]);
            // Vary when the fake primary closes the connection: either immediately, or after the replica's next
            // command.
            if n % 2 == 0 {
                link.command();
            }
        },
        count,
    )?;
    assert!(
        server.log().contains("Bad protocol from MASTER") || server.log().contains("Error reply to PING")
    );
    Ok(())
}

#[test]
fn refusals_of_psync_are_waited_out() -> Result<()> {
    let answers = [
        "-LOADING Redis is loading the dataset in memory\r\n",
        "-NOMASTERLINK Can't SYNC while not connected with my master\r\n",
        "-BUSY Redis is busy running a script\r\n",
        "-ERR unknown command 'PSYNC'\r\n",
        "+CONTINUE\r\n+CONTINUE\r\n",
        "+FULLRESYNC\r\n",
        "+FULLRESYNC xyz 1\r\n",
        "+FULLRESYNC 0123456789abcdef0123456789abcdef01234567 -7\r\n",
        "+FULLRESYNC 0123456789abcdef0123456789abcdef01234567 9223372036854775807\r\n",
    ];
    let (server, _) = recovers(
        move |n, link| {
            if link.perform_handshake().is_some() {
                link.send(answers[n].as_bytes());
            }
        },
        answers.len(),
    )?;
    let log = server.log();
    assert!(
        log.contains("MASTER is currently unable to PSYNC but should be in the future"),
        "{log}"
    );
    Ok(())
}

#[test]
fn another_primary_is_followed_while_the_first_does_not_answer() -> Result<()> {
    // Simulate a primary that never accepts the connection. The accept queue has room for one connection, and the
    // kernel leaves further attempts pending.
    let full = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    listen(&full, Backlog::new(0)?)?;
    let _in_the_queue = TcpStream::connect(full.local_addr()?)?;
    let server = Server::start(Role::Subject, &Options::new())?;
    follow(&server, full.local_addr()?)?;
    wait_until("it connects", || {
        let role = server.connect()?.command("ROLE")?;
        Ok(role
            .elements()
            .is_some_and(|words| words[3].text() == Some("connecting")))
    })?;
    let primary = FakePrimary::start(|_, link, _| {
        link.perform_handshake();
        link.full_sync(ID, 100, &small_rdb(3));
        link.wait_for_close();
    })?;
    follow(&server, primary.address())?;
    wait_for_link(&server)?;
    // The replica must cancel its first connection attempt without waiting for the timeout. A timeout would have left a
    // socket error in the log.
    let log = server.log();
    assert!(!log.contains("Error condition on socket for SYNC"), "{log}");
    Ok(())
}

#[test]
fn silent_primary_times_out() -> Result<()> {
    let (server, _) = recovers(
        |n, link| match n {
            0 => link.wait_for_close(),
            1 => {
                link.perform_handshake();
                link.wait_for_close();
            }
            _ => {
                link.perform_handshake();
                link.send(format!("+FULLRESYNC {ID} 100\r\n$1000\r\nREDIS0009").as_bytes());
                link.wait_for_close();
            }
        },
        3,
    )?;
    for line in [
        "Timeout connecting to the MASTER...",
        "Timeout receiving bulk data from MASTER...",
    ] {
        assert!(server.log().contains(line), "{}", server.log());
    }
    Ok(())
}

#[test]
fn invalid_snapshot_keeps_the_old_data() -> Result<()> {
    let rdb = small_rdb(3);
    let mut wrong_sum = rdb.clone();
    *wrong_sum.last_mut().expect("it has a checksum") = 1;
    let mut twice = rdb[..rdb.len() - 9].to_vec();
    twice.extend_from_slice(b"\x00\x02k0\x05again\xff\0\0\0\0\0\0\0\0");
    let framed = |rdb: &[u8]| [format!("${}\r\n", rdb.len()).as_bytes(), rdb].concat();
    let payloads: Vec<Vec<u8>> = vec![
        framed(&wrong_sum),
        framed(&rdb[..rdb.len() - 12]),
        framed(b"this is no RDB at all, is it?"),
        framed(&twice),
        b"$-5\r\n".to_vec(),
        b"$99999999999999999999999\r\n".to_vec(),
        b"$EOF:short\r\n".to_vec(),
        b"-ERR out of memory\r\n".to_vec(),
        b"REDIS0009\r\n".to_vec(),
        [format!("$EOF:{MARK}\r\n").as_bytes(), &rdb, &[b'n'; 40]].concat(),
        [format!("$EOF:{MARK}\r\n").as_bytes(), &rdb, &[b'm'; 20]].concat(),
    ];
    let count = payloads.len();
    let (server, _) = recovers(
        move |n, link| {
            if link.perform_handshake().is_some() {
                link.send(format!("+FULLRESYNC {OTHER} 7000\r\n").as_bytes());
                link.send(&payloads[n]);
            }
        },
        count,
    )?;
    let log = server.log();
    assert!(
        log.contains("Failed trying to load the MASTER synchronization DB"),
        "{log}"
    );
    Ok(())
}

#[test]
fn ten_full_synchronizations_that_break_change_nothing() -> Result<()> {
    let primary = FakePrimary::start(|n, link, note| {
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked);
        let rdb = small_rdb(20);
        if n < 10 {
            link.send(format!("+FULLRESYNC {ID} 100\r\n\n\n$EOF:{MARK}\r\n").as_bytes());
            link.send(&rdb[..rdb.len() * n / 10]);
            return;
        }
        link.send(format!("+FULLRESYNC {ID} 100\r\n$EOF:{MARK}\r\n").as_bytes());
        link.send(&rdb);
        link.send(MARK.as_bytes());
        link.send(b"*1\r\n$4\r\nPING\r\n");
        link.wait_for_close();
    })?;
    let server = replica()?;
    follow(&server, primary.address())?;
    for n in 1..=10 {
        primary.wait_for_psyncs(n)?;
        assert!(has_old(&server)? && keys(&server)? == 1 || n == 10);
    }
    primary.wait_for_psyncs(11)?;
    wait_for_link(&server)?;
    assert_eq!(keys(&server)?, 20);
    // All PSYNC requests must be identical, because the replica keeps its old replication ID and offset until a sync
    // completes.
    assert!(
        primary.asked()[..11]
            .iter()
            .all(|words| words == &primary.asked()[0])
    );
    Ok(())
}

/// Returns the peak resident set size in bytes.
fn peak(server: &Server) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let number = line.and_then(|rest| rest.split_whitespace().next());
    Ok(number.context("VmHWM")?.parse::<u64>()? * 1024)
}

#[test]
fn a_payload_without_end_takes_no_memory() -> Result<()> {
    const MB: usize = 1 << 20;
    const SENT: usize = 80;
    // An unrealistic 1 MB auxiliary field: `0xfa`, the name, a 32-bit length and the value.
    let note = [&b"\xfa\x01x\x80\x00\x10\x00\x00"[..], &vec![b'x'; MB]].concat();
    let primary = FakePrimary::start(move |n, link, tell| {
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        tell(asked);
        link.send(format!("+FULLRESYNC {ID} 100\r\n").as_bytes());
        let endless = match n {
            // The primary never finishes preparing the snapshot.
            0 => vec![b'\n'; MB],
            1 => {
                link.send(format!("$EOF:{MARK}\r\nREDIS0009").as_bytes());
                note.clone()
            }
            // Declare the largest possible length, then send a complete snapshot followed by endless trailing data.
            2 => {
                link.send(format!("${}\r\n", i64::MAX).as_bytes());
                link.send(&small_rdb(3));
                vec![0; MB]
            }
            _ => {
                link.send(format!("$EOF:{MARK}\r\n").as_bytes());
                link.send(&small_rdb(5));
                link.send(MARK.as_bytes());
                return link.wait_for_close();
            }
        };
        for _ in 0..SENT {
            link.send(&endless);
        }
    })?;
    let server = Server::start(Role::Subject, &Options::new())?;
    let mut client = server.connect()?;
    client.command("SET old data")?;
    let before = peak(&server)?;
    follow(&server, primary.address())?;
    for n in 1..=3 {
        primary.wait_for_psyncs(n)?;
        assert!(has_old(&server)?);
    }
    // Wait for the fourth PSYNC. It shows that the replica has given up on the third payload, which was cut off.
    primary.wait_for_psyncs(4)?;
    let grown = peak(&server)?.saturating_sub(before);
    assert!(grown < 48 * MB as u64, "{grown} bytes more");
    wait_for_link(&server)?;
    assert_eq!(keys(&server)?, 5);
    Ok(())
}

#[test]
fn invalid_stream_triggers_a_full_sync() -> Result<()> {
    let primary = FakePrimary::start(|n, link, note| {
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked);
        if n == 1 {
            // Reject the first PSYNC after the corrupt stream. The replica's next PSYNC must still ask for a full sync.
            return link.send(b"-LOADING Redis is loading the dataset in memory\r\n");
        }
        link.full_sync(ID, 100, &small_rdb(2 + n));
        match n {
            0 => link.send(b"SET inline command\r\n"),
            2 => link.send(b"*2\r\n$3\r\nGET\r\n:7\r\n"),
            3 => link.send(b"*1\r\n$99999999999\r\n"),
            4 => link.send(b"*99999999999999\r\n"),
            // Disconnect in the middle of a command. The replica must not treat this as a corrupt stream.
            5 => return link.send(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$100\r\nhalf"),
            _ => link.send(b"*1\r\n$4\r\nPING\r\n"),
        }
        link.wait_for_close();
    })?;
    let server = replica()?;
    follow(&server, primary.address())?;
    let asked = primary.wait_for_psyncs(7)?;
    for words in &asked[1..6] {
        assert_eq!(words, &["?", "-1"], "{asked:?}");
    }
    assert_eq!(asked[6], [ID, "101"], "{asked:?}");
    wait_until("the last data are there", || Ok(keys(&server)? == 8)).with_context(|| server.log())?;
    assert!(server.log().contains("Protocol error from master"));
    Ok(())
}

#[test]
fn a_primary_may_change_its_id_and_go_back_in_time() -> Result<()> {
    let primary = FakePrimary::start(|n, link, note| {
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked);
        match n {
            0 => link.full_sync(ID, 5_000, &small_rdb(5)),
            1 => link.send(format!("+CONTINUE {OTHER}\r\n").as_bytes()),
            // Start a full sync at an offset lower than the replica's. The replica must accept the sync.
            2 => link.full_sync(OTHER, 10, &small_rdb(2)),
            _ => link.send(b"+CONTINUE\r\n"),
        }
        link.send(b"*1\r\n$4\r\nPING\r\n");
        // Wait until the replica acknowledges some data.
        while let Some(words) = link.command() {
            if words[0] == "REPLCONF"
                && words[1] == "ACK"
                && words[2]
                    .parse::<u64>()
                    .is_ok_and(|o| o % 100 == 14 || o % 100 == 24 || o % 100 == 28 || o % 100 == 38)
            {
                break;
            }
        }
        if n > 3 {
            link.wait_for_close();
        }
    })?;
    let server = replica()?;
    follow(&server, primary.address())?;
    let asked = primary.wait_for_psyncs(5)?;
    assert_eq!(asked[1], [ID, "5015"], "{asked:?}");
    assert_eq!(asked[2], [OTHER, "5029"], "{asked:?}");
    assert_eq!(asked[3], [OTHER, "25"], "{asked:?}");
    assert_eq!(asked[4], [OTHER, "39"], "{asked:?}");
    assert_eq!(keys(&server)?, 2);
    Ok(())
}

#[test]
fn failed_commands_are_logged_and_counted_without_offset_drift() -> Result<()> {
    let primary = FakePrimary::start(|n, link, note| {
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked);
        if n > 0 {
            link.send(b"+CONTINUE\r\n");
            return link.wait_for_close();
        }
        link.full_sync(ID, 0, &small_rdb(2));
        link.send(b"*1\r\n$6\r\nNOSUCH\r\n*2\r\n$4\r\nINCR\r\n$2\r\nk0\r\n\r\n*0\r\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n");
        while link
            .command()
            .is_some_and(|words| words.last().is_none_or(|w| w != "71"))
        {}
    })?;
    let server = replica()?;
    follow(&server, primary.address())?;
    let asked = primary.wait_for_psyncs(2).with_context(|| server.log())?;
    assert_eq!(asked[1], [ID, "72"]);
    assert_eq!(server.connect()?.command("GET a")?, Reply::Bulk(b"b".to_vec()));
    assert!(server.log().contains("== CRITICAL =="), "{}", server.log());
    assert_eq!(
        info(&mut server.connect()?, "stats", "unexpected_error_replies")?,
        "2"
    );
    Ok(())
}

#[test]
fn promotion_in_the_middle_of_a_full_synchronization_keeps_the_old_data() -> Result<()> {
    let primary = FakePrimary::start(|_, link, note| {
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked);
        let rdb = small_rdb(9);
        link.send(format!("+FULLRESYNC {ID} 100\r\n$EOF:{MARK}\r\n").as_bytes());
        link.send(&rdb[..rdb.len() / 2]);
        link.wait_for_close();
    })?;
    let server = replica()?;
    follow(&server, primary.address())?;
    let mut client = server.connect()?;
    wait_until("the transfer has begun", || {
        Ok(info(&mut client, "replication", "master_sync_in_progress")? == "1")
    })?;
    wait_until("the load has begun", || {
        Ok(info(&mut client, "persistence", "async_loading")? == "1")
    })?;
    assert!(has_old(&server)?);
    assert!(client.command("SET a b")?.is_error());
    assert_eq!(client.command("REPLICAOF NO ONE")?, Reply::ok());
    assert_eq!(client.command("SET a b")?, Reply::ok());
    assert_eq!(keys(&server)?, 2);
    wait_until("the load is over", || {
        Ok(info(&mut client, "persistence", "async_loading")? == "0")
    })?;
    assert!(has_old(&server)?);
    Ok(())
}

#[test]
fn replica_awaiting_full_sync_has_no_offset() -> Result<()> {
    let primary = FakePrimary::start(|n, link, note| {
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked);
        match n {
            0 => link.full_sync(ID, 5_000, &small_rdb(5)),
            // The primary announces a full sync with a different replication ID, but never sends the snapshot.
            _ => link.send(format!("+FULLRESYNC {OTHER} 10\r\n").as_bytes()),
        }
        link.wait_for_close();
    })?;
    let server = replica()?;
    follow(&server, primary.address())?;
    wait_for_link(&server)?;
    let offset = || info(&mut server.connect()?, "replication", "slave_repl_offset");
    assert_eq!(offset()?, "5000");
    ensure!(cut_link(&server)?);
    // The replica now needs a full sync, so it must report offset 0. If it still reported its old offset, Sentinel
    // might choose this replica for promotion.
    wait_until("the offset says nothing", || Ok(offset()? == "0"))?;
    assert_eq!(keys(&server)?, 5, "the old data serve");
    Ok(())
}

#[test]
fn the_old_data_is_dropped_only_for_an_intact_snapshot() -> Result<()> {
    let primary = FakePrimary::start(|n, link, note| {
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked);
        let mut rdb = small_rdb(3);
        match n {
            0 => return link.send(format!("+FULLRESYNC {ID} 100\r\n$1000\r\nREDIS0009").as_bytes()),
            1 => rdb[5] = b'9', // an unknown version
            2 => *rdb.last_mut().expect("it has a checksum") = 1,
            _ => return link.wait_for_close(),
        }
        link.full_sync(ID, 100, &rdb);
        link.wait_for_close();
    })?;
    let server = replica()?;
    server
        .connect()?
        .command("CONFIG SET repl-diskless-load disabled")?;
    follow(&server, primary.address())?;
    primary.wait_for_psyncs(4)?;
    assert!(has_old(&server)?);
    assert!(server.log().contains("RDB CRC error"), "{}", server.log());
    assert!(
        !server
            .dir()
            .join(format!("temp-sync-{}.rdb", server.pid()))
            .exists()
    );
    Ok(())
}

#[test]
fn the_old_data_is_not_dropped_for_a_snapshot_that_cannot_fit() -> Result<()> {
    let primary = FakePrimary::start(|_, link, note| {
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked);
        let mut rdb = small_rdb(3);
        rdb.splice(9..9, *b"\xfa\x08used-mem\x101000000000000000");
        link.full_sync(ID, 100, &rdb);
        link.wait_for_close();
    })?;
    let server = replica()?;
    let mut client = server.connect()?;
    client.command("CONFIG SET repl-diskless-load disabled")?;
    follow(&server, primary.address())?;
    wait_until("the replica refuses the snapshot", || {
        Ok(server.log().contains("set repl-diskless-load to flushdb"))
    })?;
    assert!(has_old(&server)?);
    client.command("CONFIG SET repl-diskless-load flushdb")?;
    wait_for_link(&server)?;
    assert_eq!(keys(&server)?, 3);
    Ok(())
}

#[test]
fn a_snapshot_that_fails_to_load_after_the_drop_stays_on_disk() -> Result<()> {
    let options = Options::new()
        .directive("repl-diskless-sync-delay", "0")
        .directive("databases", "20");
    let primary = Server::start(Role::Subject, &options)?;
    let mut client = primary.connect()?;
    client.command("MSET a 1 b 2")?;
    // The replica lacks this database.
    client.command("MOVE b 19")?;
    let server = replica()?;
    server
        .connect()?
        .command("CONFIG SET repl-diskless-load disabled")?;
    follow(&server, primary.address())?;
    let kept = server.dir().join("dump.rdb.unloaded");
    wait_until("the snapshot is set aside", || Ok(kept.exists()))?;
    drop(primary);

    let dir = tempfile::tempdir()?;
    std::fs::copy(&kept, dir.path().join("dump.rdb"))?;
    let rescued = Server::start(Role::Subject, &options.dir(dir.path()))?;
    let mut client = rescued.connect()?;
    client.command("SELECT 19")?;
    client.command("MOVE b 0")?;
    follow(&server, rescued.address())?;
    wait_until("the file is removed", || Ok(!kept.exists()))?;
    assert_eq!(keys(&server)?, 2);
    Ok(())
}

#[test]
fn a_replica_that_has_dropped_its_data_has_no_offset_and_keeps_its_file() -> Result<()> {
    let primary = FakePrimary::start(|n, link, note| {
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked);
        match n {
            0 => link.full_sync(ID, 5_000, &small_rdb(5)),
            1 => return link.send(format!("+FULLRESYNC {OTHER} 10\r\n$1000\r\nREDIS0009").as_bytes()),
            _ => {}
        }
        link.wait_for_close();
    })?;
    let dir = tempfile::tempdir()?;
    let options = Options::new()
        .dir(dir.path())
        .directive("save", "3600 1")
        .directive("repl-diskless-load", "flushdb");
    let server = Server::start(Role::Subject, &options)?;
    follow(&server, primary.address())?;
    wait_for_link(&server)?;
    // The server may already be saving the data of the full sync.
    wait_until("the data is saved", || {
        Ok(server.connect()?.command("SAVE")? == Reply::ok())
    })?;
    ensure!(cut_link(&server)?);
    assert_eq!(primary.wait_for_psyncs(3)?[2], ["?", "-1"]);
    assert_eq!(keys(&server)?, 0);
    assert_eq!(
        info(&mut server.connect()?, "replication", "master_repl_offset")?,
        "0"
    );
    server.terminate()?;
    assert_eq!(keys(&Server::start(Role::Subject, &options)?)?, 5);
    Ok(())
}

/// Starts a replica that has the key `old` in its files, and has dropped it for a full sync that never ends.
fn replica_with_dropped_data(options: Options) -> Result<(Server, FakePrimary)> {
    let primary = FakePrimary::start(|n, link, note| {
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked);
        match n {
            0 => link.send(format!("+FULLRESYNC {ID} 10\r\n$1000\r\nREDIS0009").as_bytes()),
            _ => link.wait_for_close(),
        }
    })?;
    let server = Server::start(Role::Subject, &options.directive("repl-diskless-load", "flushdb"))?;
    let mut client = server.connect()?;
    client.text(&["SET", "old", "data"])?;
    client.text(&["SAVE"])?;
    follow(&server, primary.address())?;
    primary.wait_for_psyncs(2)?;
    ensure!(keys(&server)? == 0);
    Ok((server, primary))
}

#[test]
fn a_replica_that_has_dropped_its_data_tells_sentinel_not_to_promote_it() -> Result<()> {
    let (server, _primary) = replica_with_dropped_data(Options::new())?;
    let priority = || info(&mut server.connect()?, "replication", "slave_priority");
    assert_eq!(priority()?, "0");
    let healthy = Server::start(
        Role::Subject,
        &Options::new().directive("repl-diskless-sync-delay", "0"),
    )?;
    follow(&server, healthy.address())?;
    wait_for_link(&server)?;
    assert_eq!(priority()?, "100");
    Ok(())
}

#[test]
fn no_command_replaces_the_files_of_a_replica_that_has_dropped_its_data() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = |appendonly| Options::new().dir(dir.path()).directive("appendonly", appendonly);
    let (server, _primary) = replica_with_dropped_data(options("yes"))?;
    let mut client = server.connect()?;
    for line in ["SAVE", "BGSAVE", "BGREWRITEAOF", "DEBUG RELOAD"] {
        assert!(client.command(line)?.is_error(), "{line}");
    }
    client.text(&["CONFIG", "SET", "appendonly", "no"])?;
    client.text(&["CONFIG", "SET", "appendonly", "yes"])?;
    assert_eq!(info(&mut client, "persistence", "aof_rewrite_scheduled")?, "1");
    assert_eq!(info(&mut client, "persistence", "rdb_last_bgsave_status")?, "ok");
    assert_eq!(
        info(&mut client, "persistence", "aof_last_bgrewrite_status")?,
        "ok"
    );
    server.kill()?;
    for appendonly in ["yes", "no"] {
        assert!(has_old(&Server::start(Role::Subject, &options(appendonly))?)?);
    }
    Ok(())
}

#[test]
fn a_replica_that_is_promoted_without_its_data_sets_its_files_aside() -> Result<()> {
    let with_aof = || Options::new().directive("appendonly", "yes");
    let (server, _primary) = replica_with_dropped_data(with_aof())?;
    let mut client = server.connect()?;
    client.text(&["REPLICAOF", "NO", "ONE"])?;
    // The write waits for the rewrite. Each file is set aside only once.
    client.text(&["SET", "new", "data"])?;
    client.text(&["SAVE"])?;
    client.text(&["SAVE"])?;

    let (of_snapshot, of_aof) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let kept = server.dir().join("dump.rdb.lost-writes");
    std::fs::copy(kept, of_snapshot.path().join("dump.rdb")).context("the kept snapshot")?;
    let kept = server.dir().join("appendonlydir/appendonly.aof.lost-writes");
    copy_folder(&kept, &of_aof.path().join("appendonlydir"))?;
    for dir in [of_snapshot, of_aof] {
        assert!(has_old(&Server::start(
            Role::Subject,
            &with_aof().dir(dir.path())
        )?)?);
    }
    Ok(())
}

#[test]
fn a_restart_after_a_promotion_without_data_does_not_cost_the_old_snapshot() -> Result<()> {
    let (dir, copy) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let options = || Options::new().dir(dir.path()).directive("appendonly", "yes");
    let (server, _primary) = replica_with_dropped_data(options())?;
    let mut client = server.connect()?;
    client.text(&["REPLICAOF", "NO", "ONE"])?;
    // The write waits for the rewrite.
    client.text(&["SET", "new", "data"])?;
    server.kill()?;
    let server = Server::start(Role::Subject, &options())?;
    server.connect()?.text(&["SAVE"])?;

    let kept = dir.path().join("dump.rdb.lost-writes");
    std::fs::copy(kept, copy.path().join("dump.rdb")).context("the kept snapshot")?;
    assert!(has_old(&Server::start(
        Role::Subject,
        &Options::new().dir(copy.path())
    )?)?);
    Ok(())
}
