//! Invariants that are checked on every node after every simulation step.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_cluster_state::ClusterId;
use holdfast_cluster_state::state::ClusterState;

use super::world::World;

/// Representative slots to check: the boundaries of the ranges that the scenarios use.
pub const PROBES: [u16; 8] = [0, 1, 5460, 5461, 8000, 10922, 10923, 16383];

#[derive(Default)]
pub struct Checks {
    /// The expected state for each cluster and log index. The first node to apply an entry defines the expected state,
    /// and all other nodes must match it.
    seen: BTreeMap<(ClusterId, u64), Arc<ClusterState>>,
    /// Maps each node to the cluster ID and log index that it had when it was last checked.
    last: BTreeMap<usize, (ClusterId, u64)>,
    pub steps: u64,
    pub violation: Option<String>,
    pub off: bool,
}

impl Checks {
    pub fn after_step(&mut self, world: &World, node: usize) {
        self.steps += 1;
        if self.off || self.violation.is_some() {
            return;
        }
        self.check_log_agreement(world, node);
        self.check_single_slot_owner(world);
    }

    /// Checks that all nodes apply a prefix of the same log. Every node must have the same state at a given index, even
    /// after crashes. This proves that no committed entry is lost. Also checks the state's own invariants.
    fn check_log_agreement(&mut self, world: &World, node: usize) {
        let Some(engine) = world.engine(node) else { return };
        let state = engine.state();
        let at = (state.cluster, state.index);
        if self.last.insert(node, at) == Some(at) || state.nodes.is_empty() {
            return;
        }
        match self.seen.get(&at) {
            Some(first) => {
                if **first != **state {
                    self.record_violation(
                        world,
                        format!("n{node} differs from the first state recorded at {at:?}"),
                    );
                }
            }
            None => {
                if let Err(what) = state.check() {
                    self.record_violation(world, format!("n{node}: {what}"));
                }
                self.seen.insert(at, Arc::clone(state));
                if self.seen.len() > 5000 {
                    self.seen.pop_first();
                }
            }
        }
    }

    /// Checks that no two nodes serve the same slot at the same time.
    fn check_single_slot_owner(&mut self, world: &World) {
        for slot in PROBES {
            let mut serving = (0..world.machines.len()).filter(|node| world.serves(*node, slot));
            if let (Some(one), Some(other)) = (serving.next(), serving.next()) {
                self.record_violation(world, format!("n{one} and n{other} both serve slot {slot}"));
                return;
            }
        }
    }

    fn record_violation(&mut self, world: &World, what: String) {
        self.violation = Some(format!("at {:.3} s: {what}", world.now as f64 / 1e6));
    }
}
