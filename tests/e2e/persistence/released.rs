//! Reads the files that each minor release has written, as docs/reference/stability.md promises.
//!
//! Each folder in `released/` holds the files of one release, and transcripts of what their writer replied before it
//! stopped. [`record`] creates the folder. Never change the files of a published release.

mod record;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask;
use holdfast_tests::ports::free_cluster_ports;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

use super::backup::support::{entries, reply, restore};

/// The name of each data directory, and the directives of its server. `keys` stands for the release's key file.
const DIRECTORIES: &[(&str, &str)] = &[
    ("snapshot", ""),
    ("snapshot-valkey-lz4", "rdb-dialect=valkey rdbcompression=lz4"),
    (
        "snapshot-zstd-encrypted",
        "rdbcompression=zstd encryption-key-file=keys",
    ),
    ("aof", "appendonly=yes aof-timestamp-enabled=yes"),
    ("aof-commands", "appendonly=yes aof-use-rdb-preamble=no"),
    (
        "aof-zstd-encrypted",
        "appendonly=yes rdbcompression=zstd encryption-key-file=keys",
    ),
    (
        "tier",
        "appendonly=yes tier-dir=tier tier-durable=yes maxmemory=64mb",
    ),
    (
        "tier-encrypted",
        "appendonly=yes tier-dir=tier tier-durable=yes maxmemory=64mb value-compression=yes \
         encryption-key-file=keys",
    ),
];
const BACKUPS: &[(&str, &str)] = &[
    ("backup", ""),
    (
        "backup-zstd-encrypted",
        "rdbcompression=zstd encryption-key-file=keys",
    ),
];
const CLUSTERS: &[(&str, &str)] = &[("cluster", ""), ("cluster-encrypted", "encryption-key-file=keys")];
/// The data directory of a shard that has prepared `SET a 2`.
const IN_DOUBT: &str = "transaction-in-doubt";
/// Separates a command from its reply in a transcript.
const ARROW: &str = " -> ";

#[test]
fn snapshots_append_only_files_and_tiers_load() -> Result<()> {
    for release in releases()? {
        for (name, directives) in DIRECTORIES {
            let options = options(&release, directives).files_of(&release.join(name));
            check_data(&Server::start(Role::Subject, &options)?, &release).context(*name)?;
        }
    }
    Ok(())
}

#[test]
fn dump_payloads_are_restored() -> Result<()> {
    for release in releases()? {
        let server = Server::subject()?;
        check(&server, &release.join("payloads.txt"))?;
        check(&server, &release.join("values.txt"))?;
    }
    Ok(())
}

#[test]
fn backups_and_their_log_archives_are_restored() -> Result<()> {
    for release in releases()? {
        let path = |name: &str| release.join(name).display().to_string();
        for (name, _) in BACKUPS {
            let (server, until) = (Server::subject()?, fs::read_to_string(path(name) + ".until")?);
            restore(
                &path(name),
                &server,
                &[
                    "--allow-unencrypted",
                    "--key-file",
                    &path("keys"),
                    "--until",
                    &until,
                ],
            )?;
            check_data(&server, &release).context(*name)?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs tar"]
fn a_node_starts_from_its_state_file() -> Result<()> {
    for release in releases()? {
        for (name, directives) in CLUSTERS {
            let dir = tempfile::tempdir()?;
            tar("-xzf", &release.join(name), dir.path())?;
            let node = start_node(options(&release, directives).dir(dir.path()))?;
            wait_for_cluster(&node)?;
            check(&node, &release.join(name).with_extension("txt"))?;
        }
    }
    Ok(())
}

#[test]
fn a_transaction_in_doubt_can_be_committed() -> Result<()> {
    for release in releases()? {
        let node = start_node(options(&release, "appendonly=yes").files_of(&release.join(IN_DOUBT)))?;
        let mut client = node.connect()?;
        client.text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
        wait_for_cluster(&node)?;
        let listed = client.command("CLUSTER TRANSACTIONS")?;
        let id = listed
            .elements()
            .and_then(|all| all.first()?.elements()?.get(1)?.text());
        client.text(&[
            "CLUSTER",
            "DECIDE",
            id.context("no transaction is listed")?,
            "COMMIT",
        ])?;
        assert_eq!(client.text(&["GET", "a"])?, "2");
    }
    Ok(())
}

#[test]
fn a_file_with_every_directive_stays_valid() -> Result<()> {
    for release in releases()? {
        let server = Server::start(
            Role::Subject,
            &Options::new().config(&release.join("holdfast.conf")),
        )?;
        ensure!(reply(&server, "ACL USERS")?.contains("reader"));
    }
    Ok(())
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/persistence/released")
}

fn releases() -> Result<Vec<PathBuf>> {
    let mut releases = entries(root())?;
    releases.retain(|path| path.is_dir());
    ensure!(!releases.is_empty(), "the files of the releases are missing");
    Ok(releases)
}

fn options(release: &Path, directives: &str) -> Options {
    let pairs = directives.split(' ').filter_map(|pair| pair.split_once('='));
    // Saved vector graphs are used only with the same number of threads.
    pairs.fold(Options::new().threads(2), |options, (name, value)| match value {
        "keys" => options.directive(name, &release.join(value).to_string_lossy()),
        _ => options.directive(name, value),
    })
}

/// Starts the only node of a cluster. With more nodes, the state would name addresses that now belong to strangers.
fn start_node(options: Options) -> Result<Server> {
    let options = options
        .directive("cluster-enabled", "yes")
        .directive("cluster-port", &free_cluster_ports()?.1.to_string());
    Server::start(Role::Subject, &options)
}

fn wait_for_cluster(node: &Server) -> Result<()> {
    wait_until("the cluster serves", || {
        Ok(reply(node, "CLUSTER INFO")?.contains("cluster_state:ok"))
    })
    .with_context(|| node.log())
}

/// Packs or unpacks the state file in `dir`, which consists mostly of empty pages.
fn tar(mode: &str, archive: &Path, dir: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.current_dir(dir)
        .arg(mode)
        .arg(archive.with_extension("tar.gz"));
    ensure!(tar.arg("nodes.conf").status()?.success(), "tar failed");
    Ok(())
}

fn check_data(server: &Server, release: &Path) -> Result<()> {
    check(server, &release.join("values.txt"))?;
    check(server, &release.join("server.txt"))
}

/// Sends the commands of a transcript, and compares the replies.
fn check(server: &Server, transcript: &Path) -> Result<()> {
    let mut client = server.connect()?;
    for line in fs::read_to_string(transcript)?.lines() {
        let (command, expected) = line.rsplit_once(ARROW).context("a line has no reply")?;
        let found = ask::text(&mut client, command)?;
        ensure!(
            found == expected,
            "{}: {line}, but got {found}",
            transcript.display()
        );
    }
    Ok(())
}
