//! Walks a document depth-first and reports the nodes that a path selects.

use std::ops::ControlFlow;

use smallvec::SmallVec;

use super::budget::{PathTooComplex, WorkBudget};
use super::pattern::PatternCache;
use super::syntax::{PathSegment, PathSelector};
use crate::value::{JsonNode, MAX_DEPTH};

/// Maximum number of segments that a walk applies within each other. A filter with `$` restarts at the root, and a
/// filter can select its own node, so the depth of the document alone does not limit the recursion.
const MAX_WALK_DEPTH: usize = 2 * MAX_DEPTH;
/// Work steps charged for each selected node. This charge bounds the memory that the results use.
const STEPS_PER_RESULT: usize = 16;

/// Receives each selected node and its address (the child index at each level, starting from the root).
pub(super) type NodeVisitor<'v, 'a> = dyn FnMut(&[u32], JsonNode<'a>) -> ControlFlow<()> + 'v;

pub(super) struct PathWalk<'a, 'b> {
    pub(super) root: JsonNode<'a>,
    pub(super) budget: &'b mut WorkBudget,
    pub(super) patterns: PatternCache,
    /// The child index that the walk took at each level to reach the current node.
    positions: SmallVec<[u32; 16]>,
    /// The number of segments that the walk is applying, including those of filters.
    depth: usize,
}

/// The reason why a walk ends early.
enum WalkEnd {
    /// The visitor needs no more nodes.
    Satisfied,
    TooComplex,
}

impl From<PathTooComplex> for WalkEnd {
    fn from(_: PathTooComplex) -> Self {
        Self::TooComplex
    }
}

impl<'a, 'b> PathWalk<'a, 'b> {
    pub(super) fn new(root: JsonNode<'a>, budget: &'b mut WorkBudget) -> Self {
        Self {
            root,
            budget,
            patterns: PatternCache::default(),
            positions: SmallVec::new(),
            depth: 0,
        }
    }

    /// Applies `segments` to the root.
    pub(super) fn run(
        mut self,
        segments: &[PathSegment],
        visit: &mut NodeVisitor<'_, 'a>,
    ) -> Result<(), PathTooComplex> {
        self.run_from(self.root, segments, visit)
    }

    /// Applies `segments` to `start`.
    pub(super) fn run_from(
        &mut self,
        start: JsonNode<'a>,
        segments: &[PathSegment],
        visit: &mut NodeVisitor<'_, 'a>,
    ) -> Result<(), PathTooComplex> {
        match self.apply_segments(start, segments, visit) {
            Ok(()) | Err(WalkEnd::Satisfied) => Ok(()),
            Err(WalkEnd::TooComplex) => Err(PathTooComplex::Work),
        }
    }

    fn apply_segments(
        &mut self,
        node: JsonNode<'a>,
        segments: &[PathSegment],
        visit: &mut NodeVisitor<'_, 'a>,
    ) -> Result<(), WalkEnd> {
        let Some((segment, rest)) = segments.split_first() else {
            self.budget.spend(STEPS_PER_RESULT + self.positions.len() / 2)?;
            return visit(&self.positions, node)
                .continue_value()
                .ok_or(WalkEnd::Satisfied);
        };
        if node.child_count() == 0 && segment.is_descendant {
            return Ok(());
        }
        if self.depth == MAX_WALK_DEPTH {
            return Err(WalkEnd::TooComplex);
        }
        self.depth += 1;
        let mut result = segment
            .selectors
            .iter()
            .try_for_each(|selector| self.apply_selector(node, selector, segment.is_descendant, rest, visit));
        if segment.is_descendant && result.is_ok() {
            result =
                (0..node.child_count()).try_for_each(|position| self.enter(node, position, segments, visit));
        }
        self.depth -= 1;
        result
    }

    fn apply_selector(
        &mut self,
        node: JsonNode<'a>,
        selector: &PathSelector,
        is_descendant: bool,
        rest: &[PathSegment],
        visit: &mut NodeVisitor<'_, 'a>,
    ) -> Result<(), WalkEnd> {
        self.budget.spend(1)?;
        let array_len = node.as_array().map_or(0, |array| array.len());
        let positions: &mut dyn Iterator<Item = usize> = match selector {
            PathSelector::Name(name) => {
                self.budget.spend_on_bytes(name.len())?;
                &mut node
                    .as_object()
                    .and_then(|object| object.position(name.as_bytes()))
                    .into_iter()
            }
            PathSelector::Index(index) => {
                let index = if *index < 0 {
                    index + array_len as i64
                } else {
                    *index
                };
                &mut usize::try_from(index)
                    .into_iter()
                    .filter(|&index| index < array_len)
            }
            PathSelector::Slice(slice) => &mut slice.indexes(array_len),
            PathSelector::Wildcard | PathSelector::Filter(_) => &mut (0..node.child_count()),
        };
        let mut has_selected = false;
        for position in positions {
            if let PathSelector::Filter(filter) = selector
                && !self.passes(&filter.test, node.child(position))?
            {
                continue;
            }
            has_selected = true;
            self.enter(node, position, rest, visit)?;
        }
        // After `..`, the node has already been tested as a child of its parent.
        if let PathSelector::Filter(filter) = selector
            && !(has_selected || is_descendant)
            && self.passes_itself(filter, node)?
        {
            return self.apply_segments(node, rest, visit);
        }
        Ok(())
    }

    /// Applies `segments` to a child of `parent`.
    fn enter(
        &mut self,
        parent: JsonNode<'a>,
        position: usize,
        segments: &[PathSegment],
        visit: &mut NodeVisitor<'_, 'a>,
    ) -> Result<(), WalkEnd> {
        self.budget.spend(1)?;
        self.positions.push(position as u32);
        let result = self.apply_segments(parent.child(position), segments, visit);
        self.positions.pop();
        result
    }
}
