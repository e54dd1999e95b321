//! Sends CLUSTER subcommands to a node, and turns to another member if that node leaves or fails.

use std::time::{Duration, Instant};

use holdfast_backup::{RestoreConnection, ServerLink};
use holdfast_resp::RespValue;
use serde::de::DeserializeOwned;

use super::Result;
use super::status::Status;

pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the address of a member is trusted after a status has shown it as up. A stranger may have it later.
const ADDRESS_LIFETIME: Duration = Duration::from_secs(30);

pub struct ClusterClient<'a> {
    options: &'a RestoreConnection,
    link: ServerLink,
    /// The addresses of the members that were up at the last status. Empty if that status had no shards.
    members: Vec<String>,
    members_seen_at: Instant,
}

impl<'a> ClusterClient<'a> {
    /// Connects to the node that the command line names.
    pub fn connect(options: &'a RestoreConnection) -> Result<Self> {
        Self::open(options, &options.host, options.port).map_err(|error| {
            format!("{error}\n'holdfast cluster --help' lists the options for the connection.")
        })
    }

    /// Connects to another node with the same login.
    pub fn visit(&self, address: &str) -> Result<Self> {
        let (host, port) = address
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host.trim_matches(['[', ']']), port.parse().ok()?)))
            .ok_or_else(|| format!("'{address}' is not an address. Write HOST:PORT."))?;
        Self::open(self.options, host, port)
    }

    fn open(options: &'a RestoreConnection, host: &str, port: u16) -> Result<Self> {
        Ok(Self {
            options,
            link: options.open(host, port).map_err(|error| error.to_string())?,
            members: Vec::new(),
            members_seen_at: Instant::now(),
        })
    }

    /// Runs CLUSTER with these arguments, and repeats it after TRYAGAIN. Returns the reply if it is a string.
    pub fn call(&mut self, words: &[impl AsRef<str>]) -> Result<String> {
        let mut command: Vec<&[u8]> = vec![b"CLUSTER"];
        command.extend(words.iter().map(|word| word.as_ref().as_bytes()));
        let deadline = self.deadline();
        loop {
            let error = match self.link.call(&command) {
                Ok(RespValue::Bulk(text)) => return Ok(String::from_utf8_lossy(&text).into_owned()),
                Ok(_) => return Ok(String::new()),
                Err(error) => error.to_string(),
            };
            if !error.contains(": TRYAGAIN") || Instant::now() > deadline {
                return Err(explain(error));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs a subcommand whose reply is JSON.
    pub fn json<T: DeserializeOwned>(&mut self, words: &[&str]) -> Result<T> {
        serde_json::from_str(&self.call(words)?).map_err(unreadable)
    }

    /// Returns the status as the connected node sees it.
    pub fn status(&mut self) -> Result<Status> {
        let status = Status::parse(self.json(&["STATUS"])?).map_err(unreadable)?;
        if !status.shards.is_empty() {
            let up = status.nodes.iter().filter(|node| node.up);
            self.members = up.map(|node| node.address.clone()).collect();
            self.members_seen_at = Instant::now();
        } else if !self.members.is_empty() {
            return Err(format!("{} has left the cluster", self.link.address));
        }
        Ok(status)
    }

    /// Returns the status from any member, starting with the connected one. Retries only the address from the command
    /// line, because that of a member which has failed may pass to a stranger.
    pub fn status_from_any(&mut self) -> Result<Status> {
        let error = match self.status() {
            Ok(status) => return Ok(status),
            Err(error) => error,
        };
        let named = format!("{}:{}", self.options.host, self.options.port);
        let (mut members, seen_at) = (self.members.clone().into_iter(), self.members_seen_at);
        let deadline = self.deadline();
        while Instant::now() < deadline {
            let trusted = members.by_ref().filter(|_| seen_at.elapsed() < ADDRESS_LIFETIME);
            for address in std::iter::once(named.clone()).chain(trusted) {
                if let Ok(other) = self.visit(&address) {
                    self.link = other.link;
                    if let Ok(status) = self.status() {
                        return Ok(status);
                    }
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(format!(
            "{error}, and no other member answers. The cluster may still be working."
        ))
    }

    fn deadline(&self) -> Instant {
        Instant::now() + Duration::from_secs(self.options.timeout.into())
    }
}

fn unreadable(error: serde_json::Error) -> String {
    format!("Cannot read the node's reply ({error}). Use the tool of the node's version.")
}

/// Adds advice to the errors of a wrong connection, and removes the address and the code from a refusal.
fn explain(error: String) -> String {
    if error.contains("unknown subcommand") {
        format!("{error} This tool needs a Holdfast node of its own version.")
    } else if error.contains("cluster support disabled") {
        format!("{error}. Name a node with 'cluster-enabled yes', and not its standalone port.")
    } else if let Some((_, reason)) = error.split_once(": ERR ") {
        reason.to_owned()
    } else {
        error
    }
}
