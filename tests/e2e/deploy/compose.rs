//! Tests each Compose profile with clients on the host and in a container. While the clients write, the tests stop
//! primaries and disconnect them from the network.
//!
//! The host's writer runs in the host's network namespace. The tests check that it is given only published ports,
//! because Docker Desktop offers nothing else.

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::docker::{docker, poll_slowly, repository, run};
use holdfast_tests::page;

use super::guide::INSTALL;
use super::project::Project;
use super::writer::ContainerWriter;

const README: &str = include_str!("../../../README.md");
const FAILOVER_NODES: [&str; 3] = ["failover-1", "failover-2", "failover-3"];
const NODES: [&str; 6] = ["node-1", "node-2", "node-3", "node-4", "node-5", "node-6"];
const SERVERS: [&str; 3] = ["server-1", "server-2", "server-3"];
const SENTINELS: [&str; 3] = ["sentinel-1", "sentinel-2", "sentinel-3"];

#[test]
#[ignore = "needs Docker"]
fn single_server_keeps_its_data() -> Result<()> {
    let project = Project::start("single", &["single"])?;
    poll_slowly("the host writes", || {
        Ok(project.ask("single", "SET key kept") == "OK")
    })?;
    assert_eq!(project.back_up("holdfast")?, "OK");
    let default = run(super::with_tools("docker-compose")?.args(["config", "--services"]))?;
    assert_eq!(default, "holdfast", "`docker compose up` needs no profile");
    assert!(project.metrics("single")?.contains("redis_connected_clients"));
    project.down()?;
    assert_eq!(project.compose(&["ps", "-aq"])?, "");
    project.up()?;
    poll_slowly(
        "the host reads",
        || Ok(project.ask("single", "GET key") == "kept"),
    )?;
    let client = project.idle_container("client")?;
    assert_eq!(
        client.exec(&["redis-cli", "-h", "holdfast", "GET", "key"])?,
        "kept"
    );
    Ok(())
}

#[test]
#[ignore = "needs Docker"]
fn one_address_survives_the_loss_of_the_primary() -> Result<()> {
    let project = Project::start("failover", &[&["failover"], &FAILOVER_NODES[..]].concat())?;
    exercise_failover(&project).with_context(|| project.logs())
}

#[test]
#[ignore = "needs Docker"]
fn cluster_loses_no_acknowledged_write() -> Result<()> {
    let project = Project::start("cluster", &[&["cluster"], &NODES[..]].concat())?;
    exercise_cluster(&project).with_context(|| project.logs())
}

#[test]
#[ignore = "needs Docker"]
fn sentinel_loses_no_replicated_write() -> Result<()> {
    let project = Project::start("sentinel", &[SERVERS, SENTINELS].concat())?;
    exercise_sentinel(&project).with_context(|| project.logs())
}

fn exercise_failover(project: &Project) -> Result<()> {
    let port = project.ports["failover"];
    let wait_until_healthy = || {
        poll_slowly("both replicas are in sync", || {
            let is_protected = |page: String| page.contains("\nredis_cluster_in_sync_replicas 2");
            Ok(FAILOVER_NODES
                .iter()
                .all(|node| project.metrics(node).is_ok_and(is_protected)))
        })
    };
    wait_until_healthy()?;
    ensure!(project.back_up("failover-2")? == "OK");
    let [select, up, set] = page::block::<3>(README, "Run it with Docker Compose")?;
    ensure!(select == "echo COMPOSE_PROFILES=failover >> .env", "{select}");
    ensure!(up == "docker compose up -d --wait", "{up}");
    let set = page::substitute(set, "6400", &port.to_string())?;
    poll_slowly("the proxy has found a node", || {
        Ok(project.ask("failover", "PING") == "PONG")
    })?;
    page::run(&[(set, "OK".to_owned())], &repository(), str::to_owned)?;
    let writers = [
        ContainerWriter::start("failover-host", "host", &format!("echo -p {port}"), false)?,
        ContainerWriter::start("failover-app", &project.network(), "echo -h failover", false)?,
    ];
    let progress = || writers.iter().try_for_each(ContainerWriter::wait_for_progress);
    let primary = || {
        project
            .primaries(&FAILOVER_NODES)
            .pop()
            .context("there is no primary")
    };

    // The proxy spreads these connections over the nodes. Those to the two replicas must survive.
    let connect = |_| {
        let mut client = Client::connect(([127, 0, 0, 1], port).into())?;
        client.text(&["MSET", "a", "1", "b", "2"]).map(|_| client)
    };
    let mut clients = (0..9).map(connect).collect::<Result<Vec<_>>>()?;
    let killed = project.container(primary()?)?;
    docker(&["kill", &killed])?;
    clients.retain_mut(|client| client.text(&["GET", "b"]).is_ok_and(|value| value == "2"));
    ensure!(
        (1..9).contains(&clients.len()),
        "{} clients are left",
        clients.len()
    );
    progress()?;
    docker(&["start", &killed])?;
    wait_until_healthy()?;

    // The node that was killed is needed now.
    project.while_disconnected(primary()?, progress)?;
    writers.into_iter().try_for_each(ContainerWriter::verify)
}

fn exercise_cluster(project: &Project) -> Result<()> {
    wait_for_cluster(project)?;
    let ports = NODES.map(|node| project.ports[node].to_string());
    let [_, _, set, _] = page::block::<4>(INSTALL, "Docker Compose")?;
    let set = page::substitute(set, "6401", &project.ports["cluster"].to_string())?;
    page::run(&[(set, "OK".to_owned())], &repository(), str::to_owned)?;
    for node in NODES {
        let (container, mut reply) = (project.container(node)?, String::new());
        poll_slowly("the standalone port serves the key", || {
            reply = docker(&["exec", &container, "redis-cli", "-p", "6380", "GET", "greeting"])?;
            Ok(reply == "hello")
        })
        .with_context(|| format!("{node}: {reply}"))?;
    }
    let view = project.ask("node-1", "CLUSTER NODES");
    ensure!(
        ports
            .iter()
            .all(|port| view.contains(&format!(" 127.0.0.1:{port}@"))),
        "{view}"
    );
    let ids = NODES.map(|node| project.ask(node, "CLUSTER MYID"));
    let from_host = format!("ports=({}); echo -c -p ${{ports[n % 6]}}", ports.join(" "));
    let writers = [
        ContainerWriter::start("cluster-host", "host", &from_host, false)?,
        ContainerWriter::start(
            "cluster-app",
            &project.network(),
            "echo -c -h node-$((n % 6 + 1))",
            false,
        )?,
    ];
    fail_primaries(project, &NODES, &writers, wait_for_cluster)?;

    // Recreate the containers of all nodes, but keep their volumes. Start an unrelated container first, so that it
    // takes an IP address that a node had before.
    project.compose(&["rm", "--stop", "--force"])?;
    let _takes_an_address = project.idle_container("filler")?;
    project.up()?;
    wait_for_cluster(project)?;
    assert_eq!(NODES.map(|node| project.ask(node, "CLUSTER MYID")), ids);
    writers.into_iter().try_for_each(ContainerWriter::verify)?;
    ensure!(project.metrics("node-6")?.contains("redis_connected_clients"));
    Ok(())
}

fn exercise_sentinel(project: &Project) -> Result<()> {
    let port = project.ports["sentinel-2"];
    let target =
        format!("printf -- '-h %s -p %s' $(redis-cli -p {port} sentinel get-master-addr-by-name mymaster)");
    let shared = format!("container:{}", project.container("sentinel-client")?);
    let writers = [
        ContainerWriter::start("sentinel-host", "host", &target, true)?,
        ContainerWriter::start("sentinel-app", &shared, &target, true)?,
    ];
    fail_primaries(project, &SERVERS, &writers, wait_for_sentinels)?;
    writers.into_iter().try_for_each(ContainerWriter::verify)
}

/// Causes two failovers: first by stopping a primary, then by disconnecting a primary from the network. Each time,
/// checks that a replica takes over and that all writers make progress.
fn fail_primaries(
    project: &Project,
    servers: &[&'static str],
    writers: &[ContainerWriter],
    wait_until_healthy: fn(&Project) -> Result<()>,
) -> Result<()> {
    let progress = || writers.iter().try_for_each(ContainerWriter::wait_for_progress);
    let is_primary = |server: &&str| project.ask(server, "INFO replication").contains("role:master");
    progress()?;
    for disconnect in [false, true] {
        wait_until_healthy(project)?;
        let primaries: Vec<_> = servers.iter().copied().filter(is_primary).collect();
        let failed = *primaries.first().context("there is no primary")?;
        let failover = || {
            poll_slowly("a replica takes over", || {
                let others = servers.iter().copied().filter(|server| *server != failed);
                Ok(others.filter(is_primary).count() == primaries.len())
            })?;
            progress()
        };
        match disconnect {
            true => project.while_disconnected(failed, failover)?,
            false => project.while_stopped(failed, failover)?,
        }
    }
    wait_until_healthy(project)
}

fn count(project: &Project, services: &[&str], command: &str, text: &str) -> usize {
    services
        .iter()
        .filter(|service| project.ask(service, command).contains(text))
        .count()
}

fn wait_for_cluster(project: &Project) -> Result<()> {
    poll_slowly("every primary has an in-sync replica", || {
        let is_protected = |node: &&str| {
            project.ask(node, "INFO replication").contains("role:master")
                && project
                    .ask(node, "CLUSTER INFO")
                    .contains("cluster_in_sync_replicas:1")
        };
        Ok(count(project, &NODES, "CLUSTER INFO", "cluster_state:ok") == 6
            && count(project, &NODES, "INFO replication", "master_link_status:up") == 3
            && NODES.into_iter().filter(is_protected).count() == 3)
    })
}

fn wait_for_sentinels(project: &Project) -> Result<()> {
    poll_slowly("every sentinel knows two connected replicas", || {
        Ok(
            count(project, &SERVERS, "INFO replication", "master_link_status:up") == 2
                && count(
                    project,
                    &SENTINELS,
                    "INFO sentinel",
                    "status=ok,address=127.0.0.1:",
                ) == 3
                && count(project, &SENTINELS, "INFO sentinel", "slaves=2,sentinels=3") == 3,
        )
    })
}
