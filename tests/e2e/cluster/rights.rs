//! Tests that a node that is behind never decides on rights.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use holdfast_tests::ask::text;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Formation, Setup};
use holdfast_tests::ports::free_port;
use holdfast_tests::wait::wait_until;

const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than the requests to a frozen node take to time out, which a test could mistake for the wait for its lease.
const LONG_NODE_TIMEOUT: Duration = Duration::from_secs(8);
const DIRECTIVES: &[(&str, &str)] = &[("cluster-node-timeout", "3000")];
const CREATE_APP: &str = "ACL SETUSER app on >pw ~* &* +@all -@admin";

fn logged_in(mut client: Client, user: &str) -> Result<Client> {
    client.text(&["AUTH", user, "pw"])?;
    Ok(client)
}

/// Fails unless the command gets an error, or its connection is closed.
fn ensure_refused(client: &mut Client, line: &str) -> Result<()> {
    let reply = client.command(line);
    ensure!(
        !reply.as_ref().is_ok_and(|reply| !reply.is_error()),
        "{line}: {reply:?}"
    );
    Ok(())
}

fn wait_for_voters(nodes: &Cluster) -> Result<()> {
    wait_until("all nodes vote", || {
        Ok(nodes.cluster_info(1, "cluster_raft_voters")? == "3")
    })
}

#[test]
fn a_deletion_outwaits_a_frozen_node_only_once() -> Result<()> {
    let mut nodes = Cluster::without_slots(3, DIRECTIVES)?;
    wait_for_voters(&nodes)?;
    nodes[0].ok(CREATE_APP)?;
    let frozen = (nodes.leader().unwrap_or(0) + 1) % 3;
    let other = (frozen + 1) % 3;
    let mut app = logged_in(nodes[frozen].connect()?, "app")?;
    nodes.stop(frozen)?;
    let began = Instant::now();
    ensure!(text(&mut nodes[other].connect()?, "ACL DELUSER app")? == ":1");
    ensure!(began.elapsed() >= NODE_TIMEOUT, "the frozen node may still serve");
    wait_until("a node that is long gone delays nothing", || {
        let began = Instant::now();
        nodes[other].ok("ACL SETUSER default -monitor")?;
        Ok(began.elapsed() < NODE_TIMEOUT)
    })?;
    app.send(&["PUBLISH", "news", "1"])?;
    nodes.resume(frozen)?;
    let reply = app.receive();
    ensure!(!reply.as_ref().is_ok_and(|reply| !reply.is_error()), "{reply:?}");
    Ok(())
}

/// Returns a cluster that has the user `app`, a frozen node, and a running node. Neither of the two is the leader.
fn cluster_with_a_frozen_node() -> Result<(Cluster, usize, usize)> {
    let mut nodes = Cluster::without_slots(5, &[("cluster-node-timeout", "8000")])?;
    wait_until("all nodes vote", || {
        Ok(nodes.cluster_info(1, "cluster_raft_voters")? == "5")
    })?;
    nodes[0].ok(CREATE_APP)?;
    let frozen = (nodes.leader().unwrap_or(0) + 1) % 5;
    nodes.stop(frozen)?;
    Ok((nodes, frozen, (frozen + 1) % 5))
}

#[test]
fn a_deletion_outwaits_a_node_that_does_not_know_of_its_removal() -> Result<()> {
    let (nodes, frozen, other) = cluster_with_a_frozen_node()?;
    let began = Instant::now();
    nodes[other].ok(&format!("CLUSTER FORGET {}", nodes.id(frozen)))?;
    ensure!(text(&mut nodes[other].connect()?, "ACL DELUSER app")? == ":1");
    ensure!(
        began.elapsed() >= LONG_NODE_TIMEOUT,
        "the frozen node may still serve"
    );
    wait_until("an old removal delays nothing", || {
        let began = Instant::now();
        nodes[other].ok("ACL SETUSER default -monitor")?;
        Ok(began.elapsed() < LONG_NODE_TIMEOUT)
    })
}

#[test]
fn a_deletion_outwaits_a_frozen_node_when_its_own_node_is_removed() -> Result<()> {
    let (nodes, _, leaving) = cluster_with_a_frozen_node()?;
    let (began, staying) = (Instant::now(), (leaving + 1) % 5);
    let mut admin = nodes[leaving].connect()?;
    admin.send(&["ACL", "DELUSER", "app"])?;
    wait_until("the deletion is committed", || {
        Ok(logged_in(nodes[leaving].connect()?, "app").is_err())
    })?;
    nodes[staying].ok(&format!("CLUSTER FORGET {}", nodes.id(leaving)))?;
    ensure!(!admin.receive()?.is_error());
    ensure!(
        began.elapsed() >= LONG_NODE_TIMEOUT,
        "the frozen node may still serve"
    );
    Ok(())
}

#[test]
fn a_deletion_outwaits_a_node_that_was_removed_before_a_restart() -> Result<()> {
    let (mut nodes, frozen, other) = cluster_with_a_frozen_node()?;
    let began = Instant::now();
    nodes[other].ok(&format!("CLUSTER FORGET {}", nodes.id(frozen)))?;
    nodes[other].ok("CLUSTER SAVECONFIG")?;
    nodes.terminate(other)?;
    nodes.restart_node(other)?;
    ensure!(text(&mut nodes[other].connect()?, "ACL DELUSER app")? == ":1");
    ensure!(
        began.elapsed() >= LONG_NODE_TIMEOUT,
        "the frozen node may still serve"
    );
    Ok(())
}

#[test]
fn a_deletion_outwaits_a_node_that_has_returned_and_failed_again_unnoticed() -> Result<()> {
    let (mut nodes, flapping, absent) = cluster_with_a_frozen_node()?;
    let witness = (absent + 1) % 5;
    let wait_for_failure = |nodes: &Cluster, node: usize| {
        wait_until("the node has failed", || {
            let list = nodes.ask(witness, "CLUSTER NODES")?;
            Ok(list
                .lines()
                .any(|line| line.starts_with(nodes.id(node)) && line.contains(",fail ")))
        })
    };
    // This reply takes until the first lease has ended.
    nodes[absent].ok("ACL SETUSER default -monitor")?;
    nodes.stop(absent)?;
    wait_for_failure(&nodes, absent)?;
    nodes.resume(flapping)?;
    let mut app = logged_in(nodes[flapping].connect()?, "app")?;
    wait_until("the node has a new lease", || {
        Ok(text(&mut app, "DBSIZE")? == ":0")
    })?;
    nodes.stop(flapping)?;
    let began = Instant::now();
    wait_for_failure(&nodes, flapping)?;
    nodes.resume(absent)?;
    ensure!(text(&mut nodes[absent].connect()?, "ACL DELUSER app")? == ":1");
    ensure!(
        began.elapsed() >= LONG_NODE_TIMEOUT,
        "the frozen node may still serve"
    );
    Ok(())
}

#[test]
fn only_one_of_several_simultaneous_changes_counts_as_the_creation_of_a_user() -> Result<()> {
    let (nodes, _, other) = cluster_with_a_frozen_node()?;
    let mut admins = [nodes[other].connect()?, nodes[other].connect()?];
    let began = Instant::now();
    for (admin, rule) in admins.iter_mut().zip(["+publish", "-publish"]) {
        admin.send(&["ACL", "SETUSER", "new", rule])?;
    }
    for admin in &mut admins {
        ensure!(!admin.receive()?.is_error());
    }
    ensure!(
        began.elapsed() >= LONG_NODE_TIMEOUT,
        "neither change has waited for the frozen node"
    );
    Ok(())
}

#[test]
fn a_node_without_a_leader_serves_only_operators_and_checks_logins_later() -> Result<()> {
    let mut nodes = Cluster::without_slots(3, DIRECTIVES)?;
    wait_for_voters(&nodes)?;
    nodes[0].ok(CREATE_APP)?;
    let mut subscriber = logged_in(nodes[0].connect()?, "app")?;
    subscriber.command("SUBSCRIBE news")?;
    nodes.kill(1);
    nodes.kill(2);
    let closed = subscriber.receive_within(5 * NODE_TIMEOUT);
    ensure!(closed.is_err(), "the subscriber stays connected");

    // The password changes while node 0 is down, and node 0 then starts alone.
    nodes.kill(0);
    nodes.restart_node(1)?;
    nodes.restart_node(2)?;
    wait_until("the password changes", || {
        Ok(text(&mut nodes[1].connect()?, "ACL SETUSER app resetpass >new")? == "+OK")
    })?;
    nodes.stop(1)?;
    nodes.stop(2)?;
    nodes.restart_node(0)?;
    let mut app = logged_in(nodes[0].connect()?, "app")?;
    for line in ["KEYS *", "EVAL return(1) 0", "SUBSCRIBE news", "FUNCTION FLUSH"] {
        let reply = text(&mut app, line)?;
        ensure!(
            reply.starts_with("-CLUSTERDOWN This node reaches no leader"),
            "{line}: {reply}"
        );
    }
    ensure!(text(&mut app, "CLUSTER INFO")?.contains("cluster_state:fail"));
    ensure!(
        text(&mut nodes[0].connect()?, "DBSIZE")? == ":0",
        "an operator can inspect the node"
    );
    nodes.resume(1)?;
    nodes.resume(2)?;
    wait_until("the login with the old password ends", || {
        Ok(app.command("PING").is_err())
    })
}

#[test]
#[ignore = "needs root"]
fn a_node_with_a_full_disk_does_not_serve_a_deleted_user() -> Result<()> {
    let mut nodes = Cluster::start(Setup::nodes(3, Formation::Met, DIRECTIVES).small_disk(8192))?;
    wait_for_voters(&nodes)?;
    nodes[1].ok("CLUSTER ADDSLOTSRANGE 0 16383")?;
    let port = free_port()?;
    nodes.set_at_next_start(0, "standalone-port", &port.to_string());
    nodes.kill(0);
    nodes.restart_node(0)?;
    nodes.wait_until_ok()?;
    nodes[1].ok("ACL SETUSER boss on >pw ~* &* +@all")?;
    let standalone = || logged_in(Client::connect(([127, 0, 0, 1], port).into())?, "boss");
    let mut old = standalone()?;
    ensure!(text(&mut old, "SET k v")? == "+OK");
    nodes.disk()?.fill()?;
    let mut version = 0;
    wait_until("the node is behind", || {
        version += 1;
        let padding = "x".repeat(200_000);
        let code = format!(
            "#!lua name=l\nredis.register_function('f', function() return {version} end) --{padding}"
        );
        nodes[1].call(&["FUNCTION", "LOAD", "REPLACE", &code])?;
        Ok(nodes[0]
            .text(&["CLUSTER", "INFO"])?
            .contains("cluster_raft_last_write_status:err"))
    })?;
    ensure!(text(&mut nodes[1].connect()?, "ACL DELUSER boss")? == ":1");
    ensure_refused(&mut old, "GET k")?;
    if let Ok(mut new) = standalone() {
        ensure_refused(&mut new, "GET k")?;
    }
    ensure!(
        nodes
            .cluster_info(0, "cluster_fail_reason")?
            .contains("cannot write")
    );
    let mut boss = logged_in(nodes[0].connect()?, "boss")?;
    for line in [
        "PUBLISH news 1",
        "KEYS *",
        "MONITOR",
        "ACL SETUSER boss on",
        "CLUSTER DELSLOTS 1",
    ] {
        let reply = text(&mut boss, line)?;
        ensure!(
            reply.contains("cannot write its cluster-config-file"),
            "{line}: {reply}"
        );
    }
    nodes[0].ok("CONFIG SET loglevel notice")
}

#[test]
#[ignore = "needs root"]
fn a_cut_off_node_admits_a_deleted_administrator_only_from_its_own_machine() -> Result<()> {
    let mut nodes = Cluster::start(Setup::nodes(3, Formation::Met, DIRECTIVES).on_hosts())?;
    wait_for_voters(&nodes)?;
    nodes.ask(0, "ACL SETUSER boss on >pw ~* &* +@all")?;
    let connect = nodes.connect_from(nodes.clients(), 10 * NODE_TIMEOUT);
    let mut remote = logged_in(connect(nodes.address(0))?, "boss")?;
    // Node 0 cannot tell whether the other two have deleted the user.
    nodes.kill(1);
    nodes.kill(2);
    wait_until("the node stops trusting its users", || {
        Ok(text(&mut remote, "DBSIZE")?.contains("connect from its own machine"))
    })?;
    ensure!(text(&mut remote, "CLUSTER FAILOVER TAKEOVER")?.starts_with("-CLUSTERDOWN"));
    ensure!(text(&mut logged_in(nodes.connect(0)?, "boss")?, "DBSIZE")? == ":0");
    ensure!(
        text(&mut connect(nodes.address(0))?, "DBSIZE")? == ":0",
        "the default user is configured"
    );
    Ok(())
}

#[test]
fn a_cut_off_node_admits_no_peer_with_a_password_that_may_have_been_removed() -> Result<()> {
    let mut nodes = Cluster::without_slots(3, &[DIRECTIVES[0], ("masterauth", "replication")])?;
    wait_for_voters(&nodes)?;
    nodes[0].ok("ACL SETUSER boss on >pw ~* &* +@all")?;
    nodes[0].ok(CREATE_APP)?;
    nodes.kill(1);
    nodes.kill(2);
    let mut app = logged_in(nodes[0].connect()?, "app")?;
    wait_until("the node stops trusting its users", || {
        Ok(text(&mut app, "DBSIZE")?.starts_with("-CLUSTERDOWN This node reaches no leader"))
    })?;
    let thief = Cluster::single(&[("masterauth", "pw")])?;
    let reply = text(&mut thief[0].connect()?, &nodes[0].meet_command())?;
    ensure!(reply.contains("rejected this node"), "{reply}");
    Ok(())
}

#[test]
fn an_anonymous_client_cannot_choose_a_password_beside_a_protected_node() -> Result<()> {
    let nodes = Cluster::without_slots(2, DIRECTIVES)?;
    nodes[1].ok("CONFIG SET requirepass secret")?;
    let reply = text(&mut nodes[0].connect()?, "CONFIG SET requirepass mine")?;
    ensure!(reply.contains("give this node the same password"), "{reply}");
    nodes[0].ok("CONFIG SET requirepass secret")
}

#[test]
fn a_user_is_deleted_through_a_node_that_does_not_know_it() -> Result<()> {
    let mut nodes = Cluster::without_slots(2, DIRECTIVES)?;
    let file = nodes.data_dir(1).join("users.acl");
    std::fs::write(&file, "user app on >pw ~* +@all\n")?;
    nodes.set_at_next_start(1, "aclfile", &file.to_string_lossy());
    nodes.terminate(1)?;
    nodes.restart_node(1)?;
    logged_in(nodes[1].connect()?, "app")?;
    wait_until("the user is deleted", || {
        Ok(text(&mut nodes[0].connect()?, "ACL DELUSER app")? == ":0")
    })?;
    wait_until("the login fails", || {
        Ok(logged_in(nodes[1].connect()?, "app").is_err())
    })
}

#[test]
fn an_anonymous_client_cannot_administer_a_protected_node_through_a_standalone_port() -> Result<()> {
    let nodes = Cluster::start(Setup::standalone(1, 1))?;
    nodes[1].ok("CONFIG SET masterauth secret")?;
    nodes[0].ok("CONFIG SET requirepass secret")?;
    let mut stranger = nodes.connect_standalone(1)?;
    ensure_refused(&mut stranger, "CONFIG GET requirepass")?;
    for line in ["MULTI", "GET a", "CONFIG GET requirepass"] {
        stranger.command(line)?;
    }
    ensure_refused(&mut stranger, "EXEC")?;
    ensure!(stranger.call(&["CONFIG", "SET", "requirepass", ""])?.is_error());
    ensure_refused(&mut nodes[0].connect()?, "PING")?;
    ensure!(text(&mut stranger, "SET a 1")? == "+OK");
    // The restriction ends when the entry node has the password too.
    nodes[1].ok("CONFIG SET requirepass secret")?;
    let mut admin = nodes.connect_standalone(1)?;
    admin.text(&["AUTH", "secret"])?;
    ensure!(text(&mut admin, "CONFIG GET requirepass")?.contains("secret"));
    Ok(())
}

#[test]
fn the_client_that_sets_the_first_password_through_a_standalone_port_can_continue() -> Result<()> {
    let nodes = Cluster::start(Setup::standalone(1, 1))?;
    let mut admin = nodes.connect_standalone(1)?;
    for name in ["requirepass", "masterauth"] {
        ensure!(text(&mut admin, &format!("CONFIG SET {name} secret"))? == "+OK");
    }
    ensure_refused(&mut nodes[0].connect()?, "PING")?;
    ensure_refused(&mut nodes[1].connect()?, "PING")
}

#[test]
fn a_node_that_joins_ends_the_logins_that_the_cluster_does_not_accept() -> Result<()> {
    let bus = ("cluster-bus-secret", "a-secret-for-the-bus");
    let (member, newcomer) = (&Cluster::single(&[bus])?[0], &Cluster::single(&[bus])?[0]);
    member.ok("CLUSTER ADDSLOTSRANGE 0 16383")?;
    member.ok(CREATE_APP)?;
    member.ok("ACL SETUSER default >pw")?;
    newcomer.ok(&format!("{CREATE_APP} >revoked"))?;
    let (mut anonymous, mut thief, mut sender) =
        (newcomer.connect()?, newcomer.connect()?, newcomer.connect()?);
    anonymous.text(&["PING"])?;
    thief.text(&["AUTH", "app", "revoked"])?;
    let mut app = logged_in(newcomer.connect()?, "app")?;
    ensure!(text(&mut sender, &member.meet_command())? == "+OK");
    wait_until("the node has the cluster's users", || {
        Ok(newcomer.call(&["PING"]).is_ok_and(|reply| reply.is_error()))
    })?;
    for client in [&mut anonymous, &mut thief, &mut sender] {
        ensure_refused(client, "PING")?;
    }
    ensure!(text(&mut app, "PING")? == "+PONG");
    Ok(())
}

#[test]
fn a_node_that_joins_keeps_only_the_users_of_its_files() -> Result<()> {
    let mut nodes = Cluster::without_slots(2, DIRECTIVES)?;
    let file = nodes.data_dir(1).join("users.acl");
    std::fs::write(&file, "user filed on >pw +ping\n")?;
    nodes.set_at_next_start(1, "aclfile", &file.to_string_lossy());
    nodes.terminate(1)?;
    nodes.restart_node(1)?;
    let (member, newcomer) = (&Cluster::one_owner(1, &[])?[0], &nodes[1]);
    newcomer.ok("ACL SETUSER saved on >pw +ping")?;
    newcomer.ok("ACL SAVE")?;
    newcomer.ok("ACL SETUSER earlier on >pw +ping")?;
    newcomer.ok("CLUSTER RESET")?;
    logged_in(newcomer.connect()?, "earlier")?;
    newcomer.ok("ACL SETUSER outside on >pw +ping")?;
    newcomer.ok("ACL SETUSER filed resetpass >new")?;
    let mut outside = logged_in(newcomer.connect()?, "outside")?;
    newcomer.meet(member)?;
    // This user shows that the node has applied the cluster's state.
    member.ok(CREATE_APP)?;
    wait_until("the node has the cluster's users", || {
        Ok(logged_in(newcomer.connect()?, "app").is_ok())
    })?;
    for login in ["earlier pw", "outside pw", "filed pw"] {
        ensure_refused(&mut newcomer.connect()?, &format!("AUTH {login}"))?;
    }
    ensure_refused(&mut outside, "PING")?;
    newcomer.connect()?.text(&["AUTH", "filed", "new"])?;
    logged_in(newcomer.connect()?, "saved").map(drop)
}

#[test]
fn a_node_that_others_join_keeps_its_users() -> Result<()> {
    let nodes = Cluster::without_slots(2, DIRECTIVES)?;
    let (founder, newcomer) = (&nodes[1], &Cluster::single(&[])?[0]);
    founder.ok(CREATE_APP)?;
    founder.ok("CLUSTER RESET")?;
    founder.ok("CLUSTER ADDSLOTSRANGE 0 16383")?;
    newcomer.meet(founder)?;
    // The founder applies this user after it has seen the new node.
    founder.ok("ACL SETUSER later")?;
    logged_in(founder.connect()?, "app").map(drop)
}

#[test]
fn a_join_does_not_open_a_node_that_only_commands_have_closed() -> Result<()> {
    let bus = ("cluster-bus-secret", "a-secret-for-the-bus");
    let (member, newcomer) = (&Cluster::one_owner(1, &[bus])?[0], &Cluster::single(&[bus])?[0]);
    member.ok(CREATE_APP)?;
    newcomer.ok("ACL SETUSER boss on >pw ~* &* +@all")?;
    let mut boss = logged_in(newcomer.connect()?, "boss")?;
    ensure!(text(&mut boss, "ACL SETUSER default off")? == "+OK");
    ensure!(text(&mut boss, &member.meet_command())? == "+OK");
    wait_until("the node has the cluster's users", || {
        Ok(newcomer.log().contains("These users are unknown to the cluster"))
    })?;
    ensure!(text(&mut boss, "PING")? == "+PONG");
    ensure_refused(&mut newcomer.connect()?, "PING")
}

#[test]
fn a_confirmed_password_survives_the_crash_of_all_nodes() -> Result<()> {
    // The periodic write of the commit index is rare with this failover time.
    let directives = [("cluster-failover-time", "5000")];
    for count in [1, 3] {
        let mut nodes = Cluster::without_slots(count, &directives)?;
        nodes[0].ok("ACL SETUSER default >pw")?;
        (0..count).for_each(|node| nodes.kill(node));
        for node in 0..count {
            nodes.restart_node(node)?;
            ensure_refused(&mut nodes[node].connect()?, "PING")?;
            nodes.kill(node);
        }
    }
    Ok(())
}

#[test]
fn commands_for_the_keys_of_a_slot_need_all_databases() -> Result<()> {
    let nodes = Cluster::one_owner(1, &[("cluster-databases", "2")])?;
    nodes[0].ok("ACL SETUSER app on >pw ~* +@all db=0")?;
    let mut app = logged_in(nodes[0].connect()?, "app")?;
    for line in [
        "CLUSTER FLUSHSLOT 1",
        "TRIMSLOTS RANGES 1 1 1",
        "CLUSTER MIGRATESLOTS SLOTSRANGE 1 1 NODE other",
        "CLUSTER CANCELSLOTMIGRATIONS",
        "CLUSTER MIGRATION IMPORT 1 1",
    ] {
        let reply = text(&mut app, line)?;
        ensure!(
            reply == "-NOPERM No permissions to access database",
            "{line}: {reply}"
        );
    }
    nodes[0].ok("ACL SETUSER app alldbs")?;
    ensure!(text(&mut app, "CLUSTER FLUSHSLOT 1")? == "+OK");
    Ok(())
}
