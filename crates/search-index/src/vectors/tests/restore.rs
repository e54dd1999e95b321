//! Tests saving and restoring the graph of one field.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use holdfast_base_hnsw::{GraphFilter, NodeLinks};
use holdfast_search_query::schema::IndexDefinition;
use proptest::prelude::any;
use proptest::sample::Index;

use super::super::saved::{seal, stable_hash};
use super::*;

static KEY: LazyLock<GraphKey> = LazyLock::new(|| {
    let words = "i SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 6 DISTANCE_METRIC L2".split(' ');
    let definition = IndexDefinition::parse(&Vec::from_iter(words.map(str::as_bytes))).unwrap();
    GraphKey::new(&definition, 0, (0, 1)).unwrap()
});

impl VectorModel {
    fn save(&self) -> Vec<Vec<u8>> {
        let mut position = None;
        std::iter::from_fn(|| self.index.save_chunk(*KEY, &mut position)).collect()
    }

    /// Replaces the index with one that awaits the graph in `chunks`, and adds the documents in another order.
    fn reload(&mut self, chunks: Vec<Vec<u8>>) {
        self.index = VectorIndex::new(&self.options);
        if let Some(saved) = SavedGraphs::new(chunks).get(*KEY) {
            self.index.await_graph(saved);
        }
        for (document, vectors) in self.documents.clone().into_iter().rev() {
            self.set(document, vectors);
        }
    }

    fn install(&mut self) -> Result<usize, SavedGraphError> {
        let matched = self.index.match_graph().unwrap();
        self.index.install_graph(matched)
    }

    /// Completes the restore, and checks that the graph is valid, has all vectors and is connected.
    fn finish(&mut self) {
        while self.index.continue_restore() {}
        assert_eq!(self.index.restore_work(), 0);
        let graph = self.graph();
        let links = |node| NodeLinks {
            base: graph.links(node, 0).into(),
            upper: (1..=graph.level(node))
                .map(|layer| graph.links(node, layer).into())
                .collect(),
        };
        Graph::from_links(HNSW.m, (0..graph.node_count()).map(links)).unwrap();
        let reached = graph.search(&|_| 0.0, usize::MAX, GraphFilter::NONE);
        assert_eq!(reached.len(), self.index.table.node_count());
    }

    /// Gives a document a new vector, or none.
    fn change(&mut self, document: u32, has_vector: bool) {
        let vectors = Vec::from_iter(has_vector.then(|| self.random_vector()));
        self.set(document, vectors);
    }

    fn graph(&self) -> &Graph {
        &self.index.complete_graph().unwrap().0
    }

    /// Returns each link as its layer and the hashes of its vectors.
    fn links(&self) -> BTreeSet<(usize, u64, u64)> {
        let (graph, hash) = (self.graph(), |node| stable_hash(self.index.table.row(node)));
        let mut links = BTreeSet::new();
        for node in 0..graph.node_count() {
            for layer in 0..=graph.level(node) {
                links.extend(
                    graph
                        .links(node, layer)
                        .iter()
                        .map(|&to| (layer, hash(node), hash(to))),
                );
            }
        }
        links
    }

    /// Returns the percentage of the 10 nearest vectors that a graph search with only 10 candidates finds.
    fn recall(&mut self) -> usize {
        const QUERIES: usize = 200;
        let mut hits = 0;
        for _ in 0..QUERIES {
            let query = self.random_vector();
            let (query, index) = (self.blob(&query), &self.index);
            let distance = |node| index.space.distance(&query, index.table.row(node)) as f32;
            let found = self.graph().search(&distance, 10, GraphFilter::NONE);
            let exact = self.graph().search_exact(&distance, 10, GraphFilter::NONE);
            hits += exact.iter().filter(|node| found.contains(node)).count();
        }
        hits * 10 / QUERIES
    }
}

#[test]
fn unchanged_vectors_get_the_same_links_without_an_insertion() {
    let mut model = VectorModel::large(DistanceMetric::Cosine, 1000, 2);
    model.set(1000, model.documents[&0].clone());
    let (links, chunks) = (model.links(), model.save());
    assert!(chunks.len() > 1);
    model.reload(chunks.clone());
    assert_eq!(
        model.index.restore_work(),
        2000,
        "nothing is inserted before the graph is installed"
    );
    assert_eq!(
        model.save(),
        chunks,
        "a save passes on the graph that is not installed yet"
    );
    model.assert_recall(None);
    assert_eq!(model.install(), Ok(2000));
    assert!(!model.index.continue_restore());
    assert_eq!(model.links(), links);
}

#[test]
fn an_outdated_graph_is_mended_while_writes_continue() {
    let mut model = VectorModel::large(DistanceMetric::L2, 3000, 1);
    let chunks = model.save();
    model.documents.retain(|document, _| document % 5 >= 2);
    model.reload(chunks);
    (3000..3100).for_each(|document| model.change(document, true));
    assert!((1750..=1800).contains(&model.install().unwrap()));
    for document in (0..3100).step_by(30) {
        model.change(document + 2, document % 60 == 0);
        model.change(3000 + document / 30, document % 90 != 0);
        model.index.continue_restore();
    }
    assert!(model.index.restore_work() > 100);
    model.finish();
    model.assert_recall(None);
    let recall = model.recall();
    assert!(recall >= 94, "{recall}");
}

#[test]
fn a_save_misses_no_vector_while_writes_continue() {
    let mut model = VectorModel::large(DistanceMetric::L2, 3000, 1);
    let at_start = model.documents.clone();
    let (mut position, mut chunks, mut changed) = (None, Vec::new(), (0..3000).step_by(7));
    while let Some(chunk) = model.index.save_chunk(*KEY, &mut position) {
        chunks.push(chunk);
        for document in changed.by_ref().take(150) {
            model.change(document, document % 3 == 0);
        }
    }
    let mut hashes = BTreeSet::new();
    let saved = SavedGraphs::new(chunks.clone()).get(*KEY).unwrap();
    saved.for_each_node(|node| _ = hashes.insert(node.hash)).unwrap();
    for (document, vectors) in at_start.iter().filter(|(document, _)| *document % 7 != 0) {
        assert!(
            hashes.contains(&stable_hash(&model.blob(&vectors[0]))),
            "{document}"
        );
    }

    model.documents = at_start;
    model.reload(chunks);
    assert!(model.install().unwrap() > 2500);
    model.finish();
    let recall = model.recall();
    assert!(recall >= 94, "{recall}");
}

#[test]
fn a_damaged_or_mostly_outdated_graph_is_rejected() {
    let mut model = VectorModel::large(DistanceMetric::L2, 300, 1);
    let chunks = model.save();
    let mut damaged = chunks.clone();
    *damaged[0].last_mut().unwrap() ^= 1;
    model.reload(damaged);
    assert_eq!(model.install(), Err(SavedGraphError::Damaged));
    model.finish();

    model.documents.retain(|document, _| document % 5 == 0);
    model.reload(chunks);
    assert_eq!(model.install(), Err(SavedGraphError::Outdated));
    model.finish();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Each edit copies a few bytes within the chunk or sets one byte. The checksum is then made valid again.
    #[test]
    fn a_hostile_graph_gives_a_valid_index(
        edits in vec((any::<Index>(), any::<Index>(), 0..9usize, any::<u8>()), 1..6),
        changes in vec((0..50u32, any::<bool>()), 0..30),
    ) {
        const HEADER_BYTES: usize = 16;
        let mut model = VectorModel::large(DistanceMetric::L2, 40, 1);
        let mut chunk = model.save().remove(0);
        let nodes = &mut chunk[HEADER_BYTES..];
        for (from, to, len, byte) in edits {
            let (from, to) = (from.index(nodes.len() - 8), to.index(nodes.len() - 8));
            match len {
                0 => nodes[to] = byte,
                _ => nodes.copy_within(from..from + len, to),
            }
        }
        seal(&mut chunk);
        model.reload(vec![chunk]);
        let _may_be_rejected = model.install();
        for (document, has_vector) in changes {
            model.change(document, has_vector);
        }
        model.finish();
        assert_eq!(model.nearest(&[0.0; 6], 50, None), model.expected(&[0.0; 6], 50, None));
    }
}
