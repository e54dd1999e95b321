//! Tests the addresses of nodes. Above all, a stranger that has taken one over must get nothing.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Formation, Setup};
use holdfast_tests::ports::{free_cluster_ports, free_port};
use holdfast_tests::replication::wait_for_link;
use holdfast_tests::server::{Binary, Options, Role, Server};
use holdfast_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};

const PASSWORD: &str = "the-password";

/// Listens on the client port of a dead node.
struct Stranger(TcpListener);

impl Stranger {
    fn replace(nodes: &mut Cluster, node: usize) -> Result<Self> {
        nodes.kill(node);
        let listener = TcpListener::bind(nodes.address(node))?;
        listener.set_nonblocking(true)?;
        Ok(Self(listener))
    }

    /// Checks that `tool` fails with `reason`, and has not connected.
    fn expect_no_visit(&self, tool: Child, reason: &str) -> Result<()> {
        let output = tool.wait_with_output()?;
        ensure!(self.0.accept().is_err(), "the tool has connected");
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success() && error.contains(reason), "{error}");
        Ok(())
    }

    /// Checks that the next connection ends without a byte.
    fn expect_silent_visit(&self) -> Result<()> {
        let (mut stream, _) = wait_for("a node connects", || Ok(self.0.accept().ok()))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let mut bytes = [0; 1024];
        let mut len = stream.read(&mut bytes)?;
        if bytes[..len].ends_with(b"PING\r\n") {
            stream.write_all(b"+PONG\r\n")?;
            len += stream.read(&mut bytes[len..])?;
        }
        ensure!(len == 0, "the stranger got {}", bytes[..len].escape_ascii());
        Ok(())
    }
}

fn start_with_password(setup: Setup) -> Result<Cluster> {
    Cluster::start(Setup {
        password: Some(PASSWORD.to_owned()),
        ..setup
    })
}

#[test]
fn a_replica_sends_nothing_to_a_stranger() -> Result<()> {
    // Two nodes cannot fail over, so the replica keeps its dead primary.
    let mut nodes = start_with_password(Setup::one_shard(0, &[]))?;
    let stranger = Stranger::replace(&mut nodes, 0)?;
    stranger.expect_silent_visit()?;

    // Now a node of another cluster has the bus port, and even knows the password.
    let bus_port = nodes[0].bus_port().to_string();
    let options = Options::new()
        .directive("cluster-enabled", "yes")
        .directive("cluster-port", &bus_port)
        .directive("masterauth", PASSWORD);
    let _other = Server::start(Role::Subject, &options)?;
    wait_until("the replica has met the other node", || {
        stranger.expect_silent_visit()?;
        Ok(nodes[1].log().contains("another node has its address"))
    })
}

#[test]
fn a_primary_confirms_its_current_port_without_a_majority() -> Result<()> {
    let mut nodes = Cluster::start(Setup {
        replicas: 4,
        ..Setup::one_shard(0, &[])
    })?;
    wait_until("all nodes vote", || {
        Ok(nodes[0].field("cluster_raft_voters")? == "5")
    })?;
    (2..5).for_each(|node| nodes.kill(node));
    nodes[0].ok(&format!("CONFIG SET cluster-announce-port {}", free_port()?))?;
    nodes[0].call(&["CLIENT", "KILL", "TYPE", "replica"])?;
    wait_until("the old port is refused", || {
        Ok(nodes[1].log().contains("has another address now"))
    })?;
    nodes[0].ok("CONFIG SET cluster-announce-port 0")?;
    wait_for_link(nodes.server(1)?)
}

#[test]
fn a_migration_sends_nothing_to_a_stranger() -> Result<()> {
    let mut nodes = start_with_password(Setup::nodes(2, Formation::Assigned, &[]))?;
    // Keep the migration from finishing.
    nodes[1].ok("ACL SETUSER default -cluster|syncslots")?;
    nodes.migrate(0, 1, 0, 10)?;
    Stranger::replace(&mut nodes, 1)?.expect_silent_visit()
}

fn start_tool(arguments: &str, at: SocketAddr) -> Result<Child> {
    let arguments = format!("{arguments} -a {PASSWORD} -h {} -p {}", at.ip(), at.port());
    let mut tool = Command::new(Binary::find(Role::Subject)?.path());
    tool.args(arguments.split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    Ok(tool.spawn()?)
}

#[test]
fn a_restore_does_not_log_in_at_a_stranger() -> Result<()> {
    let store = tempfile::tempdir()?;
    let store = store.path().display().to_string();
    let mut nodes = start_with_password(Setup::nodes(
        2,
        Formation::Assigned,
        &[("backup-destination", &store)],
    ))?;
    let name = nodes[0].text(&["HF.BACKUP", "START", "WAIT"])?;
    let stranger = Stranger::replace(&mut nodes, 1)?;
    let tool = start_tool(
        &format!("restore {store} --name {name} --timeout 4"),
        nodes.address(0),
    )?;
    stranger.expect_no_visit(tool, "does not answer")
}

#[test]
fn a_promotion_does_not_log_in_at_a_stranger() -> Result<()> {
    let mut nodes = start_with_password(Setup::one_shard(0, &[]))?;
    ensure!(
        start_tool("cluster status --wait", nodes.address(0))?
            .wait_with_output()?
            .status
            .success()
    );
    let mut tool = start_tool(
        &format!("cluster promote {} --timeout 20", nodes.id(1)),
        nodes.address(0),
    )?;
    // Wait for the question.
    BufReader::new(tool.stderr.as_mut().context("no output")?).skip_until(b'?')?;
    let stranger = Stranger::replace(&mut nodes, 1)?;
    tool.stdin.take().context("no input")?.write_all(b"y\n")?;
    stranger.expect_no_visit(tool, "does not answer any more")
}

#[test]
#[ignore = "needs IPv6"]
fn a_cluster_on_ipv6_forms_forwards_migrates_and_fails_over() -> Result<()> {
    let ports = (0..4)
        .map(|_| Ok((free_cluster_ports()?.0, free_port()?)))
        .collect::<Result<Vec<_>>>()?;
    let start = |(port, standalone_port): &(u16, u16)| {
        let options = Options::new()
            .bind(Ipv6Addr::LOCALHOST.into())
            .port(*port)
            .directive("standalone-port", &standalone_port.to_string())
            .directive("repl-diskless-sync-delay", "0")
            .directive("cluster-enabled", "yes")
            .directive("cluster-seeds", &format!("[::1]:{}", ports[0].0))
            .directive("cluster-initial-primaries", "2")
            .directive("cluster-replicas-per-primary", "1");
        Server::start(Role::Subject, &options)
    };
    let nodes = ports.iter().map(start).collect::<Result<Vec<_>>>()?;
    let run = |arguments: &str| {
        let output = start_tool(arguments, nodes[0].address())?.wait_with_output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    run("cluster status --wait 60")?;
    let client = &mut Client::connect_within((Ipv6Addr::LOCALHOST, ports[0].1).into(), WAIT_TIMEOUT)?;
    assert_eq!(client.text(&["MSET", "a", "1", "b", "2"])?, "OK");
    run(&format!("cluster failover {} --yes", nodes[0].address()))?;
    let moved = ask::text(&mut nodes[0].connect()?, "GET a")?;
    ensure!(moved.contains("MOVED 15495 ::1:"), "{moved}");
    run("cluster shape --shards 1 --replicas 1 --yes")?;
    assert_eq!(
        [client.text(&["GET", "a"])?, client.text(&["GET", "b"])?],
        ["1", "2"]
    );
    Ok(())
}
