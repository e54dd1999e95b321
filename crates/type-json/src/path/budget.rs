//! Limits the work of evaluating paths. A short path such as `$..*..*..*` can otherwise take exponential time and
//! memory. Work is counted in steps, not in time, so the outcome is the same on every server.

use std::rc::Rc;

use holdfast_commands::working_memory::WorkingMemory;

use crate::document::JsonDocument;

/// Base number of steps allowed, regardless of document size. A step is roughly a visit to one node.
const BASE_STEPS: usize = 2_000_000;
/// Extra steps allowed per byte of the document's weight (an upper bound on its size as JSON text). This comes to about
/// 100 steps per node.
const STEPS_PER_WEIGHT: usize = 4;
const STEPS_PER_PATH_BYTE: usize = 32;
/// Comparing or hashing this many bytes counts as one step.
const BYTES_PER_STEP: usize = 16;

/// The limit that the evaluation of a path has exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathTooComplex {
    /// The path takes too many steps.
    #[error("the path is too complex for this document")]
    Work,
    /// The list of the selected nodes is too large.
    #[error("the selected nodes need more memory than 'reserve-shares commands' allows")]
    Memory,
}

/// The work and the memory that remain for evaluating paths.
#[derive(Debug)]
pub struct WorkBudget {
    steps: usize,
    /// Counts the lists of selected nodes, if a command evaluates the paths.
    pub(crate) memory: Option<Rc<WorkingMemory>>,
}

impl WorkBudget {
    /// The base budget, without any allowance for the size of a document.
    pub const BASE: Self = Self {
        steps: BASE_STEPS,
        memory: None,
    };
    pub(crate) const UNLIMITED: Self = Self {
        steps: usize::MAX,
        memory: None,
    };

    /// Returns the base budget plus an allowance proportional to the size of `document`.
    pub fn for_document(document: &JsonDocument) -> Self {
        let mut budget = Self::BASE;
        budget.allow_for(document);
        budget
    }

    /// Adds steps in proportion to the size of `document`.
    pub(crate) fn allow_for(&mut self, document: &JsonDocument) {
        self.steps = self.steps.saturating_add(STEPS_PER_WEIGHT * document.weight());
    }

    /// Adds enough steps to evaluate a singular path whose text is `bytes` bytes long.
    pub(crate) fn allow_for_path(&mut self, bytes: usize) {
        self.steps = self.steps.saturating_add(STEPS_PER_PATH_BYTE * bytes);
    }

    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), PathTooComplex> {
        self.steps = self.steps.checked_sub(steps).ok_or(PathTooComplex::Work)?;
        Ok(())
    }

    /// Charges the budget for scanning `bytes` bytes once.
    pub(crate) fn spend_on_bytes(&mut self, bytes: usize) -> Result<(), PathTooComplex> {
        self.spend(1 + bytes / BYTES_PER_STEP)
    }
}
