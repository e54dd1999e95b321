//! Selects the voters (ADR 0049). They are an odd number of live nodes with data, spread across zones, then hosts, then
//! node groups. The selection is a pure function of the cluster state and the health of the nodes.
//!
//! Must not know: how health is measured, how the change is committed.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use holdfast_cluster_state::placement::{holder_of_majority, neighbors};
use holdfast_cluster_state::state::{ClusterState, Node, Voting};
use holdfast_cluster_state::{NodeGroupId, NodeId};

/// The smallest number of voters that survives the loss of one.
const MIN_TOLERANT_VOTERS: usize = 3;

/// A node's suitability as a voter, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    /// The node is responsive and its log is up to date.
    Fit,
    /// The node is lagging or unresponsive, but may recover.
    Doubtful,
    /// The node has been down for a long time or is shutting down.
    Lost,
    /// The node must not vote, because it leaves the cluster or because of `cluster-voting`.
    Barred,
}

/// The faults of a set of voters, with the worst kind first. The voters change only to a set that compares lower, so
/// the changes come to an end.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct VoterFaults {
    barred: usize,
    is_even: bool,
    /// True for a single voter, although several nodes have data. A lost voter may return, so it keeps its seat rather
    /// than leave the cluster state to one node.
    is_too_small: bool,
    lost: usize,
    is_single: bool,
    has_several_empty: bool,
    depends_on_a_zone: bool,
    depends_on_a_host: bool,
    empty: usize,
    seats: Reverse<usize>,
    /// Pairs of voters that share a zone, a host and a node group.
    pairs: [usize; 3],
    /// True if the only voter is a replica. Its loss would stop a healthy primary.
    is_single_replica: bool,
}

/// The inputs of one selection.
struct VoterSelection<'s> {
    state: &'s ClusterState,
    leader: NodeId,
    health: BTreeMap<NodeId, Health>,
    /// The node groups that own slots.
    shards: BTreeMap<NodeGroupId, u16>,
    nodes_with_data: usize,
}

/// Returns the desired voters, or `None` if no change is needed. They may lack `leader`, which must then hand over its
/// leadership first.
pub(crate) fn choose(
    state: &ClusterState,
    leader: NodeId,
    health: impl Fn(NodeId) -> Health,
) -> Option<Vec<NodeId>> {
    let selection = VoterSelection::new(state, leader, health);
    let current: Vec<&Node> = state.voters().collect();
    let orders = [0, 1].map(|empty_seats| selection.order(empty_seats));
    let sets = orders
        .iter()
        .flat_map(|order| (1..=order.len()).step_by(2).map(|len| &order[..len]));
    let primary = selection.only_primary();
    let best = sets
        .chain(primary.as_ref().map(std::slice::from_ref))
        .filter(|set| 2 * selection.count(set, Health::Fit) > set.len())
        .min_by_key(|set| selection.faults(set))?;
    let (now, then) = (selection.faults(&current), selection.faults(best));
    // A doubtful voter may be dead or just slow. Wait for the outcome, unless the change is urgent.
    let is_urgent = now.barred > 0 || now.lost > 0 || now.is_even || best.len() > current.len();
    let may_change = is_urgent || selection.count(&current, Health::Doubtful) == 0;
    (then < now && may_change).then(|| best.iter().map(|node| node.id).collect())
}

/// Returns `true` if the cluster can do without the vote of `node`, which is shutting down.
pub fn can_hand_over_seat(state: &ClusterState, node: NodeId, is_down: impl Fn(NodeId) -> bool) -> bool {
    let health = |id| match id == node || is_down(id) {
        true => Health::Lost,
        false => Health::Fit,
    };
    state.voters().all(|voter| voter.id != node)
        || choose(state, node, health).is_some_and(|voters| !voters.contains(&node))
}

impl<'s> VoterSelection<'s> {
    fn new(state: &'s ClusterState, leader: NodeId, health: impl Fn(NodeId) -> Health) -> Self {
        let shards = state.first_slots();
        let has_data = |node: &Node| shards.is_empty() || shards.contains_key(&node.node_group);
        let health = |node: &Node| {
            let placement = &node.endpoint.placement;
            let by_choice = match placement.voting {
                Voting::AsPrimary if !(has_data(node) && state.is_primary(node.id)) => Health::Barred,
                Voting::AsPrimary | Voting::Auto | Voting::Witness if placement.is_stopping => Health::Lost,
                Voting::AsPrimary | Voting::Auto | Voting::Witness => Health::Fit,
            };
            (node.id, by_choice.max(health(node.id)))
        };
        Self {
            state,
            leader,
            health: state.nodes.values().map(health).collect(),
            nodes_with_data: state.nodes.values().filter(|node| has_data(node)).count(),
            shards,
        }
    }

    /// Returns the nodes in the order in which they get seats. Empty nodes get `empty_seats` seats, plus the seats that
    /// are needed for `MIN_TOLERANT_VOTERS`. One empty node can break the tie between two zones.
    fn order(&self, empty_seats: usize) -> Vec<&'s Node> {
        let health = |node: &Node| self.health[&node.id];
        let mut pool: Vec<&Node> = self.state.nodes.values().collect();
        pool.retain(|node| health(node) == Health::Fit || (node.voter && health(node) < Health::Barred));
        let usable = pool
            .iter()
            .filter(|node| health(node) < Health::Lost && !self.is_empty(node));
        let empty_seats = empty_seats.max(MIN_TOLERANT_VOTERS.saturating_sub(usable.count()));
        let mut order: Vec<&Node> = Vec::new();
        while order.len() < seats(self.nodes_with_data) {
            if order.iter().filter(|node| self.is_empty(node)).count() >= empty_seats {
                pool.retain(|node| !self.is_empty(node));
            }
            let rank = |at: &usize| {
                let node = pool[*at];
                let place = (
                    neighbors(&order, node),
                    self.is_empty(node),
                    in_node_group(&order, node),
                );
                (health(node), place, !node.voter, node.id != self.leader, node.id)
            };
            let Some(at) = (0..pool.len()).min_by_key(rank) else {
                break;
            };
            order.push(pool.swap_remove(at));
        }
        order
    }

    /// Returns the primary of a cluster with one shard.
    fn only_primary(&self) -> Option<&'s Node> {
        let (id, _) = self.shards.first_key_value().filter(|_| self.shards.len() == 1)?;
        self.state.nodes.get(&self.state.node_groups.get(id)?.primary)
    }

    fn faults(&self, set: &[&Node]) -> VoterFaults {
        let mut pairs = [0; 3];
        for (at, node) in set.iter().enumerate() {
            let (zone, host) = neighbors(&set[..at], node);
            pairs = [
                pairs[0] + zone,
                pairs[1] + host,
                pairs[2] + in_node_group(&set[..at], node),
            ];
        }
        let is_single = set.len() < MIN_TOLERANT_VOTERS;
        let empty = set.iter().filter(|node| self.is_empty(node)).count();
        VoterFaults {
            barred: self.count(set, Health::Barred),
            is_even: set.len().is_multiple_of(2),
            is_too_small: is_single && self.nodes_with_data > 1,
            lost: self.count(set, Health::Lost),
            is_single,
            has_several_empty: empty > 1,
            depends_on_a_zone: holder_of_majority(set, Node::zone).is_some(),
            depends_on_a_host: holder_of_majority(set, Node::host).is_some(),
            empty,
            seats: Reverse(set.len()),
            pairs,
            is_single_replica: is_single && !set.iter().any(|node| self.state.is_primary(node.id)),
        }
    }

    /// Returns `true` if the node has no data and is not a witness. Operators add and remove such nodes without care.
    fn is_empty(&self, node: &Node) -> bool {
        let has_data = self.shards.is_empty() || self.shards.contains_key(&node.node_group);
        !has_data && node.endpoint.placement.voting != Voting::Witness
    }

    fn count(&self, set: &[&Node], health: Health) -> usize {
        set.iter().filter(|node| self.health[&node.id] == health).count()
    }
}

/// Returns the maximum number of voters. A larger cluster has more failures at the same time.
fn seats(nodes_with_data: usize) -> usize {
    match nodes_with_data {
        0..16 => 5,
        16..32 => 7,
        _ => 9,
    }
}

fn in_node_group(nodes: &[&Node], node: &Node) -> usize {
    nodes
        .iter()
        .filter(|other| other.node_group == node.node_group)
        .count()
}

#[cfg(test)]
mod tests {
    use holdfast_cluster_state::state::ClusterEntry;
    use holdfast_cluster_state::state::testing::{lay_out, node, placed, placement, set_voters};

    use super::*;

    fn cluster(places: &str, shards: &[&[u8]], voters: &[u8]) -> ClusterState {
        let mut state = placed(places);
        if !shards.is_empty() {
            lay_out(&mut state, shards);
        }
        set_voters(&mut state, voters);
        state
    }

    fn on_one_host(nodes: usize, voters: &[u8]) -> ClusterState {
        cluster(&vec!["a"; nodes].join(" "), &[], voters)
    }

    /// Returns the voters after the leader's choice, and checks that a second choice changes nothing. Node 1 leads, and
    /// the nodes that are not listed in `unfit` are fit.
    fn settled(mut state: ClusterState, unfit: &[(u8, Health)]) -> Vec<u64> {
        let health = |id| {
            unfit
                .iter()
                .find(|(n, _)| node(*n) == id)
                .map_or(Health::Fit, |(_, health)| *health)
        };
        if let Some(voters) = choose(&state, node(1), health) {
            state.apply(2, &ClusterEntry::SetVoters { voters }).unwrap();
        }
        assert_eq!(choose(&state, node(1), health), None);
        state.voters().map(|node| node.raft_id).collect()
    }

    #[test]
    fn the_number_is_odd_and_grows_with_the_cluster() {
        for (nodes, voters) in [
            (2, 1),
            (3, 3),
            (4, 3),
            (5, 5),
            (15, 5),
            (16, 7),
            (32, 9),
            (200, 9),
        ] {
            assert_eq!(
                settled(on_one_host(nodes, &[1]), &[]).len(),
                voters,
                "{nodes} nodes"
            );
        }
    }

    #[test]
    fn voters_are_spread_by_zone_then_host_then_node_group() {
        let shards: &[&[u8]] = &[&[1, 2, 3], &[4, 5, 6], &[7, 8, 9]];
        let spread = |places| settled(cluster(places, shards, &[1, 2, 3, 4, 5]), &[]);
        assert_eq!(spread("a1 a2 a3 b1 b2 b3 c1 c2 c3"), [1, 2, 4, 5, 7]);
        assert_eq!(spread("a1 a1 a1 a1 a1 a2 a3 a4 a5"), [1, 6, 7, 8, 9]);
        assert_eq!(spread("a a a a a a a a a"), [1, 2, 4, 5, 7]);
        assert_eq!(
            spread("a1 a2 a3 a4 a5 a6 a7 b c"),
            [1, 8, 9],
            "zone a would have three of five"
        );
    }

    #[test]
    fn an_empty_node_votes_only_to_make_three_or_to_break_a_tie() {
        let two: &[&[u8]] = &[&[4, 5], &[6, 7]];
        let voters = |places, shards| settled(cluster(places, shards, &[1, 2, 3, 4, 5]), &[]);
        assert_eq!(voters("a1 a2 a3 a4 a5 a6 a7", two), [4, 5, 6]);
        assert_eq!(voters("a b c d d d d", two), [4, 5, 6]);
        assert_eq!(voters("c1 c2 c3 a1 b1 a2 b2", two), [1, 4, 5, 6, 7]);
        assert_eq!(voters("a a a a a", &[&[4, 5]]), [1, 4, 5]);
    }

    #[test]
    fn cluster_voting_admits_a_witness_and_bars_replicas() {
        let mut state = cluster("a a a a a", &[&[2, 3, 4, 5]], &[1]);
        placement(&mut state, 1).voting = Voting::Witness;
        assert_eq!(settled(state.clone(), &[]), [1, 2, 3, 4, 5]);
        (1..=5).for_each(|n| placement(&mut state, n).voting = Voting::AsPrimary);
        assert_eq!(settled(state, &[]), [2]);
    }

    #[test]
    fn of_two_nodes_the_primary_votes() {
        assert_eq!(settled(cluster("a b", &[&[2, 1]], &[1]), &[]), [2]);
    }

    #[test]
    fn a_lost_voter_is_replaced_and_a_doubtful_one_is_not() {
        let six = || on_one_host(6, &[1, 2, 3, 4, 5]);
        assert_eq!(settled(six(), &[(3, Health::Doubtful)]), [1, 2, 3, 4, 5]);
        assert_eq!(settled(six(), &[(3, Health::Lost)]), [1, 2, 4, 5, 6]);
        assert_eq!(
            settled(on_one_host(3, &[1, 2, 3]), &[(3, Health::Lost)]),
            [1, 2, 3]
        );
    }

    #[test]
    fn a_departing_voter_leaves_a_live_majority() {
        for dead in [Health::Doubtful, Health::Lost] {
            let unfit = [(2, dead), (4, Health::Barred), (5, dead)];
            assert_eq!(
                settled(on_one_host(6, &[1, 2, 3, 4, 6]), &unfit),
                [1, 3, 6],
                "{dead:?}"
            );
        }
        assert_eq!(settled(on_one_host(3, &[1, 2, 3]), &[(2, Health::Barred)]), [1]);
    }

    #[test]
    fn a_stopping_voter_hands_over_its_seat_if_another_node_can_take_it() {
        let mut four = on_one_host(4, &[1, 2, 3]);
        assert!(can_hand_over_seat(&four, node(1), |_| false));
        assert!(!can_hand_over_seat(&four, node(1), |id| id == node(4)));
        placement(&mut four, 1).is_stopping = true;
        assert_eq!(settled(four, &[]), [2, 3, 4]);
        let mut single = cluster("a a a", &[&[1]], &[1, 2, 3]);
        placement(&mut single, 3).is_stopping = true;
        assert_eq!(settled(single, &[]), [1]);
    }
}
