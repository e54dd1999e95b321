//! The checked writer of the other tests, on keys in all slots.

use std::sync::Mutex;

use anyhow::Result;

use super::{Workload, episode, to_words};
use crate::swarm::findings::{Check, LOSS};
use crate::swarm::session::{Outcome, Session, lock};
use crate::writer::{self, Ledger};

const KEYS: usize = 100;

#[derive(Default)]
pub(super) struct Counters(Mutex<Ledger>);

impl Workload for Counters {
    fn prepare(&mut self, session: &mut Session<'_>) -> Result<()> {
        *lock(&self.0) = Ledger::new(&format!("counter:{}:", episode(session))).reusing(KEYS);
        Ok(())
    }

    fn run(&self, _: usize, session: &mut Session<'_>) -> Result<()> {
        let mut ledger = lock(&self.0);
        session.is_impatient = true;
        while session.pause(10) {
            let write = ledger.next_write();
            match session.call(&write.key, &to_words(&write.commands)) {
                Outcome::Answered(replies) => {
                    ledger.record_replies(&write, &replies);
                }
                Outcome::Refused => ledger.record(&write, writer::Outcome::Refused),
                Outcome::Unknown => {}
            }
        }
        Ok(())
    }

    fn verify(&mut self, session: &mut Session<'_>) -> Result<()> {
        let read = |commands: &[writer::Command]| {
            commands
                .iter()
                .map(|words| session.ask(&words.join(" ")))
                .collect()
        };
        if let Some(anomaly) = lock(&self.0).verify(read)?.first() {
            session.shared.suspect(
                Check::Loss,
                "a counter differs from its acknowledged writes",
                anomaly,
                LOSS,
            );
        }
        Ok(())
    }
}
