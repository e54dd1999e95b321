//! Executes pipelined commands. The keys of all commands in a batch are prefetched before the first command runs.
//!
//! Must not know: which commands are allowed to run.

use holdfast_resp::{DecodeScratch, Frame};
use holdfast_storage::keyspace::KeyHash;
use smallvec::SmallVec;

use super::{Flow, Plan, Session};
use crate::Engine;
use crate::registry::{CommandEntry, KeyPlan, Registry};
use crate::worker::Worker;

/// Maximum number of pipelined commands that are decoded and prefetched ahead of execution.
pub(super) const LOOKAHEAD_COMMANDS: usize = 32;
/// Once a batch has this number of keys to prefetch, no more keys of multi-key commands are added.
const MAX_PREFETCHED_KEYS: usize = 320;

type Plans<'e> = SmallVec<[Plan<'e>; LOOKAHEAD_COMMANDS]>;

impl Session {
    /// Executes all fully received commands in `input`. All keys are hashed and prefetched first, so that the CPU can
    /// handle their cache misses in parallel. Without prefetching, key lookups took 42% of SET's time in a benchmark
    /// with 100,000 keys and a pipeline depth of 64.
    pub(super) fn execute_batch(
        &mut self,
        input: &mut &[u8],
        scratch: &DecodeScratch,
        count: usize,
        w: &mut Worker,
        reply_budget: usize,
    ) -> Flow {
        let whole = *input;
        let engine = w.engine_handle();
        let mut plans = Plans::new();
        self.plan_and_prefetch(&engine, &mut plans, count, |i| scratch.frame(whole, i).0);
        w.meter.skip();
        for (i, plan) in plans.drain(..).enumerate() {
            let (frame, end) = scratch.frame(whole, i);
            *input = &whole[end..];
            match self.execute_planned(frame, plan, w) {
                Flow::Continue if w.reply.len() > reply_budget => break,
                Flow::Continue => {}
                other => return other,
            }
        }
        Flow::Continue
    }

    /// Looks up `count` commands, appends them to `plans`, and prefetches their keys.
    fn plan_and_prefetch<'e, 'f>(
        &self,
        engine: &'e Engine,
        plans: &mut Plans<'e>,
        count: usize,
        frame: impl Fn(usize) -> Frame<'f> + Copy,
    ) {
        let (keyspace, registry) = (&engine.keyspace, Registry::get());
        let mut keys: SmallVec<[KeyHash; LOOKAHEAD_COMMANDS]> = SmallVec::new();
        let mut previous = Default::default();
        for frame in (0..count).map(frame) {
            let found = registry.resolve_next(&frame, &mut previous);
            let hash = match found {
                Ok(CommandEntry {
                    keys: KeyPlan::One(at),
                    ..
                }) => frame.get(*at as usize).map(|key| keyspace.hash(key)),
                Ok(entry) => {
                    let room = MAX_PREFETCHED_KEYS.saturating_sub(keys.len());
                    keys.extend(
                        entry
                            .likely_keys(frame.len())
                            .take(room)
                            .map(|at| keyspace.hash(frame.arg(at))),
                    );
                    None
                }
                Err(_) => None,
            };
            if let Some(hash) = hash
                && keys.last() != Some(&hash)
            {
                keys.push(hash);
            }
            plans.push(Plan { engine, found, hash });
        }
        if keys.len() > 1 {
            keyspace.prefetch_keys(self.db, &keys, engine.threads);
        }
        if count > 1 {
            self.prefetch_elements(plans, frame);
        }
    }

    /// Prefetches hash fields or set members if consecutive commands use the same key. Without this, each lookup in a
    /// large hash would stall on two consecutive cache misses.
    fn prefetch_elements<'f>(&self, plans: &[Plan<'_>], frame: impl Fn(usize) -> Frame<'f> + Copy) {
        let mut at = 0;
        while let Some(plan) = plans.get(at) {
            let hash = plan.hash;
            let run = plans[at..].iter().take_while(|other| other.hash == hash).count();
            let in_run = at..at + run;
            at += run;
            let (Some(hash), true) = (hash, run > 1) else {
                continue;
            };
            let element = |i: usize| {
                let found = plans[i].found.as_ref().ok()?;
                frame(i).get(usize::from(found.element?))
            };
            if let Ok(CommandEntry {
                keys: KeyPlan::One(key),
                element: Some(_),
                ..
            }) = plan.found
                && let Some(key) = frame(in_run.start).get(usize::from(*key))
            {
                self.engine
                    .keyspace
                    .prefetch_elements(self.db, (key, hash), in_run.filter_map(element));
            }
        }
    }
}
