//! Writes the files of this release, with the commands in `commands.txt`. See docs/internals/releasing.md.

use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::server::copy_folder;
use holdfast_tests::words::quote;

use super::*;
use crate::persistence::backup::support::{info, restorable_time, wait_for_log_status};

/// The prefix of the names that are written before an AOF's base or a backup, and of those that only the log has.
const PREFIXES: [&str; 2] = ["base", "log"];
const RELEASE: &str = concat!(
    env!("CARGO_PKG_VERSION_MAJOR"),
    ".",
    env!("CARGO_PKG_VERSION_MINOR")
);

#[test]
#[ignore = "writes test data"]
fn manual_write_the_files_of_this_release() -> Result<()> {
    let release = root().join(RELEASE);
    fs::create_dir(&release).context("delete the release's folder first, unless it is published")?;
    fs::write(release.join("keys"), format!("test {}\n", "5a".repeat(32)))?;
    write_replies_and_payloads(&release)?;
    write_directories(&release)?;
    write_backups(&release)?;
    write_clusters(&release)?;
    write_transaction_in_doubt(&release)?;
    write_configuration(&release)
}

fn write_replies_and_payloads(release: &Path) -> Result<()> {
    let server = Server::subject()?;
    run(&server, "writes", &PREFIXES)?;
    fs::write(release.join("values.txt"), run(&server, "values", &PREFIXES)?)?;
    fs::write(release.join("server.txt"), run(&server, "server", &PREFIXES)?)?;
    let (mut client, mut lines) = (server.connect()?, Vec::new());
    let keys = client.command("KEYS *")?;
    for key in keys.elements().context("a list")? {
        let key = key.text().context("a name")?;
        let payload = quote(client.call(&["DUMP", key])?.bytes().context("a payload")?);
        lines.push(format!("RESTORE {key} 0 {payload}{ARROW}+OK\n"));
    }
    lines.sort();
    let payload = quote(client.command("FUNCTION DUMP")?.bytes().context("a payload")?);
    lines.push(format!("FUNCTION RESTORE {payload}{ARROW}+OK\n"));
    Ok(fs::write(release.join("payloads.txt"), lines.concat())?)
}

fn write_directories(release: &Path) -> Result<()> {
    for (name, directives) in DIRECTORIES {
        let dir = tempfile::tempdir()?;
        let mut options = options(release, directives).dir(dir.path());
        if directives.contains("tier-dir") {
            options = options.directive("cool-after-every-command", "yes");
        }
        let server = Server::start(Role::Subject, &options)?;
        if directives.contains("appendonly") {
            run(&server, "writes", &PREFIXES[..1])?;
            server.connect()?.text(&["BGREWRITEAOF"])?;
            wait_until("the rewrite ends", || {
                Ok(info(&server, "aof_rewrite_in_progress")? == "0")
            })?;
            ensure!(info(&server, "aof_last_bgrewrite_status")? == "ok");
            run(&server, "writes", &PREFIXES[1..])?;
        } else {
            run(&server, "writes", &PREFIXES)?;
            server.connect()?.text(&["SAVE"])?;
        }
        server.terminate()?;
        copy_folder(dir.path(), &release.join(name))?;
    }
    Ok(())
}

fn write_backups(release: &Path) -> Result<()> {
    for (name, directives) in BACKUPS {
        let destination = release.join(name);
        fs::create_dir(&destination)?;
        let options =
            options(release, directives).directive("backup-destination", &destination.to_string_lossy());
        let server = Server::start(Role::Subject, &options)?;
        run(&server, "writes", &PREFIXES[..1])?;
        // This also starts a backup.
        server
            .connect()?
            .text(&["CONFIG", "SET", "backup-log-interval", "1"])?;
        wait_for_log_status(&server, "ok")?;
        run(&server, "writes", &PREFIXES[1..])?;
        fs::write(destination.with_extension("until"), restorable_time(&[&server])?)?;
        server.terminate()?;
    }
    Ok(())
}

fn write_clusters(release: &Path) -> Result<()> {
    for (name, directives) in CLUSTERS {
        let dir = tempfile::tempdir()?;
        let node = start_node(
            options(release, directives)
                .dir(dir.path())
                .directive("cluster-host-id", "host"),
        )?;
        node.connect()?
            .text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
        wait_for_cluster(&node)?;
        run(&node, "cluster writes", &[""])?;
        fs::write(
            release.join(name).with_extension("txt"),
            run(&node, "cluster", &[""])?,
        )?;
        node.terminate()?;
        tar("-czf", &release.join(name), dir.path())?;
    }
    Ok(())
}

/// Keeps the AOF of a shard that has prepared its part of a transaction, but never got the decision.
fn write_transaction_in_doubt(release: &Path) -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(2, 0).directive("appendonly", "yes"))?;
    // The keys `b` and `a` are on the first and the second shard.
    reply(cluster.server(0)?, "DEBUG EXIT-BEFORE announce")?;
    let write = cluster.connect_standalone(0)?.command("MSET b 1 a 2");
    ensure!(write.is_err(), "the coordinator has answered: {write:?}");
    copy_folder(
        &cluster.server(1)?.dir().join("appendonlydir"),
        &release.join(IN_DOUBT).join("appendonlydir"),
    )
}

/// Writes the directives of the reference, including those that it comments out.
fn write_configuration(release: &Path) -> Result<()> {
    let reference = include_str!("../../../../docs/reference/directives.conf");
    let mut lines: Vec<_> = reference
        .lines()
        .map(|line| line.trim_start_matches('#').to_owned())
        .collect();
    lines.retain(|line| line.starts_with(char::is_alphabetic) && !line.ends_with("..."));
    lines.extend(section("directives")?);
    Ok(fs::write(release.join("holdfast.conf"), lines.join("\n") + "\n")?)
}

/// Runs a section of `commands.txt` once for each prefix, and returns the transcript.
fn run(server: &Server, title: &str, prefixes: &[&str]) -> Result<String> {
    let (mut client, mut transcript) = (server.connect()?, String::new());
    for prefix in prefixes {
        for line in section(title)? {
            let command = line.replace('%', prefix);
            let reply = ask::text(&mut client, &command)?;
            ensure!(!reply.starts_with('-'), "{command}: {reply}");
            transcript += &format!("{command}{ARROW}{reply}\n");
        }
    }
    Ok(transcript)
}

fn section(title: &str) -> Result<Vec<String>> {
    let text = fs::read_to_string(root().join("commands.txt"))?;
    let (_, rest) = text
        .split_once(&format!("\n[{title}]\n"))
        .context("no such section")?;
    Ok(rest
        .lines()
        .take_while(|line| !line.is_empty())
        .map(str::to_owned)
        .collect())
}
