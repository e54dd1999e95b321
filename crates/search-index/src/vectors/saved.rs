//! The saved form of an HNSW graph: a series of chunks (ADR 0065). All numbers are little-endian.
//!
//! ```text
//!   chunk = checksum: u64, graph key: u64, node...
//!   node  = hash of the vector: u64, vector ID: u32, number of layers: u8, layer...
//!   layer = number of links: u16, vector ID: u32...
//! ```
//!
//! The hash finds the node's vector among the loaded ones. The IDs have a meaning only within one saved graph.
//!
//! Must not know: files, how the links are used.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use holdfast_base_hnsw::Graph;

use holdfast_search_query::schema::{IndexDefinition, SchemaFieldKind};
use twox_hash::XxHash3_64;

use super::table::{VectorId, VectorTable};

/// Changes with the layout of nodes, and with the stored form of vectors.
const FORMAT_VERSION: usize = 1;
/// A chunk ends with the node that makes it this long, in bytes.
const CHUNK_BYTES: usize = 64 << 10;
/// A chunk also ends after this many bytes of vectors have been hashed, because its partition is locked meanwhile.
const HASHED_BYTES_PER_CHUNK: usize = 1 << 20;
/// No valid chunk is longer than this, in bytes.
const MAX_CHUNK_BYTES: usize = 4 * CHUNK_BYTES;
const CHECKSUM_BYTES: usize = size_of::<u64>();

/// Identifies the graph of one field in one partition. It is a hash of everything that the links depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct GraphKey(u64);

/// The graphs that a load has found. A graph is freed when no index needs it any more.
#[derive(Debug, Default)]
pub struct SavedGraphs {
    by_key: HashMap<GraphKey, Weak<SavedGraph>>,
    /// Keeps the graphs alive until the indexes have been created.
    held: Vec<Arc<SavedGraph>>,
}

/// The chunks of one graph. Only their sizes and keys have been checked.
#[derive(Debug, Default)]
pub(crate) struct SavedGraph {
    pub(super) chunks: Vec<Vec<u8>>,
}

/// One node of a [`SavedGraph`].
#[derive(Clone, Copy)]
pub(super) struct SavedNode<'a> {
    pub(super) hash: u64,
    pub(super) id: VectorId,
    layers: &'a [u8],
}

/// The reason why a saved graph is not used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SavedGraphError {
    /// A chunk has a wrong checksum or an incomplete node.
    #[error("it is damaged")]
    Damaged,
    /// Most links lead to vectors that no longer exist.
    #[error("most of its vectors no longer exist")]
    Outdated,
}

impl GraphKey {
    /// Returns the key for the field at position `field`, or `None` if that is not an HNSW field.
    pub(crate) fn new(
        definition: &IndexDefinition,
        field: usize,
        (partition, partitions): (usize, usize),
    ) -> Option<Self> {
        let SchemaFieldKind::Vector(options) = &definition.fields.get(field)?.kind else {
            return None;
        };
        let hnsw = options.hnsw?;
        let numbers = [
            FORMAT_VERSION,
            field,
            partition,
            partitions,
            options.component as usize,
            options.dimensions,
            options.metric as usize,
            hnsw.m,
            hnsw.ef_construction,
        ];
        let mut bytes = Vec::from_iter(numbers.iter().flat_map(|&number| (number as u64).to_le_bytes()));
        bytes.extend(definition.name.as_bytes());
        Some(Self(stable_hash(&bytes)))
    }
}

impl SavedGraphs {
    /// Sorts chunks from [`crate::SearchIndex::save_graphs`] by their graphs, without reading their nodes.
    pub fn new(chunks: Vec<Vec<u8>>) -> Self {
        let mut graphs = HashMap::<Option<GraphKey>, SavedGraph>::new();
        for chunk in chunks {
            let key = split_header(&chunk).map(|(_, key, _)| key);
            graphs.entry(key).or_default().chunks.push(chunk);
        }
        let mut saved = Self::default();
        for (key, graph) in graphs {
            let graph = Arc::new(graph);
            saved.by_key.extend(key.map(|key| (key, Arc::downgrade(&graph))));
            saved.held.push(graph);
        }
        saved
    }

    /// Frees the graphs that no index has taken, and returns their number.
    pub fn drop_unused(&mut self) -> usize {
        let held = std::mem::take(&mut self.held);
        let unused = held.into_iter().filter_map(Arc::into_inner).count();
        self.by_key.retain(|_, graph| graph.strong_count() > 0);
        self.by_key.shrink_to_fit();
        unused
    }

    pub(crate) fn get(&self, key: GraphKey) -> Option<Arc<SavedGraph>> {
        self.by_key.get(&key)?.upgrade()
    }
}

impl SavedGraph {
    /// Calls `visit` for each node. A vector may occur more than once.
    pub(super) fn for_each_node<'a>(
        &'a self,
        mut visit: impl FnMut(SavedNode<'a>),
    ) -> Result<(), SavedGraphError> {
        for chunk in &self.chunks {
            let (checksum, _, mut nodes) = split_header(chunk).ok_or(SavedGraphError::Damaged)?;
            if checksum != stable_hash(&chunk[CHECKSUM_BYTES..]) {
                return Err(SavedGraphError::Damaged);
            }
            while !nodes.is_empty() {
                visit(take_node(&mut nodes).ok_or(SavedGraphError::Damaged)?);
            }
        }
        Ok(())
    }
}

impl<'a> SavedNode<'a> {
    /// Returns the node's links in each of its layers, starting with layer 0.
    pub(super) fn layers(mut self) -> impl Iterator<Item = impl ExactSizeIterator<Item = VectorId> + 'a> {
        std::iter::from_fn(move || take_layer(&mut self.layers))
            .map(|links| links.iter().map(|id| VectorId::from_le_bytes(*id)))
    }
}

/// Encodes nodes with numbers below `*below`, from the highest down, and lowers `*below` accordingly. Returns `None`
/// if no node is left.
///
/// The graph may change between two calls. A removal only gives a node a lower number, so this order misses no node
/// that exists the whole time.
pub(super) fn write_chunk(
    key: GraphKey,
    graph: &Graph,
    table: &VectorTable,
    below: &mut u32,
) -> Option<Vec<u8>> {
    *below = graph.node_count().min(*below);
    if *below == 0 {
        return None;
    }
    let mut chunk = [[0; CHECKSUM_BYTES], key.0.to_le_bytes()].concat();
    let mut hashed_bytes = 0;
    while *below > 0 && chunk.len() < CHUNK_BYTES && hashed_bytes < HASHED_BYTES_PER_CHUNK {
        *below -= 1;
        let (node, row) = (*below, table.row(*below));
        hashed_bytes += row.len();
        chunk.extend(stable_hash(row).to_le_bytes());
        chunk.extend(table.id(node).to_le_bytes());
        chunk.push(graph.level(node) as u8 + 1);
        for layer in 0..=graph.level(node) {
            let links = graph.links(node, layer).iter().take(graph.max_links(layer));
            chunk.extend((links.len() as u16).to_le_bytes());
            links.for_each(|&link| chunk.extend(table.id(link).to_le_bytes()));
        }
    }
    seal(&mut chunk);
    Some(chunk)
}

/// Sets the checksum of a chunk.
pub(super) fn seal(chunk: &mut [u8]) {
    let (checksum, rest) = chunk.split_at_mut(CHECKSUM_BYTES);
    checksum.copy_from_slice(&stable_hash(rest).to_le_bytes());
}

/// Returns a hash that is the same in every process and on every platform.
pub(super) fn stable_hash(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot(bytes)
}

/// Returns a chunk's checksum, its key and its nodes.
fn split_header(mut chunk: &[u8]) -> Option<(u64, GraphKey, &[u8])> {
    let checksum = u64::from_le_bytes(take(&mut chunk)?);
    let key = GraphKey(u64::from_le_bytes(take(&mut chunk)?));
    (chunk.len() <= MAX_CHUNK_BYTES).then_some((checksum, key, chunk))
}

fn take_node<'a>(bytes: &mut &'a [u8]) -> Option<SavedNode<'a>> {
    let hash = u64::from_le_bytes(take(bytes)?);
    let id = VectorId::from_le_bytes(take(bytes)?);
    let [layer_count] = take(bytes)?;
    let start = *bytes;
    for _ in 0..layer_count {
        take_layer(bytes)?;
    }
    let layers = &start[..start.len() - bytes.len()];
    Some(SavedNode { hash, id, layers })
}

fn take_layer<'a>(bytes: &mut &'a [u8]) -> Option<&'a [[u8; size_of::<VectorId>()]]> {
    let count = usize::from(u16::from_le_bytes(take(bytes)?));
    Some(bytes.split_off(..count * size_of::<VectorId>())?.as_chunks().0)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}
