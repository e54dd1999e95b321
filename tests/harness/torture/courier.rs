//! A queue of sequentially numbered jobs. One client pushes the jobs to a list. Another client blocks on that list and
//! moves each job to a second list. Together, the two lists must always hold a sequence without gaps or duplicates.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};

use crate::client::Client;

const JOBS: &str = "jobs";
const DONE: &str = "done";
/// Number of moved jobs to keep.
const MAX_KEPT_JOBS: u64 = 500;

/// The expected state of the job queue.
#[derive(Debug, Clone, Copy, Default)]
pub struct Courier {
    /// The server must not have lost any job up to this sequence number.
    added: u64,
    /// Sequence number of the last job whose move to the `DONE` list is confirmed.
    moved: u64,
    /// Number of the last job that was sent.
    sent: u64,
}

impl Courier {
    /// Adds and moves jobs until the server dies or `stop` is set. Returns a new `Courier` that records which
    /// operations the server acknowledged.
    pub fn run(&self, address: SocketAddr, stop: &AtomicBool) -> Courier {
        std::thread::scope(|scope| {
            let mover = scope.spawn(|| {
                let mut moved = self.moved;
                let _gone = mover(address, stop, &mut moved);
                moved
            });
            let (mut added, mut sent) = (self.added, self.sent);
            let _gone = adder(address, stop, &mut added, &mut sent);
            Courier {
                added,
                sent,
                moved: mover.join().expect("the mover does not panic"),
            }
        })
    }

    /// Sets which jobs the test expects to find after the next restart. If `all` is true, it expects every job that
    /// `progress` records as acknowledged. If not, it expects only the jobs found after the previous restart.
    pub fn expect(&mut self, progress: Courier, all: bool) {
        if all {
            *self = progress;
        } else {
            self.sent = progress.sent;
        }
    }

    /// Compares the two lists on the server with the expected state, then updates the expected state to match the
    /// lists. Returns the total number of moved jobs.
    ///
    /// # Errors
    /// Fails if a job is missing, duplicated or in the wrong list.
    pub fn verify(&mut self, client: &mut Client) -> Result<u64> {
        client.command("SELECT 0")?;
        let mut list = |name: &str| -> Result<Vec<u64>> {
            let reply = client.command(&format!("LRANGE {name} 0 -1"))?;
            let items = reply.elements().context("a list")?;
            items
                .iter()
                .map(|i| Ok(i.text().context("a number")?.parse()?))
                .collect()
        };
        let (done, jobs) = (list(DONE)?, list(JOBS)?);
        let all: Vec<u64> = done.iter().chain(&jobs).copied().collect();
        ensure!(
            all.windows(2).all(|pair| pair[0] + 1 == pair[1]),
            "jobs are missing, or there twice: {done:?}, {jobs:?}"
        );
        let (last, moved) = (
            all.last().copied().unwrap_or(0),
            done.last().copied().unwrap_or(0),
        );
        ensure!(
            (self.added..=self.sent).contains(&last),
            "the last job is {last}, {} were acknowledged, {} sent",
            self.added,
            self.sent
        );
        ensure!(
            moved >= self.moved,
            "the last job moved is {moved}, and {} was acknowledged",
            self.moved
        );
        *self = Courier {
            added: last,
            moved,
            sent: last,
        };
        Ok(moved)
    }
}

fn adder(address: SocketAddr, stop: &AtomicBool, added: &mut u64, sent: &mut u64) -> Result<()> {
    let mut client = Client::connect(address)?;
    while !stop.load(Ordering::Relaxed) {
        let numbers: Vec<u64> = (*sent + 1..=*sent + 3).collect();
        *sent += 3;
        let commands: Vec<Vec<String>> = numbers
            .iter()
            .map(|n| vec!["RPUSH".into(), JOBS.into(), n.to_string()])
            .collect();
        for reply in client.pipeline(&commands)? {
            reply.integer().context("the length of the list")?;
        }
        *added = *sent;
    }
    Ok(())
}

fn mover(address: SocketAddr, stop: &AtomicBool, moved: &mut u64) -> Result<()> {
    let mut client = Client::connect(address)?;
    while !stop.load(Ordering::Relaxed) {
        let reply = client.call(&["BLMOVE", JOBS, DONE, "LEFT", "RIGHT", "0.05"])?;
        if let Some(number) = reply.text() {
            *moved = number.parse()?;
        }
        if moved.is_multiple_of(100) {
            client.command(&format!("LTRIM {DONE} -{MAX_KEPT_JOBS} -1"))?;
        }
    }
    Ok(())
}
