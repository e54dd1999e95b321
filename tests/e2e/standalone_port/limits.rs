//! Large replies, clients that do not read, and servers at their limits.

use anyhow::Result;
use holdfast_tests::ask::number;
use holdfast_tests::cgroup::Cgroup;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

use super::{expect, next, own_port, wait_for_blocked};

#[test]
#[ignore = "slow"]
fn a_client_that_does_not_read_harms_no_other() -> Result<()> {
    const VALUE_BYTES: usize = 6 << 20;
    let cluster = Cluster::start(Setup::standalone(1, 1).directive("io-threads", "1"))?;
    let (slow, other) = (
        &mut cluster.connect_standalone(1)?,
        &mut cluster.connect_standalone(1)?,
    );
    let value: Vec<u8> = (0..VALUE_BYTES).map(|at| (at % 251) as u8).collect();
    assert!(!slow.call(&[b"SET", &b"large"[..], &value])?.is_error());
    let id = slow.command("CLIENT ID")?.integer().unwrap_or(0);
    let requests =
        b"EVAL \"return redis.call('GET','large')\" 0\r\nINCR n\r\nGET large\r\nINCR n\r\n".repeat(2);
    slow.send_raw(&requests)?;
    let (entry, owner) = (&mut own_port(&cluster, 1)?, &mut own_port(&cluster, 0)?);
    let mut wait_for_replies = || {
        wait_until("the owner holds replies", || {
            Ok(number(owner, "memory", "mem_clients_normal")? > 16 << 20)
        })
    };
    wait_for_replies()?;
    for _ in 0..100 {
        expect(other, &[("SET small 1", "+OK")])?;
    }
    let held = number(entry, "memory", "mem_clients_normal")?;
    assert!(held < 2 << 20, "{held}");
    for round in 1..=4 {
        assert!(slow.receive()?.bytes() == Some(&value));
        assert_eq!(next(slow)?, format!(":{round}"));
    }
    slow.send_raw(&requests)?;
    wait_for_replies()?;
    expect(other, &[(&format!("CLIENT KILL ID {id}"), ":1")])?;
    wait_until("the client is disconnected", || {
        Ok(!entry.text(&["CLIENT", "LIST"])?.contains(&format!("id={id} ")))
    })
}

#[test]
#[ignore = "slow"]
fn new_rules_apply_to_the_requests_in_flight() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 1))?;
    let (client, admin) = (
        &mut cluster.connect_standalone(1)?,
        &mut cluster.connect_standalone(1)?,
    );
    let steps = [
        ("ACL SETUSER app on nopass ~* +@all", "+OK"),
        ("SETRANGE large 30000000 x", ":"),
    ];
    expect(admin, &steps)?;
    expect(client, &[("AUTH app x", "+OK")])?;
    client.send_raw(b"GET large\r\nBLPOP jobs 0\r\nSET victim 1\r\n")?;
    wait_for_blocked(admin, 1)?;
    expect(admin, &[("ACL SETUSER app resetkeys", "+OK")])?;
    wait_for_blocked(admin, 0)?;
    assert_eq!(client.receive()?.bytes().map(<[u8]>::len), Some(30_000_001));
    assert!(next(client)?.starts_with("-NOPERM") && next(client)?.starts_with("-NOPERM"));
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_limits_of_the_owner_give_clear_errors() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 1))?;
    let (owner, client) = (&mut own_port(&cluster, 0)?, &mut cluster.connect_standalone(1)?);
    expect(owner, &[("CONFIG SET maxmemory 1", "+OK")])?;
    let steps = [
        ("SET a 1", "-OOM"),
        ("MULTI", "+OK"),
        ("SET a 1", "+QUEUED"),
        ("EXEC", "-EXECABORT Transaction discarded because of: OOM"),
    ];
    expect(client, &steps)?;
    client.send_raw(b"GET a\r\nBLPOP a 0.05\r\n*1\r\n$x\r\n")?;
    assert_eq!([next(client)?, next(client)?], ["(nil)", "(nil array)"]);
    assert!(next(client)?.starts_with("-ERR Protocol error"));
    expect(owner, &[("CONFIG SET maxclients 1", "+OK")])?;
    expect(
        &mut cluster.connect_standalone(1)?,
        &[("GET a", "-ERR max number of clients reached")],
    )
}

#[test]
#[ignore = "needs root"]
fn a_client_learns_why_the_owner_has_disconnected_it() -> Result<()> {
    let cgroup = Cgroup::new()?;
    cgroup.limit_memory(200 << 20)?;
    let mut setup = Setup::standalone(1, 1);
    setup.wrappers = vec![cgroup.wrapper()];
    let cluster = Cluster::start(setup)?;
    let (owner, value) = (&mut own_port(&cluster, 0)?, "x".repeat(40 << 20));
    for (limit, error) in [
        ("512mb", "more than the clients' share"),
        ("1mb", "invalid bulk length"),
    ] {
        owner.text(&["CONFIG", "SET", "proto-max-bulk-len", limit])?;
        let reply = cluster.connect_standalone(1)?.call(&["SET", "a", &value])?;
        assert!(format!("{reply:?}").contains(error), "{reply:?}");
    }
    Ok(())
}

#[test]
fn the_port_needs_cluster_mode() {
    let started = Server::start(Role::Subject, &Options::new().directive("standalone-port", "1"));
    let error = format!("{:#}", started.err().expect("the server refuses to start"));
    assert!(
        error.contains("standalone-port needs cluster-enabled yes"),
        "{error}"
    );
}
