//! The names and attributes of a vector set's elements, accessible by ID and by name.

use std::sync::Arc;

use holdfast_base_hnsw::SharedRows;
use holdfast_storage::encoding::size_class::round_up;

const CHUNK_BYTES: usize = 4 << 10;

/// A leaf of the name index is split when it reaches this many IDs.
const LEAF_CAPACITY: usize = 512;

#[derive(Clone, Debug)]
struct VectorMember {
    name: Arc<[u8]>,
    attributes: Option<Arc<[u8]>>,
}

/// A copy-on-write table of elements, indexed by graph node ID.
#[derive(Clone, Debug)]
pub(crate) struct VectorMembers {
    rows: SharedRows<VectorMember>,
    /// The name index: all IDs, sorted by element name and split into non-empty chunks (leaves).
    leaves: Vec<Arc<Vec<u32>>>,
    with_attributes: usize,
    /// The heap usage of the names and attributes.
    text_bytes: usize,
}

impl VectorMembers {
    pub(crate) fn new() -> Self {
        Self {
            rows: SharedRows::new(1, CHUNK_BYTES),
            leaves: Vec::new(),
            with_attributes: 0,
            text_bytes: 0,
        }
    }

    pub(crate) fn len(&self) -> u32 {
        self.rows.len()
    }

    /// Copies everything that this table shares with a clone.
    pub(crate) fn unshare(&mut self) {
        for id in 0..self.len() {
            let member = &mut self.rows[id];
            member.name = (*member.name).into();
            member.attributes = member.attributes.as_deref().map(Arc::from);
        }
        self.leaves.iter_mut().for_each(|leaf| _ = Arc::make_mut(leaf));
    }

    /// Returns the number of elements that have attributes.
    pub(crate) fn with_attributes(&self) -> usize {
        self.with_attributes
    }

    pub(crate) fn name(&self, id: u32) -> &[u8] {
        &self.rows[id].name
    }

    pub(crate) fn attributes(&self, id: u32) -> Option<&[u8]> {
        self.rows[id].attributes.as_deref()
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<u32> {
        self.starting_at(name).next().filter(|&id| self.name(id) == name)
    }

    /// Iterates over element IDs in name order, starting at the first name that is `>= name`.
    pub(crate) fn starting_at(&self, name: &[u8]) -> impl Iterator<Item = u32> {
        let (leaf, offset) = self.locate(name);
        self.leaves[leaf..]
            .iter()
            .flat_map(|leaf| leaf.iter())
            .skip(offset)
            .copied()
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn memory_usage(&self) -> usize {
        self.text_bytes + self.len() as usize * (size_of::<VectorMember>() + 2 * size_of::<u32>())
    }

    /// Replaces an element's attributes. An empty string removes them.
    pub(crate) fn set_attributes(&mut self, id: u32, attributes: &[u8]) {
        let stored = &mut self.rows[id].attributes;
        self.with_attributes -= usize::from(stored.is_some());
        self.text_bytes -= stored.as_deref().map_or(0, allocation);
        *stored = (!attributes.is_empty()).then(|| attributes.into());
        self.text_bytes += stored.as_deref().map_or(0, allocation);
        self.with_attributes += usize::from(stored.is_some());
    }

    /// Appends an element whose name is not present yet.
    pub(crate) fn push(&mut self, name: &[u8], attributes: &[u8]) {
        let (id, (leaf, offset)) = (self.len(), self.locate(name));
        self.rows.push([VectorMember {
            name: name.into(),
            attributes: None,
        }]);
        self.text_bytes += allocation(name);
        self.set_attributes(id, attributes);
        if self.leaves.is_empty() {
            self.leaves.push(Arc::default());
        }
        let ids = Arc::make_mut(&mut self.leaves[leaf]);
        ids.insert(offset, id);
        if ids.len() == LEAF_CAPACITY {
            let upper = ids.split_off(LEAF_CAPACITY / 2);
            self.leaves.insert(leaf + 1, Arc::new(upper));
        }
    }

    /// Removes an element. The last element takes over the freed ID, as in `Vec::swap_remove`.
    pub(crate) fn swap_remove(&mut self, id: u32) {
        let (leaf, offset) = self.locate(self.name(id));
        let (last_leaf, last_offset) = self.locate(self.name(self.len() - 1));
        Arc::make_mut(&mut self.leaves[last_leaf])[last_offset] = id;
        let ids = Arc::make_mut(&mut self.leaves[leaf]);
        ids.remove(offset);
        if ids.is_empty() {
            self.leaves.remove(leaf);
        } else if ids.len() < ids.capacity() / 4 {
            ids.shrink_to_fit();
        }
        self.set_attributes(id, b"");
        self.text_bytes -= allocation(self.name(id));
        self.rows.swap_remove(id);
    }

    /// Returns the leaf and the offset at which `name` is stored or would be inserted.
    fn locate(&self, name: &[u8]) -> (usize, usize) {
        let leaf = self
            .leaves
            .partition_point(|ids| self.name(ids[0]) <= name)
            .saturating_sub(1);
        let offset = self
            .leaves
            .get(leaf)
            .map_or(0, |ids| ids.partition_point(|&id| self.name(id) < name));
        (leaf, offset)
    }
}

/// Returns the size of an `Arc` with this content, in bytes.
fn allocation(text: &[u8]) -> usize {
    round_up(2 * size_of::<usize>() + text.len())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn behaves_like_an_ordered_set() {
        let (mut members, mut model) = (VectorMembers::new(), BTreeSet::new());
        let mut rng = SmallRng::seed_from_u64(1);
        for _ in 0..10_000 {
            let name = rng.random_range(0..4000).to_string().into_bytes();
            let following = members.starting_at(&name).map(|id| members.name(id));
            assert!(
                following
                    .take(3)
                    .eq(model.range(name.clone()..).map(Vec::as_slice).take(3))
            );
            if model.remove(&name) {
                members.swap_remove(members.find(&name).unwrap());
            } else {
                members.push(&name, &name);
                model.insert(name);
            }
        }
        for name in model {
            let id = members.find(&name).unwrap();
            assert_eq!(members.attributes(id), Some(&name[..]));
            members.swap_remove(id);
        }
        assert_eq!((members.leaves.len(), members.with_attributes()), (0, 0));
    }
}
