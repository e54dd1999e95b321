//! Orders rows by their properties, and keeps the ones that come first. SORTBY and several reducers use this.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use serde::{Deserialize, Serialize};

use crate::budget::RunBudget;
use crate::error::AggregateError;
use crate::row::PipelineRow;
use crate::value::RowValue;

/// A property to sort by.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SortColumn {
    pub slot: usize,
    pub descending: bool,
}

/// The rows that LIMIT selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RowWindow {
    pub offset: usize,
    pub count: usize,
}

/// A row's sort key. Each part encodes its sort direction, so the derived `Ord` gives the order of the rows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct OrderKey(Vec<OrderPart>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum OrderPart {
    Ascending(RowValue),
    Descending(Reverse<RowValue>),
    /// A missing value or null. It is the last variant, because such rows come last in both directions.
    Absent,
}

/// A top-k collection that keeps the `capacity` items with the lowest keys. The top of the heap is evicted next.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FirstItems<T: Ord> {
    capacity: usize,
    heap: BinaryHeap<(OrderKey, T)>,
}

/// An item of [`FirstItems`].
pub(crate) trait SortedItem: Ord {
    fn item_bytes(&self) -> usize;
}

impl RowWindow {
    pub const ALL: Self = Self::first(usize::MAX);

    pub const fn first(count: usize) -> Self {
        Self { offset: 0, count }
    }

    /// Returns the exclusive end of the window: `offset` plus `count`.
    pub fn end(self) -> usize {
        self.offset.saturating_add(self.count)
    }

    pub fn select<T>(self, items: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        items.into_iter().skip(self.offset).take(self.count)
    }
}

impl OrderKey {
    /// Returns the key that sorts by `columns`, and then by rank.
    pub fn of(row: &PipelineRow, columns: &[SortColumn]) -> Self {
        let parts = columns.iter().map(|column| match &row.values[column.slot] {
            value if !value.exists() => OrderPart::Absent,
            value if column.descending => OrderPart::Descending(Reverse(value.clone())),
            value => OrderPart::Ascending(value.clone()),
        });
        Self(parts.chain([OrderPart::Ascending(row.rank.clone())]).collect())
    }

    /// Returns a random key. The items with the lowest random keys are a uniform sample, also after a merge.
    pub fn random() -> Self {
        Self(vec![OrderPart::Ascending(RowValue::Number(rand::random()))])
    }

    fn memory_bytes(&self) -> usize {
        let parts = self.0.iter().map(|part| match part {
            OrderPart::Ascending(value) | OrderPart::Descending(Reverse(value)) => value.memory_bytes(),
            OrderPart::Absent => size_of::<OrderPart>(),
        });
        size_of::<Self>() + parts.sum::<usize>()
    }
}

impl<T: SortedItem> FirstItems<T> {
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity,
            heap: BinaryHeap::new(),
        }
    }

    /// Adds an item if there is room, or if `key` is lower than the highest stored key, whose item is then evicted.
    /// Calls `item` only if the item is added.
    pub fn offer(
        &mut self,
        key: OrderKey,
        item: impl FnOnce() -> T,
        budget: &mut RunBudget,
    ) -> Result<(), AggregateError> {
        let key_bytes = key.memory_bytes();
        if self.heap.len() >= self.capacity {
            if self.heap.peek().is_none_or(|(last, _)| *last <= key) {
                return budget.spend(key_bytes);
            }
            if let Some((key, item)) = self.heap.pop() {
                budget.release(key.memory_bytes() + item.item_bytes());
            }
        }
        let item = item();
        budget.reserve(key_bytes + item.item_bytes())?;
        // Reserve exactly one entry, because most groups hold few items and the first push would
        // allocate room for four.
        if self.heap.is_empty() {
            self.heap.reserve_exact(1);
        }
        self.heap.push((key, item));
        Ok(())
    }

    pub fn merge(&mut self, other: Self, budget: &mut RunBudget) -> Result<(), AggregateError> {
        other
            .heap
            .into_iter()
            .try_for_each(|(key, item)| self.offer(key, || item, budget))
    }

    /// Returns the items in any order.
    pub fn items(&self) -> impl Iterator<Item = &T> {
        self.heap.iter().map(|(_, item)| item)
    }

    /// Returns the items in ascending key order. It pops them one at a time so that it can check the deadline.
    pub fn into_sorted(mut self, budget: &mut RunBudget) -> Result<Vec<T>, AggregateError> {
        let mut items = Vec::with_capacity(self.heap.len());
        while let Some((key, item)) = self.heap.pop() {
            budget.spend(key.memory_bytes())?;
            items.push(item);
        }
        items.reverse();
        Ok(items)
    }
}

impl SortedItem for RowValue {
    fn item_bytes(&self) -> usize {
        self.memory_bytes()
    }
}

impl SortedItem for PipelineRow {
    fn item_bytes(&self) -> usize {
        self.memory_bytes()
    }
}
