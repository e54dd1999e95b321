//! Tests `holdfast cluster`. docs/operations/scaling.md covers growing and shrinking, and the chart's test covers TLS.

use std::io::Write;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use holdfast_tests::cluster::{Cluster, Node, Setup};
use holdfast_tests::server::{Binary, Role};
use holdfast_tests::wait::{wait_for, wait_until};
use serde_json::Value;

/// Runs the tool against `node`. Returns its standard output, or fails with all its output.
fn answer(node: &Node, arguments: &str, input: &str) -> Result<String> {
    holdfast(
        &format!("cluster {arguments} --port={}", node.address().port()),
        input,
    )
}

fn holdfast(arguments: &str, input: &str) -> Result<String> {
    let mut child = Command::new(Binary::find(Role::Subject)?.path())
        .args(arguments.split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    child
        .stdin
        .take()
        .context("no input")?
        .write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    let text = String::from_utf8(output.stdout)?;
    ensure!(
        output.status.success(),
        "{text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(text)
}

fn tool(node: &Node, arguments: &str) -> Result<String> {
    answer(node, arguments, "")
}

fn json(node: &Node, arguments: &str) -> Result<Value> {
    Ok(serde_json::from_str(&tool(
        node,
        &format!("{arguments} --json"),
    )?)?)
}

#[track_caller]
fn assert_fails(outcome: Result<String>, reason: &str) {
    let error = outcome.expect_err(reason).to_string();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn a_drain_needs_consent_and_outlives_the_connected_node() -> Result<()> {
    let nodes = Cluster::one_shard(1)?;
    let (first, second) = (&nodes[0], &nodes[1]);
    tool(first, "shape --shards 1 --replicas 1 --yes")?;
    let drain = format!("drain {}", first.address());
    let planned = json(first, &format!("{drain} --dry-run --yes"))?;
    assert!(
        planned["applied"] == false && planned["plan"]["steps"][0].is_object(),
        "{planned}"
    );
    assert_fails(tool(first, &drain), "Nothing was changed");
    assert_fails(answer(first, &drain, "n\n"), "Nothing was changed");
    assert_fails(
        tool(first, &format!("{drain} {} --yes --json", second.address())),
        "\"error\"",
    );
    let status = tool(first, "status")?;
    assert!(
        status.contains("on 3 nodes") && !status.contains("draining"),
        "{status}"
    );

    tool(first, "pause")?;
    assert_fails(tool(first, &format!("{drain} --yes")), "cluster resume");
    assert!(tool(first, "status")?.contains("draining"));
    tool(first, "drain --cancel --yes")?;
    assert!(tool(first, "resume --yes")?.contains("on 3 nodes"));

    assert!(answer(first, &drain, "y\n")?.starts_with("Done. 1 shard on 2 nodes"));
    let removed = format!("{} has been removed", first.address());
    wait_until("the event is listed", || {
        Ok(tool(second, "events")?.contains(&removed))
    })?;
    assert_fails(tool(second, &format!("{drain} --yes")), "has no node");
    tool(second, &format!("{drain} --ignore-missing --yes")).map(drop)
}

#[test]
fn a_dead_node_stops_an_upgrade_until_it_is_replaced() -> Result<()> {
    let mut nodes = Cluster::one_shard(1)?;
    tool(&nodes[0], "shape --shards 1 --replicas 2 --yes")?;
    let wait_until_ready =
        |node: &Node| wait_until("an upgrade is safe", || Ok(tool(node, "upgrade-check").is_ok()));
    wait_until_ready(&nodes[0])?;
    let (id, address) = (nodes.id(2).to_owned(), nodes[2].address());
    nodes.kill(2);
    wait_until("the node is down", || {
        Ok(tool(&nodes[0], "events")?.contains(&format!("{address} is down")))
    })?;
    assert_fails(
        tool(&nodes[0], "upgrade-check"),
        &format!("{address} does not answer"),
    );

    let new = &Cluster::single(&[])?[0];
    let done = json(
        &nodes[0],
        &format!("replace {} {} --yes", &id[..8], new.address()),
    )?;
    assert!(
        done["status"]["paused"] == false && !done["status"].to_string().contains(&id),
        "{done}"
    );
    wait_until_ready(new)
}

#[test]
fn errors_say_what_to_do() -> Result<()> {
    let (node, other) = (&Cluster::single(&[])?[0], &Cluster::single(&[])?[0]);
    for one in [node, other] {
        one.text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    }
    assert!(tool(node, "status --wait")?.contains("A single failure would hurt"));
    assert_fails(tool(node, "upgrade-check"), "has no replica");
    assert_fails(
        tool(node, &format!("failover {}", node.address())),
        "needs a replica",
    );
    assert_fails(tool(node, "add nowhere"), "Write HOST:PORT");
    assert_fails(tool(node, &format!("add {}", other.address())), "another cluster");

    let file = node.dir().join("password");
    std::fs::write(&file, "secret\n")?;
    node.text(&["ACL", "SETUSER", "viewer", "on", ">secret", "+cluster|status"])?;
    node.text(&["CONFIG", "SET", "requirepass", "other"])?;
    assert_fails(tool(node, "status"), "Use --password-file");
    let login = format!("--user viewer --password-file {}", file.display());
    assert_eq!(
        json(node, &format!("{login} status"))?["shards"][0]["slots"],
        16384
    );
    assert_fails(tool(node, &format!("rebalance --yes {login}")), "NOPERM");
    Ok(())
}

/// Starts the primary `alpha`, its replica `beta`, and the spare `gamma`.
fn named_shard() -> Result<Cluster> {
    let mut nodes = Cluster::one_shard(1)?;
    for (node, name) in ["alpha", "beta", "gamma"].into_iter().enumerate() {
        nodes[node].ok(&format!("CONFIG SET cluster-announce-human-nodename {name}"))?;
        nodes.set_at_next_start(node, "cluster-announce-human-nodename", name);
    }
    nodes.wait_for_all("all nodes vote, and know the names", |client| {
        let status = client.text(&["CLUSTER", "STATUS"])?;
        Ok(!status.contains(r#""name":"127."#) && !status.contains(r#""voter":false"#))
    })?;
    tool(&nodes[0], "status --wait")?;
    Ok(nodes)
}

#[test]
fn commands_plans_events_and_logs_use_the_chosen_name() -> Result<()> {
    let mut nodes = named_shard()?;
    let plan = tool(&nodes[0], "drain beta --dry-run")?;
    assert!(
        plan.contains("Take beta out of the shard of alpha") && !plan.contains("127."),
        "{plan}"
    );
    assert!(
        nodes
            .ask(0, "CLUSTER REPLACE beta gamma DRYRUN")?
            .contains("Make gamma a replica of alpha")
    );
    nodes[2].ok("CLUSTER REPLICATE alpha")?;
    wait_until("the primary logs the sync", || {
        Ok(nodes[0].log().contains("Replica gamma asks"))
    })?;
    nodes.kill(2);
    wait_until("the failure is reported", || {
        Ok(tool(&nodes[0], "events")?.contains("gamma is down")
            && nodes[0].log().contains("Marking node gamma as"))
    })?;

    nodes[1].ok("CONFIG SET cluster-announce-human-nodename gamma")?;
    wait_until("two nodes have one name", || {
        Ok(!nodes.ask(0, "CLUSTER STATUS")?.contains("beta"))
    })?;
    assert_fails(nodes.ask(0, "CLUSTER FORGET gamma"), "Several nodes");
    assert_fails(tool(&nodes[0], "failover gamma --yes"), "Name one by its ID");
    Ok(())
}

/// Waits until the status fails, begins with `heading`, and gives `reason`.
fn wait_for_outage(node: &Node, heading: &str, reason: &str) -> Result<()> {
    wait_until(reason, || {
        let output = tool(node, "status").err().map(|error| error.to_string());
        Ok(output.is_some_and(|text| text.starts_with(heading) && text.contains(reason)))
    })
    .with_context(|| format!("{:?}", tool(node, "status")))
}

#[test]
fn the_status_tells_a_dead_node_from_an_outage() -> Result<()> {
    let mut nodes = named_shard()?;
    nodes.kill(1);
    wait_until("the status is up without the replica", || {
        Ok(tool(&nodes[2], "status").is_ok_and(|text| text.starts_with("UP") && text.contains("down: beta")))
    })?;
    assert_fails(tool(&nodes[2], "status --wait 0"), "down: beta");
    nodes.kill(0);
    wait_for_outage(&nodes[2], "DOWN", "alpha: no answer")?;
    assert_fails(tool(&nodes[2], "status --json"), r#""serving": false"#);
    assert_fails(tool(&nodes[2], "upgrade-check"), "DOWN: Clients");
    assert_fails(tool(&nodes[2], "promote alpha --yes"), "alpha is down. Start it");
    let error = tool(&nodes[2], "pause").expect_err("no majority").to_string();
    assert!(
        error.contains("DOWN: Clients") && !error.contains("may or may not"),
        "{error}"
    );
    nodes.restart_node(1)?;
    wait_until("the node logs its own name", || {
        Ok(nodes[1].log().contains("I'm beta"))
    })?;
    Ok(())
}

#[test]
fn unowned_slots_and_refused_writes_are_outages() -> Result<()> {
    let node = &Cluster::single(&[])?[0];
    let check = |flags| {
        holdfast(
            &format!(
                "healthcheck --timeout-ms 60000 --port {}{flags}",
                node.address().port()
            ),
            "",
        )
    };
    wait_for_outage(node, "DOWN", "16384 slots have no owner")?;
    check("")?;
    node.ok("CLUSTER ADDSLOTSRANGE 0 16381")?;
    wait_for_outage(node, "DOWN", "2 slots are not assigned")?;
    assert_fails(check(""), "not being served: 2 slots");
    check(" --live")?;
    node.ok("CONFIG SET cluster-require-full-coverage no")?;
    wait_for_outage(node, "PARTLY DOWN", "on 2 of 16384 slots")?;
    node.ok("CLUSTER ADDSLOTS 16382 16383")?;
    assert!(tool(node, "status --wait")?.starts_with("UP"));
    check("")?;
    node.ok("SET key value")?;
    for (cause, reason, cure) in [
        ("CONFIG SET maxmemory 1", "maxmemory", "CONFIG SET maxmemory 0"),
        ("CLIENT PAUSE 1000000 WRITE", "paused", "CLIENT UNPAUSE"),
    ] {
        node.ok(cause)?;
        assert_fails(tool(node, "status"), reason);
        node.ok(cure)?;
    }
    node.ok("CONFIG SET min-replicas-to-write 1")?;
    wait_for_outage(node, "DOWN", "NOREPLICAS")
}

#[test]
fn the_status_reports_open_slots() -> Result<()> {
    let nodes = Cluster::start(Setup::standalone(2, 0))?;
    let importer = &nodes[1];
    importer.ok("CONFIG SET cluster-announce-human-nodename beta")?;
    let wait_for_status = |text: &str| {
        wait_for(text, || {
            Ok(tool(&nodes[0], "status")
                .ok()
                .filter(|status| status.contains(text)))
        })
    };
    importer.ok(&format!("CLUSTER SETSLOT 7 IMPORTING {}", nodes.id(0)))?;
    let status = wait_for_status("Slot 7 is marked as importing on beta. An open slot")?;
    assert!(
        status.starts_with("UP: Clients are being served, but"),
        "{status}"
    );
    assert!(!status.contains("Nothing is moving"), "{status}");
    importer.ok(&format!("CLUSTER SETSLOT 9 IMPORTING {}", nodes.id(0)))?;
    wait_for_status("the first of 2 open slots")?;
    nodes[0].ok(&format!("CLUSTER SETSLOT 7 MIGRATING {}", nodes.id(1)))?;
    wait_for_status("Slot 7 is migrating to beta.")?;
    nodes[0].ok("CLUSTER SETSLOT 7 STABLE")?;
    importer.ok("CLUSTER SETSLOT 7 STABLE")?;
    importer.ok("CLUSTER SETSLOT 9 STABLE")?;
    wait_for_status("UP: Clients are being served.\n2 shards on 2 nodes. Nothing is moving.")?;
    Ok(())
}

#[test]
fn the_health_check_sees_an_outage_through_the_standalone_port() -> Result<()> {
    let nodes = Cluster::start(Setup::standalone(1, 0))?;
    let address = nodes.standalone_address(0);
    let command = format!(
        "healthcheck --timeout-ms 60000 -h {} -p {}",
        address.ip(),
        address.port()
    );
    holdfast(&command, "")?;
    nodes[0].ok("CLUSTER DELSLOTS 16383")?;
    wait_until("reads are refused", || {
        Ok(nodes.connect_standalone(0)?.command("GET key")?.is_error())
    })?;
    assert_fails(holdfast(&command, ""), "Clients are not being served");
    holdfast(&format!("{command} --live"), "")?;
    nodes[0].ok("CONFIG SET cluster-require-full-coverage no")?;
    wait_until("the check passes", || Ok(holdfast(&command, "").is_ok()))
}

#[test]
fn restarts_and_shapes_respect_the_minimum_of_replicas() -> Result<()> {
    let nodes = named_shard()?;
    let node = &nodes[0];
    wait_until("an upgrade is safe", || Ok(tool(node, "upgrade-check").is_ok()))?;
    for directive in ["min-in-sync-replicas", "min-replicas-to-write"] {
        node.ok(&format!("CONFIG SET {directive} 1"))?;
        assert_fails(tool(node, "upgrade-check"), directive);
        assert!(tool(node, "status")?.contains("Writes to the shard of alpha stop"));
        assert!(tool(node, "shape --replicas 0 --dry-run")?.contains(directive));
        assert!(!tool(node, "shape --replicas 1 --dry-run")?.contains(directive));
        node.ok(&format!("CONFIG SET {directive} 0"))?;
        assert!(!tool(node, "status")?.contains(directive));
    }
    node.ok("CONFIG SET min-in-sync-replicas 3")?;
    assert!(tool(node, "shape --replicas 2 --dry-run")?.contains("Writes will be refused"));
    // A second replica can take the place of the one that restarts.
    node.ok("CONFIG SET min-in-sync-replicas 1")?;
    tool(node, "shape --replicas 2 --yes")?;
    wait_until("an upgrade is safe", || Ok(tool(node, "upgrade-check").is_ok()))
}

#[test]
fn a_repeated_failover_or_promotion_changes_nothing() -> Result<()> {
    let nodes = named_shard()?;
    for (verb, role) in [("failover", "role:slave"), ("promote", "role:master")] {
        for is_first in [true, false] {
            assert_eq!(
                json(&nodes[0], &format!("{verb} alpha --yes"))?["applied"],
                is_first
            );
            tool(&nodes[0], "status --wait")?;
            assert!(nodes.ask(0, "INFO replication")?.contains(role));
        }
    }
    Ok(())
}

#[test]
fn all_tools_take_the_flags_of_redis_cli_and_explain_a_bad_connection() -> Result<()> {
    let node = &Cluster::single(&[])?[0];
    node.ok("CONFIG SET requirepass secret")?;
    let at = format!("-h {} -p {}", node.address().ip(), node.address().port());
    for command in ["cluster events", "backup status"] {
        let run = |flags: &str| holdfast(&format!("{command} {flags}"), "");
        assert!(run(&format!("{at} -a secret"))?.contains("This node has started"));
        assert_fails(run(&at), "Use --password-file");
        assert_fails(run(&format!("{at} -a wrong")), "Use --password-file");
        assert_fails(run("-h 127.0.0.1 -p 1"), "Check --host and --port");
        assert_fails(run("--tls --cacert /missing"), "Specify a PEM file");
    }
    assert!(holdfast(&format!("healthcheck {at} --timeout-ms 60000"), "")?.starts_with("-NOAUTH"));
    for command in [
        "cluster",
        "cluster drain",
        "backup start",
        "restore",
        "healthcheck",
    ] {
        assert!(holdfast(&format!("{command} --help"), "")?.contains("-h, --host"));
        assert_fails(holdfast(&format!("{command} -h"), ""), "--help");
    }
    Ok(())
}

#[test]
fn all_tools_exit_with_1_after_a_wrong_flag() -> Result<()> {
    for tool in ["backup", "restore", "cluster", "healthcheck", "check-rdb", "demo"] {
        let output = Command::new(Binary::find(Role::Subject)?.path())
            .args([tool, "--no-such-flag"])
            .output()?;
        assert_eq!(output.status.code(), Some(1), "{tool}");
        assert!(String::from_utf8(output.stderr)?.contains("--help"), "{tool}");
    }
    Ok(())
}

#[test]
fn the_status_of_backups_reports_an_outage() -> Result<()> {
    let node = &Cluster::single(&[])?[0];
    let warnings = || -> Result<String> {
        let output = Command::new(Binary::find(Role::Subject)?.path())
            .args(["backup", "status", "--json"])
            .arg(format!("--port={}", node.address().port()))
            .output()?;
        serde_json::from_slice::<Value>(&output.stdout)?;
        Ok(String::from_utf8(output.stderr)?)
    };
    node.ok("CLUSTER ADDSLOTSRANGE 0 16381")?;
    wait_for_outage(node, "DOWN", "2 slots are not assigned")?;
    let text = warnings()?;
    assert!(
        text.starts_with("DOWN: Clients are not being served: 2 slots"),
        "{text}"
    );
    node.ok("CLUSTER ADDSLOTS 16382 16383")?;
    wait_until("the outage is over", || Ok(warnings()?.is_empty()))
}

#[test]
#[ignore = "slow"]
fn the_backup_tool_reports_a_dead_shard_on_both_ports() -> Result<()> {
    let mut nodes = Cluster::start(Setup::standalone(3, 0).directive("cluster-require-full-coverage", "no"))?;
    nodes.kill(2);
    for (address, heading) in [
        (
            nodes.address(0),
            "PARTLY DOWN: Clients are not being served on 546",
        ),
        (
            nodes.standalone_address(0),
            "DOWN: Clients are not being served on at least 1 of 3 shards",
        ),
    ] {
        for action in ["status", "start"] {
            wait_until(heading, || {
                let output = Command::new(Binary::find(Role::Subject)?.path())
                    .args(["backup", action, &format!("--port={}", address.port())])
                    .output()?;
                Ok(output.stderr.starts_with(heading.as_bytes()))
            })?;
        }
    }
    Ok(())
}

#[test]
fn a_change_that_lowers_protection_warns_before_it_asks() -> Result<()> {
    let nodes = named_shard()?;
    assert_eq!(
        json(&nodes[0], "shape --replicas 1 --yes")?["plan"]["warnings"],
        serde_json::json!([])
    );
    for (change, warning) in [
        ("shape --replicas 0", "loses its data"),
        ("shape --off", "no longer replaces dead nodes"),
        ("drain gamma", "cannot fail over automatically"),
    ] {
        assert_fails(tool(&nodes[0], change), &format!("{warning}.\nContinue?"));
    }
    Ok(())
}

#[test]
fn the_status_reports_an_unfinished_upgrade() -> Result<()> {
    let nodes = Cluster::one_owner(2, &[])?;
    assert!(!tool(&nodes[0], "status --wait")?.contains("upgrade"));
    // Only one version is built, so replay a changed reply.
    let mut status = json(&nodes[0], "status --wait")?;
    status["nodes"][0]["version"] = "0.0.1".into();
    let (status, listener) = (status.to_string(), TcpListener::bind("127.0.0.1:0")?);
    let port = listener.local_addr()?.port();
    let run = std::thread::spawn(move || holdfast(&format!("cluster status -p {port}"), ""));
    listener.set_nonblocking(true)?;
    let (mut stream, _) = wait_for("the tool connects", || Ok(listener.accept().ok()))?;
    write!(stream, "${}\r\n{status}\r\n", status.len())?;
    let text = run.join().expect("the tool's thread does not panic")?;
    assert!(
        text.contains("An upgrade is unfinished: the nodes run 0.0.1 and "),
        "{text}"
    );
    Ok(())
}

#[test]
fn a_rejected_change_names_the_node() -> Result<()> {
    let nodes = named_shard()?;
    nodes[1].ok("CLUSTER REPLICATE gamma")?;
    assert_fails(nodes.ask(0, "CLUSTER FORGET gamma"), "Node gamma has replicas");
    Ok(())
}
