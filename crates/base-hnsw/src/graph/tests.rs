//! Tests the graph with the Euclidean metric.

use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, proptest};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

#[derive(Clone)]
struct PointCloud {
    graph: Graph,
    points: Vec<Vec<f32>>,
    rng: SmallRng,
    dimensions: usize,
}

fn squared_distance(a: &[f32], b: &[f32]) -> f32 {
    a.iter().zip(b).map(|(a, b)| (a - b) * (a - b)).sum()
}

impl PointCloud {
    fn new(m: usize, dimensions: usize, seed: u64) -> Self {
        Self {
            graph: Graph::new(m),
            points: Vec::new(),
            rng: SmallRng::seed_from_u64(seed),
            dimensions,
        }
    }

    fn random_point(&mut self) -> Vec<f32> {
        (0..self.dimensions).map(|_| self.rng.random()).collect()
    }

    fn add(&mut self) {
        let point = self.random_point();
        self.points.push(point);
        let distance = |a: u32, b: u32| squared_distance(&self.points[a as usize], &self.points[b as usize]);
        let from_new = |other| distance(self.points.len() as u32 - 1, other);
        self.graph.push(self.rng.random(), 100, &from_new, &distance);
    }

    fn remove(&mut self) {
        let id = self.rng.random_range(0..self.points.len());
        let distance = |a: u32, b: u32| squared_distance(&self.points[a as usize], &self.points[b as usize]);
        self.graph.swap_remove(id as u32, &distance);
        self.points.swap_remove(id);
    }

    fn nodes(&self) -> Vec<NodeLinks> {
        (0..self.graph.nodes.len())
            .map(|id| self.graph.nodes[id].clone())
            .collect()
    }

    fn assert_invariants(&self) {
        let graph = &self.graph;
        let loaded = Graph::from_links(graph.m, self.nodes()).unwrap();
        assert_eq!((loaded.entry, loaded.bytes), (graph.entry, graph.bytes));
        assert!(!loaded.has_split_layer);
        let entry = graph.entry.map(|id| Neighbor { id, distance: 0.0 });
        for layer in 0..=graph.max_level() {
            let reached =
                graph.search_layer(&|_| 0.0, entry.as_slice(), layer, usize::MAX, GraphFilter::NONE);
            assert_eq!(
                reached.len(),
                (0..graph.nodes.len())
                    .filter(|&id| graph.level(id) >= layer)
                    .count()
            );
            let most = reached
                .iter()
                .map(|node| graph.links(node.id, layer).len())
                .max()
                .unwrap_or(0);
            assert!(
                most <= 2 * graph.capacity(layer) + 4,
                "{most} links in layer {layer}"
            );
        }
    }

    fn assert_recall(&mut self, filter: GraphFilter<'_>) {
        let mut hits = 0;
        for _ in 0..100 {
            let query = self.random_point();
            let distance = |id: u32| squared_distance(&query, &self.points[id as usize]);
            let found = self.graph.search(&distance, 50, filter);
            assert!(found.is_sorted() && found.iter().all(|node| (filter.accepts)(node.id)));
            hits += self
                .graph
                .search_exact(&distance, 10, filter)
                .iter()
                .filter(|node| found.contains(node))
                .count();
        }
        assert!(hits >= 950, "found {hits} of 1000 nearest neighbors");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Checks that random insertions and removals preserve the graph's invariants. `dimensions` may be 0, which makes
    /// all points equal.
    #[test]
    fn changes_preserve_the_invariants(seed: u64, m in 4..8usize, dimensions in 0..8usize) {
        let mut cloud = PointCloud::new(m, dimensions, seed);
        for step in 0..400 {
            let add_probability = if step < 200 { 0.8 } else { 0.15 };
            if cloud.points.is_empty() || cloud.rng.random_bool(add_probability) {
                cloud.add();
            } else {
                cloud.remove();
            }
            cloud.assert_invariants();
        }
    }

    #[test]
    fn any_links_are_salvaged_as_a_valid_graph(lists in vec(vec(vec(0..45u32, 0..4), 1..20), 0..40)) {
        let node = |layers: &Vec<Vec<u32>>| NodeLinks {
            base: layers[0][..].into(),
            upper: layers[1..].iter().map(|links| links[..].into()).collect(),
        };
        let (graph, swaps) = Graph::salvage(4, lists.iter().map(node).collect());
        let mut old_ids = Vec::from_iter(0..lists.len());
        swaps.iter().for_each(|&(a, b)| old_ids.swap(a as usize, b as usize));
        for id in 0..graph.node_count() {
            for &to in graph.links(id, 0) {
                let (a, b) = (old_ids[id as usize], old_ids[to as usize]);
                assert!(lists[a][0].contains(&(b as u32)) || lists[b][0].contains(&(a as u32)));
            }
        }
        let nodes = (0..graph.node_count()).map(|id| graph.nodes[id].clone());
        let loaded = Graph::from_links(4, nodes).unwrap();
        assert_eq!((loaded.entry, loaded.bytes), (graph.entry, graph.bytes));
        assert!(!loaded.has_split_layer && loaded.is_connected(0));
    }
}

#[test]
fn salvage_limits_the_links_of_a_hub() {
    let node = |base: Vec<u32>| NodeLinks {
        base: base.into(),
        upper: Box::default(),
    };
    let spokes = (1..1000).map(|_| node(vec![0]));
    let (graph, _) = Graph::salvage(4, [node((1..1000).collect())].into_iter().chain(spokes).collect());
    assert_eq!((graph.node_count(), graph.links(0, 0).len()), (33, 32));
}

#[test]
fn recall_survives_churn_and_heavy_removal() {
    let mut cloud = PointCloud::new(16, 24, 1);
    (0..5000).for_each(|_| cloud.add());
    cloud.assert_recall(GraphFilter::NONE);
    cloud.assert_recall(GraphFilter {
        accepts: &|id| id % 20 == 0,
        max_expansions: 1000,
    });
    for _ in 0..5000 {
        cloud.remove();
        cloud.add();
    }
    cloud.assert_recall(GraphFilter::NONE);
    for _ in 0..3 {
        (0..1500).for_each(|_| cloud.remove());
        cloud.assert_invariants();
        cloud.assert_recall(GraphFilter::NONE);
    }
}

#[test]
fn equal_points_do_not_form_a_hub() {
    let mut cloud = PointCloud::new(16, 0, 1);
    (0..3000).for_each(|_| cloud.add());
    cloud.assert_invariants();
}

#[test]
fn a_filter_without_matches_stops_at_its_limit() {
    let mut cloud = PointCloud::new(4, 2, 1);
    (0..500).for_each(|_| cloud.add());
    let calls = std::cell::Cell::new(0);
    let accepts = &|_| {
        calls.set(calls.get() + 1);
        false
    };
    assert!(
        cloud
            .graph
            .search(
                &|id| id as f32,
                10,
                GraphFilter {
                    accepts,
                    max_expansions: 5
                }
            )
            .is_empty()
    );
    assert!(calls.get() < 60);
}

#[test]
fn invalid_links_are_rejected() {
    let load = |nodes: [&[u32]; 2]| {
        Graph::from_links(
            4,
            nodes.map(|links| NodeLinks {
                base: links.into(),
                upper: Box::default(),
            }),
        )
        .err()
    };
    assert_eq!(load([&[1], &[0]]), None);
    assert_eq!(load([&[1], &[]]), Some(GraphError::OneWay));
    assert_eq!(load([&[0], &[]]), Some(GraphError::Target));
    assert_eq!(load([&[2], &[]]), Some(GraphError::Target));
    assert_eq!(load([&[1, 1], &[0, 0]]), Some(GraphError::Duplicate));
}

#[test]
fn the_next_entry_point_is_found_in_a_split_layer() {
    let node = |base: &[u32], level| NodeLinks {
        base: base.into(),
        upper: vec![Box::default(); level].into(),
    };
    let nodes = [node(&[1], 0), node(&[0, 2], 1), node(&[1, 3], 1), node(&[2], 0)];
    let mut graph = Graph::from_links(4, nodes).unwrap();
    graph.swap_remove(1, &|_, _| 0.0);
    assert_eq!(graph.entry, Some(2));
}
