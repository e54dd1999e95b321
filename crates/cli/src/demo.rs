//! `holdfast demo`: runs a temporary cluster of real nodes on loopback (docs/guide/demo.md).
//!
//! ```text
//! sandbox   the directory and the process group      nodes     starts, signals and stops the nodes
//! balancer  the one address                          client    RESP and HTTP requests
//! actions   the commands of the prompt               writer    counts acknowledged and missing writes
//! terminal  the prompt and the status line           headless  JSON instead of a terminal
//! ```
//!
//! Must not know: how a cluster forms, fails over, grows or restores. The demo uses only directives, probes, commands
//! and tools, as an operator does.

mod actions;
mod balancer;
mod client;
mod headless;
mod nodes;
mod sandbox;
mod terminal;
mod writer;

use std::io::{self, IsTerminal};

use clap::Args;
use holdfast_base_net::client::{ClientError, RespClient};
use holdfast_base_threads::control;
use holdfast_resp::split_args;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use balancer::Balancer;
use nodes::Nodes;

/// An error is a message for the user.
type Result<T> = std::result::Result<T, String>;

const DEFAULT_PORT: u16 = 6379;
const DEFAULT_ADMIN_PORT: u16 = 9121;
/// The lowest limit of open files with which the nodes and the balancer work well.
const MIN_OPEN_FILES: u64 = 512;
const SAMPLE_DATA: &str = include_str!("demo/sample-data.txt");

/// The arguments of the `demo` subcommand.
#[derive(Debug, Args)]
pub struct DemoOptions {
    /// The number of shards.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=16))]
    shards: u16,
    /// The number of replicas of each shard.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u16).range(0..=4))]
    replicas: u16,
    /// The port for applications; 0 picks a free one. Defaults to 6379, or to a free port if that is in use.
    #[arg(long, short)]
    port: Option<u16>,
    /// The port of the web console; 0 picks a free one. Defaults to 9121, or to a free port if that is in use.
    #[arg(long, value_name = "PORT")]
    admin_port: Option<u16>,
    /// Load a few keys of every type, and a search index.
    #[arg(long)]
    sample_data: bool,
}

/// A running demo. Dropping it kills the nodes and deletes their files.
struct Demo {
    nodes: Nodes,
    balancer: Balancer,
    /// The one address, on 127.0.0.1.
    port: u16,
    admin_port: u16,
    /// The connection that runs the user's Redis commands. The first such command opens it.
    connection: Option<RespClient>,
}

/// Runs the demo until the user stops it.
///
/// # Errors
/// Fails if a port is in use, the limit of open files is too low, or a node does not start.
pub fn run(options: &DemoOptions) -> Result<bool> {
    refuse_password()?;
    raise_open_file_limit()?;
    control::start().map_err(ToString::to_string)?;
    control::block_on(async {
        let catch = |kind| signal(kind).map_err(|error| format!("Cannot handle signals: {error}"));
        let (mut interrupt, mut terminate) =
            (catch(SignalKind::interrupt())?, catch(SignalKind::terminate())?);
        tokio::select! {
            biased;
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
            outcome = serve(options) => outcome,
        }
    })
    .map_err(|error| format!("Error: {error}"))?;
    report("The demo has stopped, and its data is deleted.");
    Ok(true)
}

async fn serve(options: &DemoOptions) -> Result<()> {
    let mut demo = Demo::start(options).await?;
    if io::stdin().is_terminal() && io::stdout().is_terminal() {
        terminal::run(&mut demo).await
    } else {
        headless::run(&mut demo).await
    }
}

impl Demo {
    async fn start(options: &DemoOptions) -> Result<Self> {
        let clients = balancer::listen("--port", options.port, DEFAULT_PORT).await?;
        let console = balancer::listen("--admin-port", options.admin_port, DEFAULT_ADMIN_PORT).await?;
        let mut nodes = Nodes::start(options.shards, options.replicas)?;
        nodes.wait_until_ready().await?;
        let balancer = Balancer::default();
        for node in nodes.all() {
            balancer.add(node.ports).await;
        }
        let demo = Self {
            port: balancer.serve(clients, |ports| ports.standalone),
            admin_port: balancer.serve(console, |ports| ports.admin),
            nodes,
            balancer,
            connection: None,
        };
        if options.sample_data {
            let loaded = demo.load_sample_data().await;
            loaded.map_err(|error| format!("Cannot load the sample data: {error}"))?;
        }
        Ok(demo)
    }

    async fn load_sample_data(&self) -> std::result::Result<(), ClientError> {
        let mut connection = client::connect(self.port, client::COMMAND_TIMEOUT).await?;
        for line in SAMPLE_DATA.lines().filter(|line| !line.starts_with('#')) {
            let words = split_args(line.as_bytes()).expect("the sample data has balanced quotes");
            client::call(&mut connection, &words).await?;
        }
        Ok(())
    }
}

/// The nodes would inherit the password, but the demo does not log in. Dropping the password would leave a port open
/// that the user takes for protected.
fn refuse_password() -> Result<()> {
    for name in ["HOLDFAST_PASSWORD", "HOLDFAST_PASSWORD_FILE"] {
        if std::env::var_os(name).is_some() {
            return Err(format!(
                "Error: The demo has no password, and listens only on 127.0.0.1. Run 'unset {name}' first."
            ));
        }
    }
    Ok(())
}

/// Raises the soft limit, because the balancer needs two file descriptors for each client.
fn raise_open_file_limit() -> Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).map_err(|error| error.to_string())?;
    let limit = setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard);
    if limit < MIN_OPEN_FILES {
        return Err(format!(
            "Error: The demo needs {MIN_OPEN_FILES} file descriptors, but the limit is {limit}. Raise it with 'ulimit -n'."
        ));
    }
    Ok(())
}

/// Prints a line to standard error. Ignores write errors, because the terminal may be closed.
fn report(line: &str) {
    let _best_effort = io::Write::write_all(&mut io::stderr(), format!("{line}\n").as_bytes());
}
