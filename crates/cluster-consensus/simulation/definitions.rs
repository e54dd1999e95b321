//! Simulates concurrent changes to one search definition. A node reads the current value and proposes that value with a
//! new number appended, so a lost update shows up as a missing number.

use bytes::Bytes;
use holdfast_cluster_consensus::engine::{ProposeError, Token};
use holdfast_cluster_state::state::{ClusterEntry, ClusterState};

use super::world::World;

const NAME: Bytes = Bytes::from_static(b"list");

/// The proposals made so far. Each proposal appends its own index in this list to the definition.
#[derive(Default)]
pub struct DefinitionWrites(Vec<Token>);

impl DefinitionWrites {
    /// Makes `node` propose a change that appends the next number.
    pub fn append(&mut self, world: &mut World, node: usize) {
        let Some(engine) = world.engine(node) else { return };
        let state = engine.state();
        let value = [list(state), &self.0.len().to_be_bytes()].concat();
        let entry = ClusterEntry::Definitions {
            based_on: state.definitions_index,
            changes: [(NAME, Some(value.into()))].into(),
        };
        self.0.push(world.propose(node, entry));
    }

    /// Checks that the final definition contains each acknowledged number exactly once, and no rejected number.
    pub fn check(&self, world: &World, state: &ClusterState) -> Result<(), String> {
        for (number, token) in self.0.iter().enumerate() {
            let expected = match world.answers.get(token) {
                Some(Ok(_)) if world.agreed_in.get(token) == Some(&state.cluster) => 1,
                Some(Err(ProposeError::Rejected(_) | ProposeError::Busy | ProposeError::OnlyCopies)) => 0,
                Some(Ok(_) | Err(ProposeError::Unknown)) | None => continue,
            };
            let numbers = list(state).chunks(size_of::<usize>());
            let found = numbers.filter(|bytes| *bytes == number.to_be_bytes()).count();
            if found != expected {
                return Err(format!(
                    "the definition has update {number} {found} times, not {expected}"
                ));
            }
        }
        Ok(())
    }
}

fn list(state: &ClusterState) -> &[u8] {
    state.definitions.get(&NAME).map_or(&[], |value| value)
}
