//! Measures resident memory after churn: fill, overwrite with other sizes, then delete half of the items.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::Effort;
use super::rows::fill;
use crate::ask;
use crate::client::Client;
use crate::server::{Options, Role, Server};
use crate::wait::wait_within;

/// The goal for the ratio of resident memory to used memory.
pub const TARGET_RATIO: f64 = 1.2;
/// Enables defragmentation with thresholds for a small data set, and with enough CPU time to finish soon.
pub const ENABLE_DEFRAG: &str = "CONFIG SET active-defrag-ignore-bytes 1mb active-defrag-threshold-lower 5 \
    active-defrag-cycle-min 50 active-defrag-cycle-max 75 activedefrag yes";

const ITEMS: u64 = 1_000_000;

/// A workload. In its commands, `#` stands for the item's number and `$` for its value.
#[derive(Debug, Clone, Copy)]
pub struct Churn {
    /// The name shown in the report.
    pub name: &'static str,
    /// The command that writes an item.
    pub write: &'static str,
    /// The command that deletes an item.
    pub delete: &'static str,
}

/// The workloads of the churn table.
pub const CHURNS: [Churn; 3] = [
    Churn {
        name: "strings",
        write: "SET key:# $",
        delete: "DEL key:#",
    },
    Churn {
        name: "short lists",
        write: "RPUSH list:# $",
        delete: "DEL list:#",
    },
    Churn {
        name: "one hash",
        write: "HSET hash field:# $",
        delete: "HDEL hash field:#",
    },
];

impl Churn {
    /// Returns the names of this workload's two result rows. The first row has defragmentation off, the second has it
    /// on.
    pub fn row_names(&self) -> [String; 2] {
        [self.name.to_owned(), format!("{}, `activedefrag yes`", self.name)]
    }

    /// Writes each item with a value of 20 to 200 bytes, and then again with a value of 20 to 600 bytes. Finally
    /// deletes half of the items.
    ///
    /// # Errors
    /// Fails if the server rejects a command.
    pub fn run(&self, client: &mut Client, items: u64) -> Result<()> {
        for lengths in [181, 581] {
            fill(client, items, |n| expand(self.write, n, 20 + n * 7919 % lengths))?;
        }
        fill(client, items / 2, |n| expand(self.delete, 2 * n, 0))
    }

    /// Runs the workload and returns two ratios, measured before and after defragmentation. Each is the growth of
    /// resident memory divided by the growth of used memory. The second is missing if the server cannot defragment.
    pub(super) fn measure(&self, role: Role, effort: Effort) -> Result<Vec<f64>> {
        let server = Server::start(role, &Options::new().threads(1))?;
        let mut client = server.connect()?;
        let empty = Footprint::read(&server, &mut client)?;
        self.run(&mut client, effort.scale(ITEMS))?;
        let mut ratios = vec![Footprint::read(&server, &mut client)?.ratio_since(empty)];
        if !client.command(ENABLE_DEFRAG)?.is_error() {
            if effort != Effort::Smoke {
                wait_for_defrag(&mut client)?;
            }
            ratios.push(Footprint::read(&server, &mut client)?.ratio_since(empty));
        }
        Ok(ratios)
    }
}

/// A server's resident and used memory, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Footprint {
    resident: f64,
    used: f64,
}

impl Footprint {
    /// Reads used memory and resident memory. Runs MEMORY PURGE first, because the allocator would otherwise take 10 s
    /// to release free pages.
    ///
    /// # Errors
    /// Fails if the server fails.
    pub fn read(server: &Server, client: &mut Client) -> Result<Self> {
        ask::text(client, "MEMORY PURGE")?;
        Ok(Self {
            used: ask::number(client, "memory", "used_memory")? as f64,
            resident: server.resident_bytes()? as f64,
        })
    }

    /// Returns the growth of resident memory divided by the growth of used memory.
    pub fn ratio_since(self, earlier: Self) -> f64 {
        (self.resident - earlier.resident) / (self.used - earlier.used)
    }
}

/// Waits until no allocation has moved for two seconds.
fn wait_for_defrag(client: &mut Client) -> Result<()> {
    let (mut hits, mut changed) = (0, Instant::now());
    wait_within(Duration::from_secs(300), "defragmentation ends", || {
        let latest = ask::number(client, "stats", "active_defrag_hits")?;
        if latest != hits {
            (hits, changed) = (latest, Instant::now());
        }
        Ok((changed.elapsed() > Duration::from_secs(2)).then_some(()))
    })
}

fn expand(command: &str, number: u64, value_bytes: u64) -> Vec<Vec<u8>> {
    let word = |word: &str| match word.strip_suffix('#') {
        Some(prefix) => format!("{prefix}{number}").into_bytes(),
        None if word == "$" => vec![b'a' + (number % 26) as u8; value_bytes as usize],
        None => word.into(),
    };
    command.split(' ').map(word).collect()
}
