//! The replies to CLUSTER STATUS and to the commands that change the shape.

use std::net::ToSocketAddrs;

use serde::{Deserialize, Serialize};

use super::Result;

/// Number of characters of a node ID that are shown, and that a name must have to count as an ID.
pub const SHORT_ID_LEN: usize = 8;

#[derive(Deserialize)]
pub struct Status {
    /// True if every slot takes reads and writes.
    pub serving: bool,
    pub unserved_slots: u16,
    pub outages: Vec<String>,
    /// Describes the slots that are importing or migrating, if there are any.
    pub open_slots: Option<String>,
    pub state: State,
    pub shape: Option<Shape>,
    pub paused: bool,
    pub leader: Option<String>,
    pub feature_level: u32,
    /// The number of replicas below which a primary refuses writes.
    pub min_replicas: usize,
    /// The migrations and syncs in progress.
    pub running: Vec<String>,
    #[serde(flatten)]
    pub plan: Plan,
    pub risks: Vec<String>,
    pub shards: Vec<Shard>,
    pub nodes: Vec<Node>,
    /// The whole reply, including the fields that the tool does not use.
    #[serde(skip)]
    pub json: serde_json::Value,
}

#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Off,
    Steady,
    Working,
    Blocked,
    Paused,
}

#[derive(Deserialize)]
pub struct Shape {
    pub replicas: usize,
    pub min_shards: usize,
    /// `None` stands for `auto`.
    pub max_shards: Option<usize>,
}

#[derive(Default, Deserialize, Serialize)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// What is still missing after the steps.
    pub blocked: Option<String>,
    /// The ways in which a change lowers protection. A status has none.
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Default, Deserialize, Serialize)]
pub struct Step {
    pub kind: String,
    pub description: String,
    pub slots: u64,
    pub bytes: u64,
}

#[derive(Deserialize)]
pub struct Shard {
    pub id: String,
    pub primary: String,
    pub replicas: Vec<String>,
    pub slots: u64,
    pub keys: Option<u64>,
    pub data_bytes: Option<u64>,
}

#[derive(Deserialize)]
pub struct Node {
    pub id: String,
    pub name: String,
    pub address: String,
    pub hostname: String,
    pub zone: String,
    /// The name of the machine.
    pub host: String,
    pub role: Role,
    pub shard: Option<String>,
    pub up: bool,
    pub in_sync: bool,
    pub voter: bool,
    pub draining: bool,
    pub used_memory: Option<u64>,
    /// `None` if the node did not answer.
    pub version: Option<String>,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Primary,
    Replica,
    Spare,
    Witness,
}

impl Status {
    pub fn parse(json: serde_json::Value) -> serde_json::Result<Self> {
        let status = Self::deserialize(&json)?;
        Ok(Self { json, ..status })
    }

    /// Returns the only node that has this name.
    pub fn find(&self, name: &str) -> Result<&Node> {
        match self.find_all(name)?.as_slice() {
            [node] => Ok(node),
            all => Err(format!(
                "'{name}' stands for {} nodes. Name one by its ID.",
                all.len()
            )),
        }
    }

    /// Returns the nodes that have this name, or else this address, machine or ID. Fails if there is none.
    pub fn find_all(&self, name: &str) -> Result<Vec<&Node>> {
        let mut found: Vec<_> = self.nodes.iter().filter(|node| node.name == name).collect();
        if found.is_empty() {
            found.extend(self.nodes.iter().filter(|node| node.matches(name)));
        }
        if found.is_empty() {
            for address in name.to_socket_addrs().into_iter().flatten() {
                let address = format!("{}:{}", address.ip(), address.port());
                found.extend(self.nodes.iter().filter(|node| node.address == address));
            }
        }
        if found.is_empty() {
            return Err(format!(
                "The cluster has no node '{name}'. 'holdfast cluster status' lists the nodes."
            ));
        }
        Ok(found)
    }

    /// Returns the names of the nodes that do not answer.
    pub fn down_nodes(&self) -> Vec<&str> {
        self.nodes
            .iter()
            .filter(|node| !node.up)
            .map(|node| node.name.as_str())
            .collect()
    }

    /// Iterates over a shard's primary and then its replicas.
    pub fn members(&self, shard: &Shard) -> impl Iterator<Item = &Node> {
        let ids = std::iter::once(&shard.primary).chain(&shard.replicas);
        ids.filter_map(|id| self.nodes.iter().find(|node| node.id == *id))
    }
}

impl Plan {
    /// Creates a plan from the kind and the description of each step.
    pub fn of(steps: impl IntoIterator<Item = (&'static str, String)>) -> Self {
        let step = |(kind, description): (&str, _)| Step {
            kind: kind.to_owned(),
            description,
            ..Step::default()
        };
        Self {
            steps: steps.into_iter().map(step).collect(),
            ..Self::default()
        }
    }
}

impl Node {
    fn short_hostname(&self) -> &str {
        self.hostname.split('.').next().unwrap_or_default()
    }

    fn matches(&self, name: &str) -> bool {
        let names = [self.short_hostname(), &self.hostname, &self.address, &self.host];
        !name.is_empty() && names.contains(&name) || name.len() >= SHORT_ID_LEN && self.id.starts_with(name)
    }
}
