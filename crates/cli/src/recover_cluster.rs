//! `recover-cluster`: recovers a cluster that has permanently lost a majority of its Raft voters.
//!
//! The tool makes one surviving node the only voter, and that node's Raft log becomes authoritative. The other
//! survivors accept the node as leader as soon as it contacts them. Without explicit confirmation, the tool only prints
//! a report.
//!
//! Must not know: the server, how consensus works.

use std::ffi::OsString;
use std::io::{self, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster_consensus::engine::{self, Restored, StoredStateSummary};
use holdfast_cluster_consensus::storage::{DiskStore, RecordCipher, Store, StoreError};
use holdfast_cluster_state::state::Node;
use holdfast_persistence_files::encryption::EncryptedFs;

use crate::cli::RecoverCluster;
use crate::files;

/// Timeout for connecting to another node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of nodes probed concurrently.
const MAX_CONCURRENT_PROBES: usize = 64;

/// The keys of `--key-file`.
struct GivenKeys(EncryptedFs);

impl RecordCipher for GivenKeys {
    fn key_id(&self) -> Option<String> {
        self.0.keys().map(|keys| keys.first_id().to_owned())
    }

    fn encrypt(&self, record: Vec<u8>) -> io::Result<Vec<u8>> {
        self.0.encrypt_record(record)
    }

    fn decrypt(&self, stored: &[u8]) -> io::Result<(Vec<u8>, Option<String>)> {
        self.0.decrypt_record(stored)
    }
}

/// The open `cluster-config-file` of a node that does not run.
pub struct StoppedNode {
    pub store: DiskStore,
    pub restored: Restored,
    pub summary: StoredStateSummary,
}

impl StoppedNode {
    /// Opens and reads the file.
    ///
    /// # Errors
    /// Returns an error if the file is in use or cannot be read.
    pub fn open(file: &Path, key_file: Option<&Path>) -> Result<Self, String> {
        if !file.is_file() {
            return Err(format!(
                "{}: no such file; it is named by cluster-config-file",
                file.display()
            ));
        }
        let shown = file.display();
        let store = DiskStore::open_existing(file).map_err(|error| match error {
            StoreError::InUse => format!("{shown}: {error}: the node is running, stop it first"),
            error => format!("{shown}: {error}"),
        })?;
        let keys = GivenKeys(files::file_system(key_file)?);
        let mut store = store.with_cipher(Some(Arc::new(keys)));
        let restored = store.load().map_err(|error| format!("{shown}: {error}"))?;
        let summary = engine::describe(&restored).map_err(|error| format!("{shown}: {error}"))?;
        Ok(Self {
            store,
            restored,
            summary,
        })
    }
}

/// Copies `file` to its name plus `suffix`, and returns that path.
///
/// # Errors
/// Returns an error if the copy exists already or cannot be written.
pub fn keep_original(file: &Path, suffix: &str) -> Result<PathBuf, String> {
    let copy = with_suffix(file, suffix);
    if copy.exists() {
        return Err(format!("{} already exists: remove it first", copy.display()));
    }
    std::fs::copy(file, &copy).map_err(|error| format!("{}: {error}", copy.display()))?;
    Ok(copy)
}

/// Prints a report, and performs the recovery if confirmed. Returns `true` if the node can be started.
///
/// # Errors
/// Returns an error if the file is in use or cannot be read or written.
pub fn run(options: &RecoverCluster, out: &mut dyn Write) -> Result<bool, String> {
    let file = &options.file;
    let shown = file.display();
    let StoppedNode {
        mut store,
        restored,
        summary: kept,
    } = StoppedNode::open(file, options.key_file.as_deref())?;
    if kept.is_copy && !kept.state.is_forming_fork() {
        return Err(format!(
            "{shown} is a copy, and a recovery from it would displace the original cluster if that still runs. Recover \
             from a node that has its own file. If there is none, run 'holdfast fork-cluster' on all copies"
        ));
    }
    let voters: Vec<&Node> = kept.state.voters().collect();
    let others: Vec<&Node> = voters
        .iter()
        .copied()
        .filter(|node| node.id != kept.node)
        .collect();
    let silent = silent(&kept);
    let is_silent = |node: &Node| silent.iter().any(|other| other.id == node.id);
    let answering: Vec<&Node> = others.iter().copied().filter(|node| !is_silent(node)).collect();
    tell(&kept, &voters, &answering, out).map_err(|error| error.to_string())?;
    let say = |out: &mut dyn Write, text: &str| writeln!(out, "{text}").map_err(|error| error.to_string());
    if kept.state.voters().any(|node| node.id == kept.node) && others.is_empty() {
        say(
            out,
            "This node is the only voter: there is nothing to recover. Start it.",
        )?;
        return Ok(true);
    }
    let is_voter = voters.iter().any(|node| node.id == kept.node);
    if answering.len() + usize::from(is_voter) > voters.len() / 2 {
        say(
            out,
            "A majority of voters is available, so nothing is lost: start this node and the cluster will resume.",
        )?;
        if !options.even_if_they_answer {
            return Ok(false);
        }
    }
    if !options.yes_the_others_are_gone {
        report_unreachable(&kept, &silent, out).map_err(|error| error.to_string())?;
        return Ok(false);
    }
    if !answering.is_empty() && !options.even_if_they_answer {
        say(
            out,
            "Refused: other voters are reachable and may have a newer log. Stop them, and leave their \
             files as they are: these nodes follow this one when it is recovered. --even-if-they-answer \
             overrides this.",
        )?;
        return Ok(false);
    }
    let copy = keep_original(file, ".before-recovery")?;
    let recovered = engine::recover_alone(restored).map_err(|error| format!("{shown}: {error}"))?;
    store
        .replace(recovered)
        .map_err(|error| format!("{shown}: {error}"))?;
    say(
        out,
        &format!(
            "Done. The original file is kept as {}. Start this node now, then the other surviving nodes \
             with their existing files. For each lost primary, send CLUSTER FAILOVER TAKEOVER to one of \
             its replicas. Then forget the lost nodes: CLUSTER FORGET.",
            copy.display()
        ),
    )?;
    Ok(true)
}

fn tell(
    kept: &StoredStateSummary,
    voters: &[&Node],
    answering: &[&Node],
    out: &mut dyn Write,
) -> io::Result<()> {
    let state = &kept.state;
    writeln!(out, "node:    {}", state.name_of(kept.node))?;
    writeln!(out, "log:     term {}, index {}", kept.last_term, kept.last_index)?;
    writeln!(
        out,
        "cluster: {} nodes, {} shards, {} slots assigned",
        state.nodes.len(),
        state.node_groups.len(),
        state.assigned()
    )?;
    writeln!(out, "voters:")?;
    for node in voters {
        let seen = match (
            node.id == kept.node,
            answering.iter().any(|other| other.id == node.id),
        ) {
            (true, _) => "this node",
            (false, true) => "answers",
            (false, false) => "does not answer",
        };
        writeln!(out, "  {} {} {seen}", node.id, node.name())?;
    }
    Ok(())
}

/// Lists the unreachable nodes, warns that they may hold the only copy of some keys, and explains the next steps.
fn report_unreachable(kept: &StoredStateSummary, silent: &[&Node], out: &mut dyn Write) -> io::Result<()> {
    writeln!(
        out,
        "\nNothing has been changed. These nodes do not answer; --yes-the-others-are-gone treats them as lost:"
    )?;
    for node in silent {
        writeln!(out, "  {} {} {}", node.id, node.name(), role(kept, node))?;
    }
    writeln!(
        out,
        "If one of them is only stopped, never delete its files: they may be the only copy of its keys. \
         Start it, and run this again.\nIf all of them are lost, make sure that they never start again \
         with their old files. Compare the surviving nodes (cluster_raft_last_term and \
         cluster_raft_last_index in CLUSTER INFO, or the log above), and take the one with the highest \
         term, and of those the one with the highest index. Stop all surviving nodes, and run this on the \
         chosen one with --yes-the-others-are-gone."
    )
}

/// Describes whether a node is a primary or a replica.
fn role(kept: &StoredStateSummary, node: &Node) -> String {
    let state = &kept.state;
    match state.node_groups.get(&node.node_group) {
        Some(node_group) if node_group.primary != node.id => {
            format!("replica of {}", state.name_of(node_group.primary))
        }
        Some(node_group) => format!("primary of {} slots", state.slots_of(node_group.id).len()),
        None => String::new(),
    }
}

/// Returns the other nodes that are unreachable.
fn silent(kept: &StoredStateSummary) -> Vec<&Node> {
    let others: Vec<&Node> = kept
        .state
        .nodes
        .values()
        .filter(|node| node.id != kept.node)
        .collect();
    let mut silent = Vec::new();
    for some in others.chunks(MAX_CONCURRENT_PROBES) {
        std::thread::scope(|scope| {
            let asked: Vec<_> = some
                .iter()
                .map(|node| (*node, scope.spawn(|| answers(node))))
                .collect();
            for (node, answers) in asked {
                if !answers.join().unwrap_or(false) {
                    silent.push(node);
                }
            }
        });
    }
    silent
}

fn host(node: &Node) -> &str {
    if node.endpoint.ip.is_empty() {
        &node.endpoint.hostname
    } else {
        &node.endpoint.ip
    }
}

/// Returns `true` if the node's bus address accepts connections.
fn answers(node: &Node) -> bool {
    let addresses = (host(node), node.endpoint.bus_port).to_socket_addrs();
    addresses.is_ok_and(|mut addresses| {
        addresses.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
    })
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    name.into()
}
