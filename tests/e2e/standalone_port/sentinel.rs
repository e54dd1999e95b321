//! The sentinel port names the primary's standalone port, and reveals nothing else.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use holdfast_tests::client::{Client, REPLY_TIMEOUT};
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::ports::{free_cluster_ports, free_port};
use holdfast_tests::server::{Options, Role, Server, tool};
use holdfast_tests::wait::{wait_for, wait_until};

use super::{expect, next, primary, strings};
use crate::authority::Authority;

const ASK: &str = "SENTINEL get-master-addr-by-name mymaster";

fn start(setup: Setup) -> Result<Cluster> {
    Cluster::start(Setup {
        sentinel: true,
        ..setup
    })
}

fn connect(cluster: &Cluster, node: usize) -> Result<Client> {
    cluster.connect_from(cluster.clients(), REPLY_TIMEOUT)(cluster.sentinel_address(node))
}

/// Returns an address in the form of `+switch-master`.
fn words(address: SocketAddr) -> String {
    format!("{} {}", address.ip(), address.port())
}

/// Waits until the sentinel port names `address`.
fn wait_until_named(client: &mut Client, address: &str) -> Result<()> {
    wait_until(&format!("the sentinel port names '{address}'"), || {
        Ok(strings(&client.command(ASK)?).join(" ") == address)
    })
}

#[test]
fn replies_have_the_shapes_of_a_sentinel() -> Result<()> {
    let cluster = start(Setup::standalone(1, 1))?;
    let (mut client, port) = (connect(&cluster, 1)?, cluster.standalone_address(0).port());
    wait_until_named(&mut client, &words(cluster.standalone_address(0)))?;
    let (id, other) = (cluster.id(0), cluster.sentinel_address(0).port());
    let fields =
        format!(r#""name" "mymaster" "ip" "127.0.0.1" "port" "{port}" "runid" "{id}" "flags" "master""#);
    let sentinel =
        format!(r#""name" "{id}" "ip" "127.0.0.1" "port" "{other}" "runid" "{id}" "flags" "sentinel""#);
    expect(
        &mut client,
        &[
            ("PING", "+PONG"),
            ("ROLE", r#"*2 "sentinel" *1 "mymaster""#),
            ("CLIENT SETNAME app", "+OK"),
            ("CLIENT SETINFO LIB-NAME lib", "+OK"),
            ("CLIENT GETNAME", r#""app""#),
            ("SENTINEL MASTERS", &format!("*1 *22 {fields}")),
            ("SENTINEL SENTINELS mymaster", &format!("*1 *10 {sentinel}")),
            ("SENTINEL SLAVES mymaster", "*0"),
            ("SENTINEL MYID", &format!("\"{}\"", cluster.id(1))),
            ("SENTINEL CKQUORUM mymaster", "+OK 1 usable"),
            ("SENTINEL get-master-addr-by-name other", "(nil array)"),
            ("SENTINEL MASTER other", "-ERR No such master"),
            ("SENTINEL MASTER", "-ERR wrong number"),
            ("SENTINEL", "-ERR wrong number"),
            (
                "SENTINEL FAILOVER mymaster",
                "-ERR The sentinel port changes nothing",
            ),
            (
                "SENTINEL REMOVE mymaster",
                "-ERR unknown subcommand 'REMOVE'. Try SENTINEL HELP",
            ),
            ("HELLO 3", r#"%6 "server" "redis""#),
            ("SENTINEL PRIMARY mymaster", &format!("%11 {fields}")),
            ("SENTINEL get-master-addr-by-name other", "_"),
        ],
    )?;
    let info = client.text(&["INFO"])?;
    let line = format!("master0:name=mymaster,status=ok,address=127.0.0.1:{port},slaves=0,sentinels=2");
    ensure!(
        info.contains("redis_mode:sentinel") && info.contains(&line),
        "{info}"
    );

    let unknown = [
        ("SENTINEL MASTERS", "-\"ERR unknown command"),
        ("ACL SETUSER a +sentinel", "-ERR"),
    ];
    expect(&mut cluster.connect(0)?, &unknown)?;
    expect(&mut cluster.connect_standalone(1)?, &unknown)
}

#[test]
fn anonymous_clients_get_only_addresses() -> Result<()> {
    let cluster = start(Setup::standalone(1, 0))?;
    let mut admin = cluster.connect(0)?;
    expect(
        &mut admin,
        &[
            ("ACL SETUSER open on nopass", "+OK"),
            (
                "ACL SETUSER default >data resetchannels &+switch-master &news",
                "+OK",
            ),
        ],
    )?;
    let mut client = connect(&cluster, 0)?;
    wait_until_named(&mut client, &words(cluster.standalone_address(0)))?;
    expect(&mut client, &[("AUTH wrong", "-WRONGPASS"), ("AUTH data", "+OK")])?;
    for line in [
        "GET a",
        "SELECT 1",
        "MULTI",
        "PUBLISH a b",
        "CONFIG GET *",
        "CLIENT LIST",
        "MONITOR",
        "RESET",
    ] {
        let reply = format!("{:?}", client.command(line)?);
        ensure!(reply.contains("ERR unknown"), "{line}: {reply}");
    }

    expect(
        &mut client,
        &[
            ("SUBSCRIBE +switch-master", r#"*3 "subscribe""#),
            ("PSUBSCRIBE *", r#"*3 "psubscribe""#),
            (
                &format!("SUBSCRIBE {}", "x".repeat(65)),
                "-ERR The sentinel port allows",
            ),
            ("ROLE", "-ERR Can't execute"),
        ],
    )?;
    expect(
        &mut admin,
        &[
            ("PUBLISH +switch-master forged", ":0"),
            ("PUBLISH news private", ":0"),
        ],
    )?;
    expect(&mut client, &[("PING", r#"*2 "pong""#)])?;
    for channel in 3..=64 {
        expect(&mut client, &[(&format!("SUBSCRIBE {channel}"), "*3")])?;
    }
    expect(
        &mut client,
        &[("SUBSCRIBE more", "-ERR The sentinel port allows")],
    )?;

    expect(&mut admin, &[("CONFIG SET sentinel-password own", "+OK")])?;
    for login in ["AUTH own", "AUTH default data", "HELLO 3 AUTH default own"] {
        let mut client = connect(&cluster, 0)?;
        expect(
            &mut client,
            &[
                ("AUTH wrong", "-WRONGPASS"),
                ("AUTH open anything", "-WRONGPASS"),
                ("HELLO 3", "-NOAUTH"),
                (ASK, "-NOAUTH"),
                (login, ""),
                (ASK, "*2"),
            ],
        )?;
    }
    expect(&mut cluster.connect_standalone(0)?, &[("AUTH own", "-WRONGPASS")])
}

#[test]
#[ignore = "slow"]
fn subscribers_learn_of_a_failover() -> Result<()> {
    let mut cluster = start(Setup::standalone(1, 2))?;
    let old = primary(&cluster)?;
    let [one, other] = [1, 2].map(|step| (old + step) % 3);
    let (mut by_name, mut by_pattern) = (connect(&cluster, one)?, connect(&cluster, other)?);
    expect(&mut by_name, &[("SUBSCRIBE +switch-master", "*3")])?;
    expect(&mut by_pattern, &[("HELLO 3", "%"), ("PSUBSCRIBE +sw*", ">3")])?;
    cluster.kill(old);
    let new = wait_for("a replica takes over", || {
        Ok(cluster.primaries().into_iter().find(|node| *node != old))
    })?;
    let [from, to] = [old, new].map(|node| words(cluster.standalone_address(node)));
    let message = format!(r#""+switch-master" "mymaster {from} {to}""#);
    assert_eq!(next(&mut by_name)?, format!(r#"*3 "message" {message}"#));
    assert_eq!(
        next(&mut by_pattern)?,
        format!(r#">4 "pmessage" "+sw*" {message}"#)
    );
    wait_until_named(&mut by_pattern, &to)
}

#[test]
#[ignore = "slow"]
fn a_dead_owner_of_slot_0_is_not_named() -> Result<()> {
    let mut cluster = start(Setup::standalone(3, 0))?;
    let mut client = connect(&cluster, 1)?;
    wait_until_named(&mut client, &words(cluster.standalone_address(0)))?;
    cluster.kill(0);
    let others = [1, 2].map(|node| words(cluster.standalone_address(node)));
    wait_until("another primary is named", || {
        Ok(others.contains(&strings(&client.command(ASK)?).join(" ")))
    })
}

#[test]
#[ignore = "needs root"]
fn a_node_that_is_cut_off_names_no_primary_and_disconnects_its_clients() -> Result<()> {
    let cluster = start(
        Setup::standalone(1, 2)
            .on_hosts()
            .directive("cluster-node-timeout", "5000"),
    )?;
    let owner = primary(&cluster)?;
    for node in [(owner + 1) % 3, owner] {
        let mut client = connect(&cluster, node)?;
        wait_until("a primary is named", || Ok(!client.command(ASK)?.is_null()))?;
        let mut application = cluster.connect_standalone(node)?;
        cluster
            .network()?
            .part(&[node], &[(node + 1) % 3, (node + 2) % 3]);
        wait_until("the node misses the majority", || {
            Ok(client.command("SENTINEL CKQUORUM mymaster")?.is_error())
        })?;
        expect(
            &mut client,
            &[
                (ASK, "(nil array)"),
                ("SENTINEL MASTERS", "*0"),
                ("SENTINEL MASTER mymaster", "-MASTERDOWN"),
                ("SENTINEL SENTINELS mymaster", "*2"),
            ],
        )?;
        wait_until("the application is disconnected", || {
            Ok(application
                .receive_within(std::time::Duration::from_millis(10))
                .is_err())
        })?;
        cluster.network()?.heal_all();
        cluster.wait_until_healthy()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-cli"]
fn addresses_follow_the_announcements_and_the_client() -> Result<()> {
    let authority = Authority::new()?;
    authority.sign("server", &["localhost"])?;
    let path = |name: &str| authority.path(name).to_string_lossy().into_owned();
    let ((port, bus), plain, tls) = (free_cluster_ports()?, free_port()?, free_port()?.to_string());
    let directives = [
        ("cluster-enabled", "yes"),
        ("cluster-port", &bus.to_string()),
        ("standalone-port", &free_port()?.to_string()),
        ("standalone-tls-port", &free_port()?.to_string()),
        ("sentinel-port", &plain.to_string()),
        ("sentinel-tls-port", &tls),
        ("cluster-announce-standalone-port", "1000"),
        ("cluster-announce-standalone-tls-port", "1001"),
        ("tls-cert-file", &path("server.crt")),
        ("tls-key-file", &path("server.key")),
        ("tls-auth-clients", "no"),
    ];
    let options = directives
        .iter()
        .fold(Options::new().port(port), |options, (name, value)| {
            options.directive(name, value)
        });
    let server = Server::start(Role::Subject, &options)?;
    let (mut admin, mut client) = (
        server.connect()?,
        Client::connect(([127, 0, 0, 1], plain).into())?,
    );
    expect(&mut client, &[(ASK, "(nil array)")])?;
    expect(&mut admin, &[("CLUSTER ADDSLOTSRANGE 0 16383", "+OK")])?;
    wait_until_named(&mut client, "127.0.0.1 1000")?;
    expect(
        &mut admin,
        &[("CONFIG SET cluster-announce-client-ipv4 192.0.2.1", "+OK")],
    )?;
    wait_until_named(&mut client, "192.0.2.1 1000")?;
    expect(
        &mut admin,
        &[
            ("CONFIG SET cluster-announce-hostname a.example", "+OK"),
            ("CONFIG SET cluster-preferred-endpoint-type hostname", "+OK"),
        ],
    )?;
    wait_until_named(&mut client, "a.example 1000")?;

    let mut cli = Command::new(tool("redis-cli", "apt-get install redis-tools")?);
    cli.args(["--tls", "--cacert", &path("ca.crt"), "-p", &tls])
        .args(ASK.split(' '))
        .stdin(Stdio::null());
    wait_until("a TLS client gets the TLS port", || {
        Ok(cli.output()?.stdout == b"a.example\n1001\n")
    })
}
