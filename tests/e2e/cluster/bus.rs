//! Tests that the cluster bus rejects unknown peers with a clear log message, while the cluster keeps working. Also
//! tests recovery after the Raft majority is lost.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::faults::Failing;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Binary, Role};
use holdfast_tests::wait::wait_until;

use crate::authority::Authority;

fn wait_for_log(node: &Node, words: &str) -> Result<()> {
    wait_until(&format!("the log says: {words}"), || {
        Ok(node.log().contains(words))
    })
}

fn knows(node: &Node, count: usize) -> Result<bool> {
    Ok(node.text(&["CLUSTER", "NODES"])?.lines().count() == count)
}

/// Checks that the cluster can still commit changes.
fn check_can_commit(nodes: &[Node], value: &str) -> Result<()> {
    let set = ["CONFIG", "SET", "notify-keyspace-events", value];
    ensure!(nodes[0].text(&set)? == "OK");
    wait_until("the change is everywhere", || {
        for node in nodes {
            let reply = node.call(&["CONFIG", "GET", "notify-keyspace-events"])?;
            if !reply.lines().iter().any(|line| line.contains(value)) {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

/// Checks that CLUSTER MEET between the two nodes fails, and returns the error.
fn meet_fails(first: &Node, other: &Node) -> Result<String> {
    match first.connect()?.command(&other.meet_command())? {
        Reply::Error(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        reply => anyhow::bail!("they met: {reply:?}"),
    }
}

/// Sends `text` to a node's bus port and checks that the node closes the connection. Any reply is ignored.
fn check_disconnected(node: &Node, text: &[u8]) -> Result<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", node.bus_port()))?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(text)?;
    let ended = stream.read_to_end(&mut Vec::new());
    ensure!(
        ended.as_ref().is_ok() || ended.is_err_and(|e| e.kind() == std::io::ErrorKind::ConnectionReset),
        "it was not sent away"
    );
    Ok(())
}

#[test]
fn bus_rejects_garbage_and_warns_if_unauthenticated() -> Result<()> {
    let nodes = Cluster::without_slots(2, &[])?;
    wait_for_log(&nodes[0], "accepts unauthenticated peers")?;
    for garbage in [
        &b"GET / HTTP/1.0\r\n\r\n"[..],
        b"*1\r\n$4\r\nPING\r\n",
        &[0x16, 3, 1, 2, 0, 1, 0, 1, 252],
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nand then nonsense that is no frame at all, for a while",
        b"PRI * ",
    ] {
        check_disconnected(&nodes[0], garbage)?;
    }
    wait_for_log(
        &nodes[0],
        "127.0.0.1 was disconnected because it does not speak the bus's protocol",
    )?;
    check_can_commit(&nodes, "AK")?;
    let log_count = nodes[0].log().matches("was disconnected because").count();
    assert_eq!(log_count, 1, "it is told once, not for each");
    Ok(())
}

#[test]
fn another_secret_and_another_cluster_are_refused() -> Result<()> {
    let ours = Cluster::without_slots(2, &[("cluster-bus-secret", "ours")])?;
    ensure!(
        !ours[0].log().contains("accepts unauthenticated peers"),
        "it is not open"
    );
    let stranger = &Cluster::single(&[("cluster-bus-secret", "theirs")])?[0];
    let text = meet_fails(&ours[0], stranger)?;
    assert!(text.contains("CLUSTER MEET failed"), "{text}");
    wait_for_log(
        stranger,
        "127.0.0.1 was refused because it does not know the secret of this bus",
    )?;
    wait_for_log(&ours[0], "rejected this node")?;
    assert!(knows(&ours[0], 2)? && knows(stranger, 1)?);
    // These nodes know the secret, but already belong to another cluster.
    let others = Cluster::without_slots(2, &[("cluster-bus-secret", "ours")])?;
    let text = meet_fails(&ours[0], &others[0])?;
    assert!(text.contains("belong to clusters of several nodes"), "{text}");
    assert!(knows(&ours[0], 2)? && knows(&others[1], 2)?);
    check_can_commit(&ours, "AK")?;
    check_can_commit(&others, "AE")
}

fn log_in(node: &Node, login: &str) -> Result<Client> {
    let mut client = node.connect()?;
    ensure!(
        client.command(&format!("AUTH {login}"))? == Reply::ok(),
        "{login}"
    );
    Ok(client)
}

/// Checks that `stranger` and `node` refuse each other, by starting a CLUSTER MEET on each. Does not wait for the
/// commands to time out.
fn check_kept_apart(node: &Node, login: &str, stranger: &Node, stranger_login: &str) -> Result<()> {
    let mut clients = [log_in(stranger, stranger_login)?, log_in(node, login)?];
    for (client, other) in clients.iter_mut().zip([node, stranger]) {
        client.send(&["CLUSTER", "MEET", "127.0.0.1", "1", &other.bus_port().to_string()])?;
    }
    wait_for_log(
        node,
        "127.0.0.1 was refused because it knows no password of this node",
    )?;
    wait_for_log(
        node,
        &format!("{} is unreachable: transport error: it ", stranger.bus_port()),
    )?;
    ensure!(
        log_in(stranger, stranger_login)?
            .text(&["CLUSTER", "NODES"])?
            .lines()
            .count()
            == 1
    );
    Ok(())
}

#[test]
fn every_kind_of_password_closes_the_bus() -> Result<()> {
    let files = tempfile::tempdir()?;
    let file = |name: &str, text: &str| -> Result<String> {
        std::fs::write(files.path().join(name), text)?;
        Ok(files.path().join(name).display().to_string())
    };
    let users = "user default off\nuser admin on >pw ~* &* +@all\nuser app on >app ~* +@read +@write\n";
    let (users, inline) = (file("users.acl", users)?, file("users.conf", users)?);
    let restricted = file(
        "restricted.conf",
        "user default on nopass +ping\nuser admin on >pw +@all\n",
    )?;
    for (directive, login) in [
        (("requirepass", "pw"), "pw"),
        (("masterauth", "pw"), "default any"),
        (("aclfile", &*users), "admin pw"),
        (("include", &*inline), "admin pw"),
        (("include", &*restricted), "admin pw"),
    ] {
        let (node, friend) = (
            &Cluster::single(&[directive])?[0],
            &Cluster::single(&[directive])?[0],
        );
        // The stranger knows the password of an application.
        check_kept_apart(
            node,
            login,
            &Cluster::single(&[("requirepass", "app")])?[0],
            "app",
        )?;
        let node = &Cluster::single(&[directive])?[0];
        let reply = log_in(node, login)?.command(&friend.meet_command())?;
        ensure!(reply == Reply::ok(), "{directive:?}: {reply:?}");
    }
    Ok(())
}

/// Commits a change on `nodes[0]` and waits until each node has it. Each node comes with its password.
fn check_connected(nodes: &[(&Node, &str)], user: &str) -> Result<()> {
    let mut first = log_in(nodes[0].0, nodes[0].1)?;
    wait_until("a change is committed", || {
        Ok(first.call(&["ACL", "SETUSER", user])? == Reply::ok())
    })?;
    for (node, password) in nodes {
        let mut client = log_in(node, password)?;
        wait_until("the change arrives", || {
            Ok(!client.call(&["ACL", "GETUSER", user])?.is_null())
        })?;
    }
    Ok(())
}

#[test]
fn members_stay_connected_while_passwords_change() -> Result<()> {
    let mut nodes = Cluster::without_slots(3, &[])?;
    for value in ["AK", "AE"] {
        check_can_commit(&nodes, value)?;
    }
    nodes.terminate(2)?;
    ensure!(nodes[0].text(&["CONFIG", "SET", "requirepass", "new"])? == "OK");
    check_kept_apart(&nodes[0], "new", &Cluster::single(&[])?[0], "default any")?;
    // No two nodes have the same password, and one was offline. The restarts end all existing connections.
    nodes.terminate(1)?;
    for (node, password) in [(1, "other"), (2, "old")] {
        nodes.set_at_next_start(node, "requirepass", password);
        nodes.restart_on_new_port(node)?;
    }
    check_connected(
        &[(&nodes[0], "new"), (&nodes[1], "other"), (&nodes[2], "old")],
        "ann",
    )
}

#[test]
fn removed_node_loses_access() -> Result<()> {
    let mut nodes = Cluster::without_slots(3, &[])?;
    for value in ["AK", "AE"] {
        check_can_commit(&nodes, value)?;
    }
    let id = nodes[2].text(&["CLUSTER", "MYID"])?;
    nodes.terminate(2)?;
    wait_until("the node is removed", || {
        Ok(nodes[0].call(&["CLUSTER", "FORGET", &id])? == Reply::ok())
    })?;
    for value in ["AK", "AE"] {
        check_can_commit(&nodes[..2], value)?;
    }
    for node in &nodes[..2] {
        ensure!(node.text(&["CONFIG", "SET", "requirepass", "new"])? == "OK");
    }
    // The removed node still has the member key in its files.
    nodes.restart_on_new_port(2)?;
    wait_for_log(&nodes[2], "it rejected this node")
}

#[test]
fn protected_mode_covers_the_bus() -> Result<()> {
    // Connecting a UDP socket sends nothing, but selects this machine's address on its network.
    let probe = std::net::UdpSocket::bind("0.0.0.0:0")?;
    probe.connect("192.0.2.1:9")?;
    let ip = probe.local_addr()?.ip().to_string();
    let node = &Cluster::single(&[("bind", &format!("127.0.0.1 {ip}")), ("protected-mode", "yes")])?[0];
    let stranger = &Cluster::single(&[("protected-mode", "no")])?[0];
    let mut client = stranger.connect()?;
    client.send(&["CLUSTER", "MEET", &ip, "1", &node.bus_port().to_string()])?;
    wait_for_log(node, "this node is in protected mode")?;
    ensure!(knows(node, 1)?);
    Ok(())
}

#[test]
fn the_bus_connects_from_the_configured_source_address() -> Result<()> {
    let node = &Cluster::single(&[("bind-source-addr", "127.0.0.9")])?[0];
    let peer = TcpListener::bind("127.0.0.1:0")?;
    let port = peer.local_addr()?.port().to_string();
    let mut client = node.connect()?;
    client.send(&["CLUSTER", "MEET", "127.0.0.1", "1", &port])?;
    assert_eq!(peer.accept()?.1.ip().to_string(), "127.0.0.9");
    Ok(())
}

#[test]
fn unauthenticated_connections_cannot_starve_peers() -> Result<()> {
    let secret = [("cluster-bus-secret", "ours")];
    let nodes = Cluster::without_slots(2, &secret)?;
    let connect = |_| Ok(TcpStream::connect(("127.0.0.1", nodes[0].bus_port()))?);
    // Check that a node can join while the idle connections are still open. Try several times, because on a busy
    // machine those connections may time out first.
    for members in 3..8 {
        let newcomer = &Cluster::single(&secret)?[0];
        // Open more connections than the cluster bus allows.
        let silent = (0..300).map(connect).collect::<Result<Vec<_>>>()?;
        nodes[0].meet(newcomer)?;
        wait_until("it is a member", || knows(newcomer, members))?;
        let is_open = |mut stream: &TcpStream| {
            let read = stream.set_nonblocking(true).and_then(|()| stream.read(&mut [0]));
            read.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
        };
        if silent.iter().any(is_open) {
            return Ok(());
        }
    }
    anyhow::bail!("no node joined before the silent connections were over")
}

/// Returns a file from /proc about the node's thread with this name.
pub(super) fn thread_file(node: &Node, thread: &str, file: &str) -> Result<String> {
    for task in std::fs::read_dir(format!("/proc/{}/task", node.server()?.pid()))? {
        let task = task?.path();
        if std::fs::read_to_string(task.join("comm")).is_ok_and(|name| name.trim() == thread) {
            return Ok(std::fs::read_to_string(task.join(file))?);
        }
    }
    anyhow::bail!("the node has no thread {thread}")
}

/// Returns the CPU time that a thread has used, in ns.
fn cpu_ns(node: &Node, thread: &str) -> Result<u64> {
    let times = thread_file(node, thread, "schedstat")?;
    Ok(times.split(' ').next().unwrap_or_default().parse()?)
}

#[test]
fn handshakes_of_strangers_neither_use_the_raft_thread_nor_keep_a_member_out() -> Result<()> {
    let mut nodes = Cluster::without_slots(2, &[("cluster-bus-secret", "ours")])?;
    let address = nodes.bus_address(0);
    let config = holdfast_tests::tls::client_config(rustls::crypto::aws_lc_rs::default_provider())?;
    let mut hello = Vec::new();
    rustls::ClientConnection::new(config.into(), address.ip().into())?.write_tls(&mut hello)?;
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        // The strangers have the same address as the member.
        scope.spawn(|| {
            let mut open = VecDeque::new();
            while !is_over.load(Ordering::Relaxed) {
                let stranger = TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok();
                open.extend(stranger.filter(|stranger| (&mut &*stranger).write_all(&hello).is_ok()));
                open.drain(..open.len().saturating_sub(400));
            }
        });
        let mut check = || {
            let before = cpu_ns(&nodes[0], "cluster")?;
            nodes.kill(1);
            nodes.restart_node(1)?;
            check_can_commit(&nodes, "AK")?;
            let used = cpu_ns(&nodes[0], "cluster")? - before;
            ensure!(
                used < cpu_ns(&nodes[0], "cluster-accept")?,
                "the Raft thread has used {used} ns"
            );
            Ok(())
        };
        let result = check();
        is_over.store(true, Ordering::Relaxed);
        result
    })
}

/// Creates a certificate and key for a node. The certificate has no host name, just like the test certificates that
/// Redis generates.
fn sign(authority: &Authority) -> Result<[PathBuf; 2]> {
    authority.sign("node", &[])?;
    Ok(["node.crt", "node.key"].map(|name| authority.path(name)))
}

fn secured<'a>(ca: &'a Path, [certificate, key]: &'a [PathBuf; 2]) -> Vec<(&'static str, &'a str)> {
    let text = |path: &'a Path| path.to_str().unwrap_or_default();
    vec![
        ("tls-cluster", "yes"),
        ("tls-ca-cert-file", text(ca)),
        ("tls-cert-file", text(certificate)),
        ("tls-key-file", text(key)),
    ]
}

#[test]
fn a_node_with_a_foreign_certificate_is_no_peer() -> Result<()> {
    let (ours, theirs) = (Authority::new()?, Authority::new()?);
    let (own, foreign) = (sign(&ours)?, sign(&theirs)?);
    let nodes = Cluster::without_slots(2, &secured(&ours.path("ca.crt"), &own))?;
    ensure!(
        !nodes[0].log().contains("accepts unauthenticated peers"),
        "it is not open"
    );
    check_can_commit(&nodes, "AK")?;
    // The peer's certificate is signed by a different CA. Test twice: once with the peer trusting its own CA, and once
    // with it trusting the cluster's CA.
    for trusted in [&theirs, &ours] {
        let stranger = &Cluster::single(&secured(&trusted.path("ca.crt"), &foreign))?[0];
        let text = meet_fails(stranger, &nodes[0])?;
        assert!(text.contains("CLUSTER MEET failed"), "{text}");
        wait_for_log(stranger, "Cluster bus: peer 127.0.0.1")?;
        assert!(knows(stranger, 1)? && knows(&nodes[0], 2)?);
    }
    // Scenario: a peer connects without TLS.
    let mut stream = TcpStream::connect(("127.0.0.1", nodes[1].bus_port()))?;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
    wait_for_log(
        &nodes[1],
        "127.0.0.1 was disconnected because it does not speak the bus's protocol",
    )?;
    check_can_commit(&nodes, "AE")
}

#[test]
fn stalled_tls_handshake_times_out() -> Result<()> {
    let authority = Authority::new()?;
    let own = sign(&authority)?;
    let node = &Cluster::single(&secured(&authority.path("ca.crt"), &own))?[0];
    check_disconnected(node, &[0x16])?;
    // Simulate a hung node whose kernel still accepts connections.
    let hangs = TcpListener::bind("127.0.0.1:0")?;
    let port = hangs.local_addr()?.port().to_string();
    let Reply::Error(text) = node.call(&["CLUSTER", "MEET", "127.0.0.1", "1", &port])? else {
        anyhow::bail!("they met");
    };
    let text = String::from_utf8_lossy(&text);
    ensure!(text.contains("did not answer in time"), "{text}");
    Ok(())
}

fn recover(node: &Node, words: &[&str]) -> Result<(bool, String)> {
    let output = Command::new(Binary::find(Role::Subject)?.path())
        .arg("recover-cluster")
        .args(words)
        .arg(node.dir().join("nodes.conf"))
        .output()?;
    let text = [output.stdout, output.stderr].concat();
    Ok((
        output.status.success(),
        String::from_utf8_lossy(&text).into_owned(),
    ))
}

#[test]
fn cluster_recovers_from_one_node_after_majority_loss() -> Result<()> {
    let mut nodes = Cluster::without_slots(3, &[])?;
    ensure!(nodes[0].text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])? == "OK");
    wait_until("three nodes vote", || {
        let info = nodes[0].text(&["CLUSTER", "INFO"])?;
        Ok(info.contains("cluster_raft_voters:3") && info.contains("cluster_state:ok"))
    })?;
    ensure!(nodes[0].text(&["SET", "a", "1"])? == "OK");
    ensure!(nodes[0].text(&["ACL", "SETUSER", "ann", "on", "nopass"])? == "OK");
    let (good, text) = recover(&nodes[0], &[])?;
    ensure!(
        !good && text.contains("the node is running, stop it first"),
        "{text}"
    );
    let other = nodes[1].text(&["CLUSTER", "MYID"])?;
    nodes.kill(1);
    nodes.kill(2);
    wait_until("the cluster is down", || {
        let reply = nodes[0].call(&["SET", "a", "2"])?;
        Ok(matches!(reply, Reply::Error(text) if text.starts_with(b"CLUSTERDOWN")))
    })?;
    wait_until("the node says why it is down", || {
        let info = nodes[0].text(&["CLUSTER", "INFO"])?;
        ensure!(
            info.lines().all(|line| line.matches(':').count() <= 1),
            "redis-py cannot parse {info}"
        );
        Ok(info.contains("cluster_fail_reason:2 of 3 voters are unreachable"))
    })?;
    let id = nodes[0].text(&["CLUSTER", "MYID"])?;
    nodes.terminate(0)?;
    // Restart one of the other two voters. The tool must now refuse to recover, because that voter may have newer
    // state.
    nodes.restart_on_new_port(1)?;
    let yes = "--yes-the-others-are-gone";
    let (good, text) = recover(&nodes[0], &[yes])?;
    ensure!(!good, "a majority is there, so it must not: {text}");
    nodes.kill(1);
    let (good, text) = recover(&nodes[0], &[])?;
    let lost = text.split_once("Nothing has been changed").map(|(_, lost)| lost);
    ensure!(
        !good && text.contains(&id) && lost.is_some_and(|lost| !lost.contains(&id) && lost.contains(&other)),
        "{text}"
    );
    ensure!(text.contains("never delete its files"), "{text}");
    let (good, text) = recover(&nodes[0], &[yes])?;
    ensure!(good && text.contains("Done."), "{text}");
    let (good, text) = recover(&nodes[0], &[yes])?;
    ensure!(good && text.contains("there is nothing to recover"), "{text}");
    nodes.restart_on_new_port(0)?;
    wait_until("it serves", || {
        Ok(nodes[0].call(&["SET", "a", "2"])?.text() == Some("OK"))
    })?;
    assert_eq!(nodes[0].text(&["CLUSTER", "MYID"])?, id);
    ensure!(
        !nodes[0].call(&["ACL", "GETUSER", "ann"])?.is_null(),
        "what was agreed on is there"
    );
    // A surviving node rejoins as a follower, using its old files.
    nodes.restart_on_new_port(1)?;
    wait_until("the other follows", || {
        let info = nodes[1].text(&["CLUSTER", "INFO"])?;
        Ok(info.contains(&format!("cluster_raft_leader:{id}")) && knows(&nodes[1], 3)?)
    })?;
    check_can_commit(&nodes[..2], "AK")
}

#[test]
#[ignore = "needs strace"]
fn a_reset_that_was_answered_survives_a_crash() -> Result<()> {
    let mut nodes = Cluster::without_slots(2, &[])?;
    let slow_disk = Failing::begin(nodes[1].server()?, "pwrite64", None, "delay_enter=200000")?;
    nodes[1].ok("CLUSTER RESET SOFT")?;
    nodes.kill(1);
    slow_disk.abandon();
    nodes.restart_on_new_port(1)?;
    ensure!(knows(&nodes[1], 1)?, "the node is a member again");
    Ok(())
}

#[test]
fn refused_seed_join_is_logged() -> Result<()> {
    let mut nodes = Cluster::without_slots(2, &[])?;
    let seed = format!("127.0.0.1:{}", nodes[0].bus_port() - 10_000);
    nodes.set_at_next_start(1, "cluster-seeds", &seed);
    nodes.set_at_next_start(1, "cluster-rejoin-on-restart", "yes");
    // Reset the node without running CLUSTER FORGET on its peer. The peer still lists the node's ID as a member, so it
    // refuses to let the node join again.
    ensure!(nodes[1].text(&["CLUSTER", "RESET", "SOFT"])? == "OK");
    nodes.restart_on_new_port(1)?;
    wait_for_log(&nodes[1], "Run CLUSTER FORGET")?;
    assert!(
        nodes[1]
            .log()
            .contains("This node was not admitted to the cluster of 127.0.0.1:")
    );
    Ok(())
}
