//! Assigns a slot in the row to each property. Rows then need no names, and steps need no lookups.

use indexmap::IndexSet;

use crate::error::{PipelineError, check_count, quote};
use crate::expression::ExpressionNames;
use crate::value::RowValue;

/// Maximum number of properties in a row.
pub(crate) const MAX_COLUMNS: usize = 4096;

/// Provides the names that a pipeline can use without LOAD: schema fields and query parameters.
pub trait PipelineScope {
    /// Returns `true` if the caller can supply the property `name` without LOAD, for example because it
    /// is a schema field.
    fn has_property(&self, name: &[u8]) -> bool;
    /// Returns the value that PARAMS gives to `$name`.
    fn parameter(&self, name: &[u8]) -> Option<&[u8]>;
}

/// A value that the caller supplies for each row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PipelineInput {
    /// A property that was passed to [`PipelineBuilder::load`](crate::PipelineBuilder::load).
    Loaded(Vec<u8>),
    /// A property that a step reads without an explicit LOAD. It comes from the scope or from `LOAD *`.
    Implicit(Vec<u8>),
    /// An array of the query's terms that occur in the document, for `matched_terms()`.
    MatchedTerms,
}

/// The property name of each slot in a row, in order of first use. The slot for `matched_terms()` has no name.
#[derive(Clone, Debug, Default)]
pub(crate) struct RowLayout(IndexSet<Option<Vec<u8>>>);

/// Resolves names while a pipeline is built, and records which values the caller must supply.
pub(crate) struct ColumnResolver<'a> {
    scope: &'a dyn PipelineScope,
    loads_all: bool,
    /// True while the rows are still documents, that is, before the first GROUPBY. Only then can a step add an input.
    has_documents: bool,
    /// The layout of the rows at the current step.
    pub layout: RowLayout,
    /// The inputs and their slots, in ascending order of slot.
    pub inputs: Vec<(PipelineInput, usize)>,
    /// The existing slots that steps read, up to the first GROUPBY. It shows which loaded properties are used.
    pub read_slots: IndexSet<usize>,
}

impl RowLayout {
    pub fn width(&self) -> usize {
        self.0.len()
    }

    /// Returns the slot of `name`, and adds one if there is none.
    pub fn define(&mut self, name: &[u8]) -> Result<usize, PipelineError> {
        self.insert(Some(name.to_vec()))
    }

    /// Adds a slot for `name`. Fails if `name` already has a slot.
    pub fn define_once(&mut self, name: &[u8]) -> Result<usize, PipelineError> {
        match self.slot(name) {
            Some(_) => Err(PipelineError::DuplicateProperty(quote(name))),
            None => self.define(name),
        }
    }

    pub fn slot(&self, name: &[u8]) -> Option<usize> {
        self.0.get_index_of(&Some(name.to_vec()))
    }

    /// Returns the total length of the names, in bytes.
    pub fn names_bytes(&self) -> usize {
        self.0.iter().flatten().map(Vec::len).sum()
    }

    /// Returns a row as name-value pairs: first `values`, named after their slots, then the entries of `others` whose
    /// names have no slot. Omits missing values.
    pub fn name_values(
        &self,
        values: Vec<RowValue>,
        others: Vec<(Vec<u8>, RowValue)>,
    ) -> Vec<(Vec<u8>, RowValue)> {
        let named = self
            .0
            .iter()
            .zip(values)
            .filter_map(|(name, value)| Some((name.clone()?, value)));
        let others = others.into_iter().filter(|(name, _)| self.slot(name).is_none());
        named
            .chain(others)
            .filter(|(_, value)| !matches!(value, RowValue::Missing))
            .collect()
    }

    fn insert(&mut self, name: Option<Vec<u8>>) -> Result<usize, PipelineError> {
        let (slot, _) = self.0.insert_full(name);
        check_count("properties", self.width(), MAX_COLUMNS)?;
        Ok(slot)
    }
}

impl<'a> ColumnResolver<'a> {
    pub fn new(
        scope: &'a dyn PipelineScope,
        loaded: Vec<Vec<u8>>,
        loads_all: bool,
    ) -> Result<Self, PipelineError> {
        let (mut layout, mut inputs) = (RowLayout::default(), Vec::new());
        for name in loaded {
            if layout.slot(&name).is_none() {
                let slot = layout.define(&name)?;
                inputs.push((PipelineInput::Loaded(name), slot));
            }
        }
        Ok(Self {
            scope,
            loads_all,
            has_documents: true,
            layout,
            inputs,
            read_slots: IndexSet::new(),
        })
    }

    /// Switches to `layout`, the output layout of a GROUPBY. Returns the previous layout, which
    /// describes that step's input rows.
    pub fn enter_groups(&mut self, layout: RowLayout) -> RowLayout {
        self.has_documents = false;
        std::mem::replace(&mut self.layout, layout)
    }
}

impl ExpressionNames for ColumnResolver<'_> {
    fn property(&mut self, name: &[u8]) -> Result<usize, PipelineError> {
        if let Some(slot) = self.layout.slot(name) {
            self.read_slots.extend(self.has_documents.then_some(slot));
            return Ok(slot);
        }
        if !self.has_documents || !(self.loads_all || self.scope.has_property(name)) {
            return Err(PipelineError::UnknownProperty(quote(name)));
        }
        let slot = self.layout.define(name)?;
        self.inputs.push((PipelineInput::Implicit(name.to_vec()), slot));
        Ok(slot)
    }

    fn matched_terms(&mut self) -> Result<Option<usize>, PipelineError> {
        if !self.has_documents {
            return Ok(None);
        }
        let width = self.layout.width();
        let slot = self.layout.insert(None)?;
        if slot == width {
            self.inputs.push((PipelineInput::MatchedTerms, slot));
        }
        Ok(Some(slot))
    }

    fn parameter(&self, name: &[u8]) -> Result<&[u8], PipelineError> {
        self.scope
            .parameter(name)
            .ok_or_else(|| PipelineError::UnknownParameter(quote(name)))
    }
}
