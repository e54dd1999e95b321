//! Gives a running cluster a password, another password and TLS, with the steps of docs/operations/rollout.md.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::{Client, REPLY_TIMEOUT};
use holdfast_tests::cluster::{Cluster, Formation, Setup};
use holdfast_tests::ports::free_port;
use holdfast_tests::server::{Binary, Role};
use holdfast_tests::tls::{ECDSA_P256, write_certificate};
use holdfast_tests::wait::wait_until;
use holdfast_tests::writer::{Ledger, Writer, direct};

const NODES: [usize; 3] = [0, 1, 2];

/// Starts a writer that uses the next node's standalone port after a failure.
fn start_writer(nodes: &Cluster) -> Writer {
    let mut addresses = NODES
        .map(|node| nodes.standalone_address(node))
        .into_iter()
        .cycle();
    let connect = move || {
        let mut client = Client::connect(addresses.next().context("no address")?)?;
        client.text(&["AUTH", "default", "old"])?;
        Ok(client)
    };
    Writer::start(Ledger::new("key:"), direct(connect))
}

/// A command that removes a password waits for every node, for up to a lease. That outlasts the timeout of `Cluster::ask`.
fn ask_all(nodes: &Cluster, command: &str) -> Result<()> {
    NODES.into_iter().try_for_each(|node| {
        let mut client = nodes.connect(node)?;
        client.set_timeout(REPLY_TIMEOUT);
        client.text(&Vec::from_iter(command.split(' '))).map(drop)
    })
}

fn restart(nodes: &mut Cluster, node: usize, directives: &[(&str, &str)], writer: &Writer) -> Result<()> {
    for (name, value) in directives {
        nodes.set_at_next_start(node, name, value);
    }
    nodes.terminate(node)?;
    nodes.restart_node(node)?;
    nodes.wait_until_healthy()?;
    writer.wait_for(5)
}

#[test]
fn a_password_is_added_and_changed_without_a_failed_write() -> Result<()> {
    let mut nodes = Cluster::start(Setup::standalone(1, 2))?;
    let writer = start_writer(&nodes);
    // A replica must be able to log in again after every step.
    let check = |nodes: &Cluster| {
        for node in NODES {
            nodes.connect(node)?.command("CLIENT KILL TYPE master")?;
        }
        nodes.wait_until_healthy()?;
        writer.wait_for(5)
    };
    ask_all(&nodes, "CONFIG SET masteruser default masterauth old")?;
    check(&nodes)?;
    for password in ["old", "new"] {
        nodes.ask(0, &format!("ACL SETUSER default >{password}"))?;
        nodes.set_password(password);
        check(&nodes)?;
    }
    ask_all(&nodes, "CONFIG SET masterauth new")?;
    ask_all(&nodes, "CONFIG SET requirepass new")?;
    check(&nodes)?;
    for address in nodes.addresses() {
        ensure!(Client::connect(address)?.command("AUTH default old")?.is_error());
    }
    let written = writer.finish()?;
    written.ensure_all_answered(&[])?;
    nodes.verify_ledger(&written.ledger).map(drop)
}

#[test]
fn nodes_turn_on_tls_one_at_a_time() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let stem = dir.path().join("tls").display().to_string();
    write_certificate(&stem, ECDSA_P256)?;
    let (certificate, key) = (format!("{stem}.crt"), format!("{stem}.key"));
    let mut nodes = Cluster::start(Setup::standalone(1, 2).directive("shutdown-on-sigterm", "failover"))?;
    let writer = start_writer(&nodes);
    let ports = [free_port()?, free_port()?, free_port()?];
    for node in NODES {
        let port = ports[node].to_string();
        let optional = [
            ("tls-port", port.as_str()),
            ("tls-cert-file", &certificate),
            ("tls-key-file", &key),
            ("tls-ca-cert-file", &certificate),
        ];
        restart(&mut nodes, node, &optional, &writer)?;
    }

    // Replicas without `tls-replication` follow a primary that has closed its plaintext port.
    let primary = *nodes.primaries().first().context("no primary")?;
    let mut admin = nodes.connect(primary)?;
    admin.text(&["CONFIG", "SET", "port", "0"])?;
    wait_until("a replica uses the TLS port", || {
        let info = nodes.ask((primary + 1) % NODES.len(), "INFO replication")?;
        Ok(info.contains(&format!("master_port:{}", ports[primary]))
            && info.contains("master_link_status:up"))
    })
    .with_context(|| nodes.logs())?;
    // The harness needs the plaintext port.
    admin.text(&[
        "CONFIG",
        "SET",
        "port",
        &nodes.address(primary).port().to_string(),
    ])?;
    nodes.wait_until_healthy()?;

    for node in NODES {
        restart(
            &mut nodes,
            node,
            &[("tls-cluster", "yes"), ("tls-replication", "yes")],
            &writer,
        )?;
    }
    let written = writer.finish()?;
    written.ensure_errors_among(&[])?;
    nodes.verify_ledger(&written.ledger).map(drop)
}

#[test]
fn the_health_check_sees_an_outage_behind_a_password_and_tls() -> Result<()> {
    let nodes = Cluster::start(Setup {
        password: Some("secret".to_owned()),
        tls: true,
        ..Setup::nodes(1, Formation::Apart, &[])
    })?;
    let check = |password: &str| -> Result<(bool, String)> {
        let output = Command::new(Binary::find(Role::Subject)?.path())
            .env("HOLDFAST_PASSWORD", password)
            .args(["healthcheck", "--timeout-ms=60000", "--tls", "--host=localhost"])
            .arg(format!("--port={}", nodes.tls_address(0).port()))
            .output()?;
        Ok((output.status.success(), String::from_utf8(output.stdout)?))
    };
    nodes[0].ok("CLUSTER ADDSLOTS 0")?;
    for (password, code) in [("secret", "-CLUSTERDOWN"), ("wrong", "-WRONGPASS")] {
        let (is_healthy, text) = check(password)?;
        ensure!(!is_healthy && text.starts_with(code), "{text}");
    }
    nodes[0].ok("CLUSTER ADDSLOTSRANGE 1 16383")?;
    wait_until("the check passes", || Ok(check("secret")?.0))
}

#[test]
fn the_health_check_explains_a_tls_port() -> Result<()> {
    let nodes = Cluster::start(Setup {
        tls: true,
        ..Setup::nodes(1, Formation::Apart, &[])
    })?;
    let output = Command::new(Binary::find(Role::Subject)?.path())
        .args(["healthcheck", "--timeout-ms=60000"])
        .arg(format!("--port={}", nodes.tls_address(0).port()))
        .output()?;
    let text = String::from_utf8(output.stderr)?;
    ensure!(!output.status.success() && text.contains("add --tls"), "{text}");
    Ok(())
}

#[test]
fn the_health_check_fails_if_its_own_certificate_is_refused() -> Result<()> {
    let nodes = Cluster::start(Setup {
        tls: true,
        ..Setup::nodes(1, Formation::Apart, &[])
    })?;
    let directory = tempfile::tempdir()?;
    let stem = format!("{}/stranger", directory.path().display());
    write_certificate(&stem, ECDSA_P256)?;
    let port = nodes.tls_address(0).port();
    let target = format!("--port={port}\n--tls\n--cert={stem}.crt\n--key={stem}.key");
    let health_file = directory.path().join("health");
    std::fs::write(&health_file, &target)?;
    for (flags, expected, code) in [
        (target.clone(), false, "-WRONGPASS"),
        (format!("{target}\n--live"), true, "-WRONGPASS"),
        // The health file names the server's certificate, which need not be valid for clients.
        (String::new(), true, "-NOAUTH"),
    ] {
        let output = Command::new(Binary::find(Role::Subject)?.path())
            .env("HOLDFAST_HEALTH_FILE", &health_file)
            .args(["healthcheck", "--timeout-ms=60000"])
            .args(flags.lines())
            .output()?;
        let is_healthy = output.status.success();
        ensure!(
            is_healthy == expected && output.stdout.starts_with(code.as_bytes()),
            "{flags}: {output:?}"
        );
    }
    Ok(())
}
