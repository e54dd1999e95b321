//! Tests that a change to users, functions or settings on one node reaches the whole cluster, including nodes that were
//! down at the time.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_tests::ask::number;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::ports::free_port;
use holdfast_tests::reply::Reply;
use holdfast_tests::wait::wait_until;

const CODE: &str = "#!lua name=shop\nredis.register_function('price', function() return 7 end)";
const NEWER: &str = "#!lua name=shop\nredis.register_function('price', function() return 8 end)";
const OTHER: &str = "#!lua name=other\nredis.register_function('other', function() return 1 end)";

/// Waits until the command's reply satisfies `condition` on every node.
fn everywhere(nodes: &[Node], words: &[&str], condition: impl Fn(&Reply) -> bool) -> Result<()> {
    wait_until(&format!("{words:?} on all nodes"), || {
        for node in nodes {
            if !condition(&node.call(words)?) {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

fn error(node: &Node, words: &[&str]) -> Result<String> {
    match node.call(words)? {
        Reply::Error(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        reply => anyhow::bail!("{words:?}: {reply:?}"),
    }
}

fn libraries(node: &Node) -> Result<Vec<String>> {
    let reply = node.call(&["FUNCTION", "LIST"])?;
    let names = reply.elements().unwrap_or_default().into_iter().map(|library| {
        let fields = library.elements().unwrap_or_default();
        fields
            .get(1)
            .and_then(|name| name.text())
            .unwrap_or_default()
            .to_owned()
    });
    Ok(names.collect())
}

fn wait_for_libraries(nodes: &[Node], wanted: &[&str]) -> Result<()> {
    wait_until(&format!("libraries {wanted:?} on all nodes"), || {
        for node in nodes {
            if libraries(node)? != wanted {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

#[test]
fn a_user_is_the_same_on_all_nodes_and_passwords_are_nowhere() -> Result<()> {
    let mut nodes = Cluster::without_slots(3, &[("cluster-node-timeout", "3000")])?;
    let secret = "a-password-in-plain-text";
    let rule = format!(">{secret}");
    let set = [
        "ACL",
        "SETUSER",
        "ann",
        "on",
        &rule,
        "~shop:*",
        "+@read",
        "+acl|deluser",
        "+subscribe",
        "&*",
    ];
    assert_eq!(nodes[0].text(&set)?, "OK");
    everywhere(&nodes, &["AUTH", "ann", secret], |reply| {
        reply.text() == Some("OK")
    })?;
    let lines: Vec<Reply> = nodes
        .iter()
        .map(|node| node.call(&["ACL", "LIST"]))
        .collect::<Result<_>>()?;
    ensure!(lines.iter().all(|line| *line == lines[0]), "{lines:?}");
    for node in nodes.iter() {
        for file in std::fs::read_dir(node.dir())? {
            let bytes = std::fs::read(file?.path())?;
            let found = bytes
                .windows(secret.len())
                .any(|window| window == secret.as_bytes());
            ensure!(!found, "a file has the password");
        }
    }
    // New rules are added to the user's existing rules, even if those were set through another node.
    assert_eq!(
        nodes[1].text(&["ACL", "SETUSER", "ann", "+get", "~other:*"])?,
        "OK"
    );
    everywhere(&nodes, &["ACL", "LIST"], |reply| {
        reply.lines().iter().any(|line| line.contains("~shop:* ~other:*"))
    })?;
    let wrong = error(&nodes[2], &["ACL", "SETUSER", "ann", "+nonsense"])?;
    assert!(
        wrong.starts_with("ERR Error in ACL SETUSER modifier '+nonsense'"),
        "{wrong}"
    );

    // Scenario: the user `ann` runs `ACL DELUSER ann` on node 0. Node 1 has a Pub/Sub connection for that user, and
    // node 2 is down. The deletion must reach both nodes.
    let mut listener = nodes[1].connect()?;
    listener.call(&["AUTH", "ann", secret])?;
    listener.call(&["SUBSCRIBE", "news"])?;
    let mut own = nodes[0].connect()?;
    own.call(&["AUTH", "ann", secret])?;
    nodes.kill(2);
    assert_eq!(own.call(&["ACL", "DELUSER", "ann", "nobody"])?, Reply::Integer(1));
    ensure!(own.receive().is_err(), "its reply came before its end");
    listener.set_timeout(Duration::from_secs(30));
    ensure!(
        listener.receive().is_err(),
        "the user's connections end on all nodes"
    );
    nodes.restart_on_new_port(2)?;
    everywhere(&nodes, &["ACL", "GETUSER", "ann"], Reply::is_null)?;
    assert_eq!(nodes[1].call(&["ACL", "DELUSER", "ann"])?, Reply::Integer(0));
    assert_eq!(
        error(&nodes[1], &["ACL", "DELUSER", "default"])?,
        "ERR The 'default' user cannot be removed"
    );
    Ok(())
}

#[test]
fn deletions_override_files_and_file_loads_are_cluster_wide() -> Result<()> {
    let mut nodes = Cluster::without_slots(3, &[])?;
    for node in 0..nodes.count() {
        std::fs::write(nodes[node].dir().join("users.acl"), "")?;
        nodes.set_at_next_start(node, "aclfile", "users.acl");
        nodes.restart_on_new_port(node)?;
    }
    let file = nodes[0].dir().join("users.acl");
    std::fs::write(
        &file,
        "user default on nopass ~* &* +@all\nuser bob on nopass ~b:* +get\n",
    )?;
    assert_eq!(nodes[0].text(&["ACL", "LOAD"])?, "OK");
    everywhere(&nodes, &["AUTH", "bob", "x"], |reply| reply.text() == Some("OK"))?;
    // Every node can save its own ACL file and restart from it.
    for node in nodes.iter() {
        assert_eq!(node.text(&["ACL", "SAVE"])?, "OK");
        ensure!(std::fs::read_to_string(node.dir().join("users.acl"))?.contains("user bob on nopass"));
    }
    assert_eq!(nodes[1].call(&["ACL", "DELUSER", "bob"])?, Reply::Integer(1));
    everywhere(&nodes, &["ACL", "GETUSER", "bob"], Reply::is_null)?;
    nodes.restart_on_new_port(2)?; // this node's ACL file still lists the user
    // The deleted user may briefly reappear, so poll. The restarted node applies the deletion only after learning that
    // the Raft entry is committed.
    everywhere(&nodes, &["ACL", "GETUSER", "bob"], Reply::is_null)?;
    // If the ACL file has an invalid line, ACL LOAD changes nothing on any node. It does not even delete the users that
    // are missing from the file.
    std::fs::write(&file, "user eve on nopass ~* +@all\nuser broken nonsense\n")?;
    let text = error(&nodes[0], &["ACL", "LOAD"])?;
    assert!(text.contains("users.acl:2"), "{text}");
    for node in nodes.iter() {
        ensure!(node.call(&["ACL", "GETUSER", "eve"])?.is_null());
    }
    Ok(())
}

#[test]
fn functions_are_cluster_wide_and_may_be_loaded_on_each_node() -> Result<()> {
    let mut nodes = Cluster::without_slots(3, &[])?;
    for node in nodes.iter() {
        // Send FUNCTION LOAD to every node, as clients written for Redis Cluster do.
        assert_eq!(node.text(&["FUNCTION", "LOAD", CODE])?, "shop");
        wait_for_libraries(&nodes, &["shop"])?;
    }
    for node in nodes.iter() {
        assert_eq!(
            error(node, &["FUNCTION", "LOAD", CODE])?,
            "ERR Library 'shop' already exists"
        );
    }
    assert_eq!(
        error(&nodes[1], &["FUNCTION", "LOAD", NEWER])?,
        "ERR Library 'shop' already exists"
    );
    assert_eq!(nodes[1].text(&["FUNCTION", "LOAD", "REPLACE", NEWER])?, "shop");
    everywhere(&nodes, &["FUNCTION", "LIST", "WITHCODE"], |reply| {
        reply.lines().iter().any(|line| line.contains("return 8"))
    })?;
    let clash = OTHER.replace("'other'", "'PRICE'");
    assert_eq!(
        error(&nodes[2], &["FUNCTION", "LOAD", &clash])?,
        "ERR Function PRICE already exists"
    );
    let broken = error(&nodes[0], &["FUNCTION", "LOAD", "#!lua name=x\nnonsense("])?;
    assert!(broken.starts_with("ERR Error compiling function"), "{broken}");
    // Test FUNCTION DUMP and FUNCTION RESTORE, because `redis-cli --cluster add-node` uses them.
    assert_eq!(nodes[0].text(&["FUNCTION", "LOAD", OTHER])?, "other");
    wait_for_libraries(&nodes, &["other", "shop"])?;
    let dump = nodes[0].call(&["FUNCTION", "DUMP"])?;
    let dump = dump.bytes().unwrap_or_default().to_vec();
    nodes.kill(2);
    for node in &nodes[..2] {
        assert_eq!(node.text(&["FUNCTION", "DELETE", "other"])?, "OK");
        wait_for_libraries(&nodes[..2], &["shop"])?;
    }
    assert_eq!(
        error(&nodes[1], &["FUNCTION", "DELETE", "other"])?,
        "ERR Library not found"
    );
    nodes.restart_on_new_port(2)?;
    wait_for_libraries(&nodes, &["shop"])?;
    let restore = |node: &Node, policy: &str| -> Result<Reply> {
        let words: [&[u8]; 4] = [b"FUNCTION", b"RESTORE", &dump, policy.as_bytes()];
        node.connect()?.call(&words)
    };
    assert!(restore(&nodes[2], "APPEND")?.is_error(), "shop is there");
    assert_eq!(restore(&nodes[2], "REPLACE")?.text(), Some("OK"));
    wait_for_libraries(&nodes, &["other", "shop"])?;
    assert_eq!(nodes[0].text(&["FUNCTION", "FLUSH"])?, "OK");
    wait_for_libraries(&nodes, &[])?;
    assert_eq!(restore(&nodes[1], "FLUSH")?.text(), Some("OK"));
    wait_for_libraries(&nodes, &["other", "shop"])?;
    // A cluster-wide change is rejected inside MULTI, because a transaction cannot wait for other nodes.
    let mut client = nodes[0].connect()?;
    client.command("MULTI")?;
    client.command("FUNCTION FLUSH")?;
    let replies = client.command("EXEC")?;
    let text = format!("{replies:?}");
    assert!(text.contains("it cannot be part of a transaction"), "{text}");
    wait_for_libraries(&nodes, &["other", "shop"])
}

#[test]
fn functions_of_a_file_become_the_clusters_and_do_not_come_back_once_deleted() -> Result<()> {
    // Start with a standalone server that has a library in its snapshot.
    let mut nodes = Cluster::single(&[("cluster-enabled", "no")])?;
    assert_eq!(nodes[0].text(&["FUNCTION", "LOAD", CODE])?, "shop");
    assert_eq!(nodes[0].text(&["SAVE"])?, "OK");
    nodes.set_at_next_start(0, "cluster-enabled", "yes");
    nodes.restart_on_new_port(0)?;
    nodes.add_node(&[])?;
    // The library must be loaded before CLUSTER MEET. MEET can make either node join the other's cluster, and the
    // library must survive either way.
    wait_until("the library is there", || Ok(libraries(&nodes[0])? == ["shop"]))?;
    assert_eq!(nodes[0].text(&["FUNCTION", "LOAD", OTHER])?, "other");
    nodes[0].meet(&nodes[1])?;
    wait_for_libraries(&nodes, &["other", "shop"])?;
    assert_eq!(nodes[1].text(&["FUNCTION", "FLUSH"])?, "OK");
    wait_for_libraries(&nodes, &[])?;
    nodes.restart_on_new_port(0)?; // this node's snapshot still has the library
    wait_for_libraries(&nodes, &[])
}

#[test]
fn a_kill_during_the_adoption_of_libraries_loses_none() -> Result<()> {
    const COUNT: usize = 300;
    let mut nodes = Cluster::single(&[("cluster-enabled", "no")])?;
    for n in 0..COUNT {
        let code = format!("#!lua name=l{n}\nredis.register_function('f{n}', function() return 1 end)");
        nodes[0].text(&["FUNCTION", "LOAD", &code])?;
    }
    nodes[0].ok("SAVE")?;
    nodes.set_at_next_start(0, "cluster-enabled", "yes");
    nodes.restart_on_new_port(0)?;
    let state = nodes.data_dir(0).join("nodes.conf");
    let library = b"register_function";
    wait_until("a library is in the cluster state", || {
        Ok(std::fs::read(&state)?
            .windows(library.len())
            .any(|part| part == library))
    })?;
    nodes.restart_on_new_port(0)?;
    nodes[0].text(&["FUNCTION", "LOAD", OTHER])?;
    assert_eq!(libraries(&nodes[0])?.len(), COUNT + 1);
    Ok(())
}

#[test]
fn only_selected_settings_are_cluster_wide() -> Result<()> {
    let mut nodes = Cluster::without_slots(3, &[])?;
    nodes.kill(2);
    let set = [
        "CONFIG",
        "SET",
        "notify-keyspace-events",
        "KEA",
        "maxmemory",
        "300mb",
        "min-slaves-to-write",
        "0",
    ];
    assert_eq!(nodes[0].text(&set)?, "OK");
    nodes.restart_on_new_port(2)?;
    everywhere(&nodes, &["CONFIG", "GET", "notify-keyspace-events"], |reply| {
        reply.lines().iter().any(|line| line.contains("AKE"))
    })?;
    let maxmemory = |node: &Node| node.call(&["CONFIG", "GET", "maxmemory"]);
    ensure!(
        maxmemory(&nodes[0])? != maxmemory(&nodes[1])?,
        "it is one node's own"
    );
    // All settings are validated together before any is sent to other nodes.
    let wrong = [
        "CONFIG",
        "SET",
        "maxmemory-policy",
        "allkeys-lru",
        "notify-keyspace-events",
        "?",
    ];
    let text = error(&nodes[1], &wrong)?;
    assert!(
        text.starts_with("ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events')"),
        "{text}"
    );
    for node in nodes.iter() {
        let policy = node.call(&["CONFIG", "GET", "maxmemory-policy"])?;
        ensure!(
            policy.lines().iter().any(|line| line.contains("noeviction")),
            "{policy:?}"
        );
    }
    // Restart a node with a different value in its own configuration. The cluster-wide value must still apply.
    nodes.set_at_next_start(1, "notify-keyspace-events", "Ex");
    nodes.restart_on_new_port(1)?;
    everywhere(&nodes, &["CONFIG", "GET", "notify-keyspace-events"], |reply| {
        reply.lines().iter().any(|line| line.contains("AKE"))
    })
}

#[test]
fn config_set_changes_all_directives_or_none() -> Result<()> {
    let mut nodes = Cluster::without_slots(3, &[])?;
    nodes[0].text(&["ACL", "SETUSER", "default", "-monitor"])?;
    wait_until("all nodes vote", || {
        Ok(nodes[0].text(&["CLUSTER", "INFO"])?.contains("raft_voters:3"))
    })?;
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let state = |node: &Node| -> Result<_> {
        let get = |name| node.call(&["CONFIG", "GET", name]);
        Ok([
            get("maxmemory")?,
            get("maxmemory-policy")?,
            get("min-replicas-max-lag")?,
            node.call(&["ACL", "LIST"])?,
        ])
    };
    let before = state(&nodes[0])?;

    let text = error(
        &nodes[0],
        &words("CONFIG SET maxmemory-policy allkeys-lru bind 192.0.2.1"),
    )?;
    ensure!(text.contains("'bind') - set it in a separate command"), "{text}");

    let set = words(
        "CONFIG SET maxmemory 300mb maxmemory-policy allkeys-lru min-replicas-max-lag 7 requirepass pw",
    );
    (1..3).for_each(|node| nodes.kill(node));
    let text = error(&nodes[0], &set)?;
    ensure!(
        text.starts_with("CLUSTERDOWN CONFIG SET changed nothing"),
        "{text}"
    );
    assert_eq!(state(&nodes[0])?, before);
    // Nothing changes when the majority returns either. A later commit shows that earlier proposals have been applied.
    (1..3).try_for_each(|node| nodes.restart_on_new_port(node))?;
    wait_until("the cluster commits", || {
        Ok(!nodes[0]
            .call(&words("CONFIG SET busy-reply-threshold 4000"))?
            .is_error())
    })?;
    assert_eq!(state(&nodes[0])?, before);

    assert_eq!(nodes[0].text(&set)?, "OK");
    everywhere(&nodes, &["PING"], Reply::is_error)?;
    for (number, node) in nodes.iter().enumerate() {
        let mut client = node.connect()?;
        assert_eq!(client.command("AUTH pw")?, Reply::ok());
        let values = client
            .command("CONFIG GET maxmemory maxmemory-policy")?
            .lines()
            .concat();
        ensure!(
            values.contains("allkeys-lru") && values.contains("314572800") == (number == 0),
            "{values}"
        );
    }
    Ok(())
}

#[test]
fn the_raft_log_evicts_no_keys() -> Result<()> {
    let nodes = Cluster::without_slots(3, &[("maxmemory", "32mb"), ("maxmemory-policy", "allkeys-lru")])?;
    let node = &nodes[0];
    node.text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    wait_until("the cluster serves", || {
        Ok(!node.call(&["SET", "a", "1"])?.is_error())
    })?;
    let large = "x".repeat(200_000);
    ensure!(node.call(&["FT.DICTADD", "d", &large])? == Reply::Integer(1));
    for n in 0..10 {
        let term = format!("{}{n}", ["a", "z"][n % 2]);
        ensure!(node.call(&["FT.DICTADD", "d", &term])? == Reply::Integer(1));
    }
    everywhere(&nodes, &["FT.DICTDUMP", "d"], |reply| {
        reply.elements().is_some_and(|terms| terms.len() == 11)
    })?;

    // Each of these changes logs a whole library.
    let library = |name: &str, n: usize| {
        format!("#!lua name={name}\n--{n}{large}\nredis.register_function('{name}', function() return 1 end)")
    };
    for n in 0..8 {
        node.text(&["FUNCTION", "LOAD", "REPLACE", &library("big", n)])?;
    }
    ensure!(number(&mut node.connect()?, "stats", "evicted_keys")? == 0);
    wait_until("the key is kept", || {
        Ok(node.call(&["GET", "a"])?.text() == Some("1"))
    })?;

    let too_large = library("other", 0) + &" ".repeat(4 << 20);
    let refusal = error(node, &["FUNCTION", "LOAD", &too_large])?;
    ensure!(refusal.contains("raise maxmemory"), "{refusal}");
    Ok(())
}

#[test]
fn a_change_is_in_effect_on_all_nodes_when_it_is_answered() -> Result<()> {
    let nodes = Cluster::without_slots(3, &[])?;
    for round in 0..10 {
        let node = &nodes[round % 3];
        for (change, wanted) in [
            (["FUNCTION", "LOAD", CODE], 1),
            (["FUNCTION", "DELETE", "shop"], 0),
        ] {
            let start = std::time::Instant::now();
            ensure!(!node.call(&change)?.is_error());
            // The command gives up on a node that is this slow.
            let has_given_up = start.elapsed() >= Duration::from_secs(2);
            for other in nodes.iter() {
                ensure!(libraries(other)?.len() == wanted || has_given_up, "{change:?}");
            }
        }
    }
    Ok(())
}

#[test]
fn concurrent_changes_of_one_user_are_all_kept() -> Result<()> {
    let nodes = Cluster::without_slots(3, &[])?;
    let mut clients = nodes.iter().map(Node::connect).collect::<Result<Vec<_>>>()?;
    for round in 0..10 {
        for (node, client) in clients.iter_mut().enumerate() {
            client.send(&["ACL", "SETUSER", "ann", &format!("~own:{round}:{node}")])?;
        }
        for client in &mut clients {
            assert_eq!(client.receive()?, Reply::ok());
        }
    }
    everywhere(&nodes, &["ACL", "LIST"], |reply| {
        let users = reply.elements().unwrap_or_default();
        users
            .iter()
            .filter_map(|user| user.text())
            .any(|rules| rules.matches("~own:").count() == 30)
    })
}

/// Returns a connection that is logged in as `user` with the password `pw`.
fn log_in(node: &Node, user: &str) -> Result<Client> {
    let mut client = node.connect()?;
    client.text(&["AUTH", user, "pw"])?;
    Ok(client)
}

fn is_open(node: &Node) -> Result<bool> {
    Ok(!node.call(&["PING"])?.is_error())
}

/// Waits until the cluster's `default` user, which may not run FLUSHALL, is in effect on `node`.
fn wait_for_default_user(node: &Node) -> Result<()> {
    let mut client = log_in(node, "default")?;
    wait_until("the node has the cluster's default user", || {
        Ok(client.command("ACL LIST")?.lines().concat().contains("-flushall"))
    })
}

/// Runs a command that needs a majority, which may take a moment after a restart.
fn commit(client: &mut Client, line: &str) -> Result<()> {
    wait_until(line, || Ok(!client.command(line)?.is_error()))
}

#[test]
fn a_configured_password_closes_every_port_despite_an_open_user_in_the_cluster() -> Result<()> {
    let mut nodes = Cluster::single(&[])?;
    nodes[0].text(&["ACL", "SETUSER", "default", "-flushall"])?;
    let (standalone_port, admin_port) = (free_port()?, free_port()?);
    nodes.set_at_next_start(0, "standalone-port", &standalone_port.to_string());
    nodes.set_at_next_start(0, "admin-port", &admin_port.to_string());
    nodes.set_at_next_start(0, "requirepass", "pw");
    nodes.restart_on_new_port(0)?;
    wait_for_default_user(&nodes[0])?;
    ensure!(!is_open(&nodes[0])?, "the node needs no password");
    let mut standalone = Client::connect(([127, 0, 0, 1], standalone_port).into())?;
    ensure!(format!("{:?}", standalone.command("PING")?).starts_with("-NOAUTH"));
    let (mut admin, mut response) = (TcpStream::connect(("127.0.0.1", admin_port))?, String::new());
    admin.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    admin.read_to_string(&mut response)?;
    ensure!(response.starts_with("HTTP/1.1 401"), "{response}");
    wait_until("the log says what to do", || {
        Ok(nodes[0].log().contains("ACL SETUSER default on nopass"))
    })?;
    // Both commands open the node until its next start.
    for words in [
        &["ACL", "SETUSER", "default", "on", "nopass"][..],
        &["CONFIG", "SET", "requirepass", ""],
    ] {
        let mut client = log_in(&nodes[0], "default")?;
        wait_until("the cluster commits", || Ok(!client.call(words)?.is_error()))?;
        ensure!(is_open(&nodes[0])?, "{words:?}");
        nodes.restart_on_new_port(0)?;
        wait_for_default_user(&nodes[0])?;
        ensure!(!is_open(&nodes[0])?, "{words:?}");
    }
    Ok(())
}

#[test]
fn a_node_that_joins_keeps_its_password_until_all_nodes_have_one() -> Result<()> {
    let open = &Cluster::single(&[("masterauth", "pw")])?[0];
    open.text(&["ACL", "SETUSER", "default", "-flushall"])?;
    open.text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    let protected = &Cluster::single(&[("requirepass", "pw")])?[0];
    open.meet(protected)?;
    wait_for_default_user(protected)?;
    ensure!(!is_open(protected)?, "the new node needs no password");
    commit(&mut log_in(protected, "default")?, "ACL SETUSER default on >pw")?;
    wait_until("all nodes need the password", || Ok(!is_open(open)?))?;
    // A command on another node does not remove the configured password.
    commit(
        &mut log_in(open, "default")?,
        "ACL SETUSER default nopass -monitor",
    )?;
    let mut client = log_in(protected, "default")?;
    wait_until("the change arrives", || {
        Ok(client.command("ACL LIST")?.lines().concat().contains("-monitor"))
    })?;
    ensure!(is_open(open)? && !is_open(protected)?);
    Ok(())
}

#[test]
fn the_cluster_opens_no_user_that_the_acl_file_protects() -> Result<()> {
    let mut nodes = Cluster::without_slots(2, &[])?;
    for line in ["ACL SETUSER app on nopass +@all", "ACL SETUSER default -flushall"] {
        commit(&mut nodes[0].connect()?, line)?;
    }
    let file = "user default on >pw ~* &* +@all -flushall\nuser app on >pw +@all\n";
    std::fs::write(nodes[1].dir().join("users.acl"), file)?;
    nodes.set_at_next_start(1, "aclfile", "users.acl");
    nodes.restart_on_new_port(1)?;
    let mut client = log_in(&nodes[1], "app")?;
    // After this change, the node has applied all earlier ones.
    commit(&mut client, "ACL SETUSER other")?;
    let accepts_any_password =
        |node: &Node, user| Ok::<_, anyhow::Error>(!node.call(&["AUTH", user, "any"])?.is_error());
    for user in ["default", "app"] {
        ensure!(!accepts_any_password(&nodes[1], user)?, "{user} is open");
        ensure!(accepts_any_password(&nodes[0], user)?);
    }
    commit(&mut client, "ACL LOAD")?;
    wait_until("all nodes need the passwords", || {
        Ok(!is_open(&nodes[0])? && !accepts_any_password(&nodes[0], "app")?)
    })
}

fn accepts(node: &Node, user: &str, password: &str) -> Result<bool> {
    Ok(!node.call(&["AUTH", user, password])?.is_error())
}

/// Restarts a node with an ACL file.
fn restart_with_users(nodes: &mut Cluster, node: usize, file: &str) -> Result<()> {
    std::fs::write(nodes[node].dir().join("users.acl"), file)?;
    nodes.set_at_next_start(node, "aclfile", "users.acl");
    nodes.kill(node);
    nodes.restart_node(node)
}

#[test]
fn a_configured_login_yields_only_to_a_change_that_replaces_it() -> Result<()> {
    let mut nodes = Cluster::without_slots(2, &[("cluster-bus-secret", "a-secret-for-the-bus")])?;
    let mut client = nodes[0].connect()?;
    commit(&mut client, "ACL SETUSER ann on >pw")?;
    commit(&mut client, "ACL SETUSER default >stranger -flushall")?;
    std::fs::write(nodes[1].dir().join("users.acl"), "user ann off\n")?;
    nodes.set_at_next_start(1, "aclfile", "users.acl");
    nodes.set_at_next_start(1, "requirepass", "pw");
    nodes.kill(1);
    nodes.restart_node(1)?;
    wait_for_default_user(&nodes[1])?;
    ensure!(!accepts(&nodes[1], "default", "stranger")? && !accepts(&nodes[1], "ann", "pw")?);
    wait_until("the log says what to do", || {
        let log = nodes[1].log();
        Ok(log.contains("ACL SETUSER default resetpass >PASSWORD") && log.contains("ACL SETUSER ann on"))
    })?;
    let mut owner = log_in(&nodes[1], "default")?;
    commit(&mut owner, "ACL SETUSER default resetpass >pw")?;
    commit(&mut owner, "ACL SETUSER ann on >pw")?;
    ensure!(!accepts(&nodes[0], "default", "stranger")? && accepts(&nodes[1], "ann", "pw")?);
    // A rotation through another node replaces the configured password, also after a restart.
    commit(&mut client, "ACL SETUSER default resetpass >second")?;
    commit(&mut client, "CONFIG SET requirepass third")?;
    ensure!(accepts(&nodes[1], "default", "third")?);
    nodes.kill(1);
    nodes.restart_node(1)?;
    wait_until("the node has the newest password", || {
        accepts(&nodes[1], "default", "third")
    })?;
    ensure!(!accepts(&nodes[1], "default", "pw")?);
    Ok(())
}

#[test]
fn a_configured_password_stays_revoked_when_a_deleted_name_is_used_again() -> Result<()> {
    let mut nodes = Cluster::without_slots(2, &[])?;
    std::fs::write(nodes[1].dir().join("users.acl"), "user ann on >old +ping\n")?;
    nodes.set_at_next_start(1, "aclfile", "users.acl");
    nodes.kill(1);
    nodes.restart_node(1)?;
    let mut client = nodes[0].connect()?;
    commit(&mut client, "ACL SETUSER ann on >old +ping")?;
    assert_eq!(nodes[0].call(&["ACL", "DELUSER", "ann"])?, Reply::Integer(1));
    commit(&mut client, "ACL SETUSER ann on >new +ping")?;
    wait_until("the node has the new password", || {
        accepts(&nodes[1], "ann", "new")
    })?;
    ensure!(!accepts(&nodes[1], "ann", "old")?);
    Ok(())
}

#[test]
fn an_open_node_cannot_change_the_users_of_a_protected_one() -> Result<()> {
    let nodes = Cluster::without_slots(2, &[("cluster-bus-secret", "a-secret-for-the-bus")])?;
    nodes[1].ok("CONFIG SET requirepass pw")?;
    for user in ["default", "intruder"] {
        let text = error(&nodes[0], &["ACL", "SETUSER", user, "on", ">stranger", "+@all"])?;
        ensure!(text.contains("requires a login for the user default"), "{text}");
        ensure!(!accepts(&nodes[1], user, "stranger")?);
    }
    commit(&mut log_in(&nodes[1], "default")?, "ACL SETUSER default on >pw")?;
    ensure!(!is_open(&nodes[0])?);
    Ok(())
}

#[test]
fn a_change_through_a_node_with_its_own_login_keeps_the_login_of_the_cluster() -> Result<()> {
    let mut nodes = Cluster::without_slots(2, &[])?;
    let mut client = nodes[0].connect()?;
    commit(&mut client, "ACL SETUSER app off >old")?;
    commit(&mut client, "ACL SETUSER app on resetpass >new")?;
    commit(&mut client, "ACL SETUSER ann on >shared")?;
    commit(&mut client, "ACL SETUSER bob on nopass")?;
    restart_with_users(
        &mut nodes,
        1,
        "user app off >old\nuser ann on >own\nuser bob on >own\n",
    )?;
    let mut client = nodes[1].connect()?;
    for user in ["app", "ann", "bob"] {
        commit(&mut client, &format!("ACL SETUSER {user} -flushall"))?;
    }
    ensure!(accepts(&nodes[0], "app", "new")? && !accepts(&nodes[1], "app", "new")?);
    ensure!(accepts(&nodes[0], "ann", "shared")? && !accepts(&nodes[0], "ann", "own")?);
    ensure!(accepts(&nodes[1], "ann", "own")? && !accepts(&nodes[1], "ann", "shared")?);
    ensure!(accepts(&nodes[0], "bob", "any")? && !accepts(&nodes[1], "bob", "any")?);
    commit(&mut client, "ACL SETUSER app on")?;
    commit(&mut client, "ACL SETUSER bob >second")?;
    for node in nodes.iter() {
        ensure!(accepts(node, "app", "new")? && !accepts(node, "app", "old")?);
        ensure!(accepts(node, "bob", "own")? && accepts(node, "bob", "second")?);
    }
    Ok(())
}

#[test]
fn acl_load_changes_the_default_login_only_if_the_file_states_one() -> Result<()> {
    let mut nodes = Cluster::without_slots(2, &[("cluster-bus-secret", "a-secret-for-the-bus")])?;
    let mut client = nodes[0].connect()?;
    commit(&mut client, "ACL SETUSER default >old")?;
    commit(&mut client, "ACL SETUSER default resetpass >pw")?;
    for (requirepass, file) in [
        ("", ""),
        ("old", ""),
        ("old", "user default on nopass ~* &* +@all -flushall\n"),
    ] {
        if !requirepass.is_empty() {
            nodes.set_at_next_start(1, "requirepass", requirepass);
        }
        restart_with_users(&mut nodes, 1, file)?;
        wait_until("the node has the password", || {
            accepts(&nodes[1], "default", "pw")
        })?;
        commit(&mut log_in(&nodes[1], "default")?, "ACL LOAD")?;
        for node in nodes.iter() {
            ensure!(
                accepts(node, "default", "pw")? && !accepts(node, "default", "old")?,
                "requirepass {requirepass:?}, file {file:?}"
            );
        }
    }
    wait_for_default_user(&nodes[0])?;
    std::fs::write(
        nodes[1].dir().join("users.acl"),
        "user default on >new ~* &* +@all\n",
    )?;
    commit(&mut log_in(&nodes[1], "default")?, "ACL LOAD")?;
    ensure!(accepts(&nodes[0], "default", "new")? && !accepts(&nodes[0], "default", "pw")?);
    Ok(())
}

#[test]
fn a_configured_password_stays_revoked_after_many_others() -> Result<()> {
    let mut nodes = Cluster::without_slots(2, &[])?;
    let mut client = nodes[0].connect()?;
    let passwords: String = (0..120).map(|n| format!(" >p{n}")).collect();
    commit(&mut client, &format!("ACL SETUSER app on{passwords}"))?;
    commit(&mut client, "ACL SETUSER app resetpass >new")?;
    commit(&mut client, "ACL SETUSER app +ping")?;
    restart_with_users(&mut nodes, 1, "user app on >p60\n")?;
    // After this change, the node has applied all earlier ones.
    commit(&mut nodes[1].connect()?, "ACL SETUSER other")?;
    ensure!(accepts(&nodes[1], "app", "new")? && !accepts(&nodes[1], "app", "p60")?);
    Ok(())
}
