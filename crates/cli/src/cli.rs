//! Command-line arguments of the tools.

use std::path::PathBuf;

use clap::{Args, Parser};
use holdfast_cluster_state::state::ForkName;

use crate::cluster::ClusterTool;
use crate::demo::DemoOptions;

/// A tool with its arguments.
#[derive(Debug, Parser)]
#[command(name = "holdfast", disable_help_subcommand = true)]
pub enum Tool {
    /// Check a snapshot file and summarize its contents.
    CheckRdb(CheckRdb),
    /// Check an append-only file. If given a manifest, check all the files listed in it.
    CheckAof(CheckAof),
    /// Show the state of a cluster, and add, drain or replace its nodes.
    Cluster(Box<ClusterTool>),
    /// Run a temporary cluster on this machine, and try failovers. Its data is deleted when it stops.
    ///
    /// On a terminal, it has a prompt, and a writer that counts lost writes. Without a terminal, it prints its addresses
    /// as one line of JSON, takes the prompt's commands on standard input, and runs until SIGINT or SIGTERM.
    Demo(DemoOptions),
    /// Encrypt a file or an AOF directory with the first key in the key file.
    Encrypt(Convert),
    /// Decrypt a file or an AOF directory.
    Decrypt(Convert),
    /// Generate a new encryption key and print it in the key file format.
    GenerateKey(GenerateKey),
    /// Recover the cluster from this node's Raft log after a majority of the voting nodes is permanently lost.
    RecoverCluster(RecoverCluster),
    /// Turn copies of a cluster's nodes into a cluster of their own, which never talks to the original.
    ForkCluster(ForkCluster),
    /// Check whether a server is ready to serve requests. Exit with code 0 if it is.
    Healthcheck(Healthcheck),
    /// Print a completion script for a shell.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Write the man pages into a directory.
    ManPages {
        /// The directory, which is created if necessary.
        directory: PathBuf,
    },
}

/// The arguments of the `check-rdb` subcommand.
#[derive(Debug, Args)]
pub struct CheckRdb {
    /// The key file, if the snapshot is encrypted.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// The snapshot file.
    pub file: PathBuf,
}

/// The arguments of the `check-aof` subcommand.
#[derive(Debug, Args)]
pub struct CheckAof {
    /// The key file, if the files are encrypted.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Truncate the file after the last complete command or transaction.
    #[arg(long)]
    pub fix: bool,
    /// Do not ask for confirmation.
    #[arg(long, requires = "fix")]
    pub yes: bool,
    /// Remove everything written after this time, in Unix seconds (requires timestamps from aof-timestamp-enabled).
    #[arg(long, value_name = "TIMESTAMP", conflicts_with = "fix", value_parser = clap::value_parser!(i64).range(1..))]
    pub truncate_to_timestamp: Option<i64>,
    /// A manifest, a single AOF file, or a directory that contains one manifest.
    pub file: PathBuf,
}

/// The arguments of the `encrypt` and `decrypt` subcommands.
#[derive(Debug, Args)]
pub struct Convert {
    /// The key file, as used for encryption-key-file.
    #[arg(long, value_name = "FILE")]
    pub key_file: PathBuf,
    /// The source file or directory.
    pub from: PathBuf,
    /// The destination, which must not exist yet.
    pub to: PathBuf,
}

/// The arguments of the `generate-key` subcommand.
#[derive(Debug, Args)]
pub struct GenerateKey {
    /// The key's ID. Defaults to `key-` followed by the Unix time.
    #[arg(long)]
    pub id: Option<String>,
}

/// The arguments of the `recover-cluster` subcommand.
#[derive(Debug, Args)]
pub struct RecoverCluster {
    /// Perform the recovery. Cluster changes that were stored only on the lost nodes are discarded. Without this flag,
    /// the tool only prints a report.
    #[arg(long)]
    pub yes_the_others_are_gone: bool,
    /// Recover even if other voting nodes still respond. If those nodes keep running, the result is two separate
    /// clusters.
    #[arg(long, requires = "yes_the_others_are_gone")]
    pub even_if_they_answer: bool,
    /// The key file, if the node has an encryption-key-file.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// The node's cluster-config-file. The node must be stopped.
    pub file: PathBuf,
}

/// The arguments of the `fork-cluster` subcommand.
#[derive(Debug, Args)]
pub struct ForkCluster {
    /// The name of the new cluster. Give the same name to all its nodes, and a new one to each set of copies.
    #[arg(long)]
    pub name: ForkName,
    /// The key file, if the nodes have an encryption-key-file.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// The cluster-config-file of each copy on this machine. The copies must be stopped.
    #[arg(required = true)]
    pub files: Vec<PathBuf>,
}

/// The arguments of the `healthcheck` subcommand.
#[derive(Debug, Parser)]
#[command(disable_help_flag = true)] // -h is the host, as in redis-cli
pub struct Healthcheck {
    /// The server's host. Defaults to 127.0.0.1.
    #[arg(long, short)]
    pub host: Option<String>,
    /// The server's client port. Defaults to 6379.
    #[arg(long, short)]
    pub port: Option<u16>,
    /// Connect to this Unix socket.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["host", "port", "tls"])]
    pub socket: Option<PathBuf>,
    /// Connect with TLS. The server's certificate is not verified.
    #[arg(long)]
    pub tls: bool,
    /// The client certificate.
    #[arg(long, value_name = "FILE", requires = "key", requires = "tls")]
    pub cert: Option<PathBuf>,
    /// The private key of the client certificate.
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Also accept a server that is loading its data, or whose cluster is down. Use this for liveness probes.
    #[arg(long)]
    pub live: bool,
    /// Reply timeout, in milliseconds.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    pub timeout_ms: u64,
    /// Print help.
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_lines_are_consistent() {
        use clap::CommandFactory;
        Tool::command().debug_assert();
    }
}
