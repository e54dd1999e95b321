//! Pure functions that spread the copies of each shard across zones and then hosts, and that name the single points of
//! failure that remain (ADR 0049).
//!
//! Must not know: which nodes are alive. The caller says which nodes to use.

use std::net::IpAddr;

use crate::NodeId;
use crate::state::{ClusterEntry, ClusterState, Node, Voting};

/// Maximum number of shards that one warning lists.
const MAX_LISTED_SHARDS: usize = 3;

/// A function that names the failure domain of a node: its zone or its host.
pub type Domain = fn(&Node) -> &str;

/// Returns the primaries with their replicas for a new cluster, or `None` if there are too few nodes. Nodes are ordered
/// by name and address, so every node computes the same plan.
pub fn plan(
    state: &ClusterState,
    primaries: usize,
    replicas: usize,
    is_present: impl Fn(&Node) -> bool,
) -> Option<Vec<(NodeId, Vec<NodeId>)>> {
    let is_free = |node: &&Node| {
        let node_group = state.node_group_of(node.id);
        let is_alone = node_group.is_some_and(|node_group| node_group.replicas.is_empty());
        is_alone && node.endpoint.placement.voting != Voting::Witness && is_present(node)
    };
    let mut nodes: Vec<&Node> = state.nodes.values().filter(is_free).collect();
    nodes.sort_by_key(|node| {
        let at = &node.endpoint;
        (&at.hostname, at.ip.parse::<IpAddr>().ok(), at.port, node.id)
    });
    let wanted = primaries.checked_mul(replicas.checked_add(1)?)?;
    if wanted == 0 || nodes.len() < wanted {
        return None;
    }
    nodes.truncate(wanted);
    let mut chosen = Vec::new();
    for _ in 0..primaries {
        chosen.push(take_farthest(&mut nodes, &chosen)?);
    }
    let mut shards: Vec<Vec<&Node>> = chosen.into_iter().map(|primary| vec![primary]).collect();
    for _ in 0..replicas {
        for shard in &mut shards {
            shard.push(take_farthest(&mut nodes, shard)?);
        }
    }
    // The last shards got the nodes that were left, which may be in their own zone.
    spread(&mut shards, |_| true);
    let ids = |shard: &Vec<&Node>| (shard[0].id, shard[1..].iter().map(|node| node.id).collect());
    Some(shards.iter().map(ids).collect())
}

/// Returns the swaps of replicas that spread the shards better, in the order in which to apply them. Only replicas that
/// are present and have announced that they may move are swapped.
pub fn swaps(state: &ClusterState, is_present: impl Fn(&Node) -> bool) -> Vec<ClusterEntry> {
    let may_move = |node: &Node| node.endpoint.placement.is_movable && is_present(node);
    let mut shards: Vec<_> = shards(state).map(|(_, copies)| copies).collect();
    let swaps = spread(&mut shards, may_move).into_iter();
    swaps
        .map(|(one, other)| ClusterEntry::SwapReplicas { one, other })
        .collect()
}

/// Returns `true` if two copies of a shard share a zone or host, and the cluster has another zone or host.
pub fn could_spread(state: &ClusterState) -> bool {
    [Node::zone as Domain, Node::host].into_iter().any(|domain| {
        let has_pair =
            |copies: &[&Node]| (1..copies.len()).any(|at| count(&copies[..at], copies[at], domain) > 0);
        common(state.nodes.values(), domain).is_none() && shards(state).any(|(_, copies)| has_pair(&copies))
    })
}

/// Returns a zone or host whose loss leaves no majority of `voters`.
pub fn holder_of_majority<'n>(voters: &[&'n Node], domain: Domain) -> Option<&'n str> {
    let holds_half = |voter: &&Node| 2 * count(voters, voter, domain) >= voters.len();
    voters.iter().copied().find(holds_half).map(domain)
}

/// Returns how many of `nodes` share a zone with `node`, and how many share a host with it.
pub fn neighbors(nodes: &[&Node], node: &Node) -> (usize, usize) {
    (count(nodes, node, Node::zone), count(nodes, node, Node::host))
}

/// Describes each way in which the loss of one node, host or zone would stop the cluster or a shard. A cluster without
/// slots has none.
pub fn single_points_of_failure(state: &ClusterState) -> Vec<String> {
    let mut shards: Vec<_> = shards(state).collect();
    shards.sort_by_key(|(first_slot, _)| *first_slot);
    let mut points = Vec::new();
    if shards.is_empty() {
        return points;
    }
    let voters: Vec<&Node> = state.voters().collect();
    let zone = holder_of_majority(&voters, Node::zone).filter(|zone| !zone.is_empty());
    let host = holder_of_majority(&voters, Node::host);
    if let [voter] = voters[..] {
        points.push(format!(
            "the loss of node {} stops the cluster, because it is the only voter (three voters need three nodes)",
            voter.name()
        ));
    } else if let Some(place) = name(zone, host) {
        points.push(format!(
            "the loss of {place} stops the cluster, because it has most of the voters"
        ));
    }
    let describe = |(first_slot, copies): &(u16, Vec<&Node>)| {
        if copies.len() == 1 {
            return Some(format!("the shard of slot {first_slot} has no replica"));
        }
        let shared = |domain| common(copies.iter().copied(), domain);
        let place = name(
            shared(Node::zone).filter(|zone| !zone.is_empty()),
            shared(Node::host),
        )?;
        Some(format!(
            "{place} has every copy of the shard of slot {first_slot}"
        ))
    };
    let exposed: Vec<String> = shards.iter().filter_map(describe).collect();
    points.extend(exposed.iter().take(MAX_LISTED_SHARDS).cloned());
    if exposed.len() > MAX_LISTED_SHARDS {
        points.push(format!(
            "{} more shards have such a risk",
            exposed.len() - MAX_LISTED_SHARDS
        ));
    }
    points
}

/// Names the smaller of two failure domains.
fn name(zone: Option<&str>, host: Option<&str>) -> Option<String> {
    let host = host.map(|host| format!("host {host}"));
    host.or_else(|| zone.map(|zone| format!("zone {zone}")))
}

/// Iterates over the shards that own slots. Yields the first slot of each, and its nodes with the primary first.
fn shards(state: &ClusterState) -> impl Iterator<Item = (u16, Vec<&Node>)> {
    state.first_slots().into_iter().filter_map(|(id, first_slot)| {
        let members = state.node_groups.get(&id)?.members();
        Some((
            first_slot,
            members.filter_map(|id| state.nodes.get(&id)).collect(),
        ))
    })
}

/// Swaps replicas between `shards` for as long as that lowers the number of pairs of copies that share a zone, or else
/// a host. Returns the swaps. The first node of a shard is its primary, which stays.
fn spread(shards: &mut [Vec<&Node>], may_move: impl Fn(&Node) -> bool) -> Vec<(NodeId, NodeId)> {
    let mut seats = Vec::new();
    for (shard, copies) in shards.iter().enumerate() {
        seats.extend(
            (1..copies.len())
                .filter(|at| may_move(copies[*at]))
                .map(|at| (shard, at)),
        );
    }
    let mut swaps = Vec::new();
    loop {
        let before = swaps.len();
        for (index, &(a, in_a)) in seats.iter().enumerate() {
            for &(b, in_b) in seats[..index].iter().filter(|(b, _)| *b != a) {
                let (one, other) = (shards[a][in_a], shards[b][in_b]);
                let pairs = |shards: &[Vec<&Node>]| {
                    let here = neighbors(&shards[a], shards[a][in_a]);
                    let there = neighbors(&shards[b], shards[b][in_b]);
                    (here.0 + there.0, here.1 + there.1)
                };
                let unswapped = pairs(shards);
                (shards[a][in_a], shards[b][in_b]) = (other, one);
                if pairs(shards) < unswapped {
                    swaps.push((one.id, other.id));
                } else {
                    (shards[a][in_a], shards[b][in_b]) = (one, other);
                }
            }
        }
        if swaps.len() == before {
            return swaps;
        }
    }
}

/// Removes and returns the first of `nodes` that has the fewest neighbors among `others`.
fn take_farthest<'n>(nodes: &mut Vec<&'n Node>, others: &[&Node]) -> Option<&'n Node> {
    let at = (0..nodes.len()).min_by_key(|at| neighbors(others, nodes[*at]))?;
    Some(nodes.remove(at))
}

fn count(nodes: &[&Node], node: &Node, domain: Domain) -> usize {
    nodes.iter().filter(|other| domain(other) == domain(node)).count()
}

/// Returns the zone or host of `nodes`, if they all have the same one.
fn common<'n>(mut nodes: impl Iterator<Item = &'n Node>, domain: Domain) -> Option<&'n str> {
    let first = domain(nodes.next()?);
    nodes.all(|node| domain(node) == first).then_some(first)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::state::Rejected;
    use crate::state::testing::{lay_out, node, placed, placement, set_voters};

    const NINE: [&str; 9] = ["a1", "a2", "a3", "b1", "b2", "b3", "c1", "c2", "c3"];

    fn planned(state: &ClusterState, primaries: usize, replicas: usize) -> Option<Vec<Vec<u64>>> {
        let number = |id: NodeId| state.nodes[&id].raft_id;
        let shards = plan(state, primaries, replicas, |_| true)?.into_iter();
        Some(
            shards
                .map(|(primary, replicas)| [primary].into_iter().chain(replicas).map(number).collect())
                .collect(),
        )
    }

    proptest! {
        #[test]
        fn forming_gives_each_shard_every_zone(places in Just(NINE.to_vec()).prop_shuffle()) {
            let mut state = placed(&places.join(" "));
            let node_groups = plan(&state, 3, 2, |_| true).unwrap();
            state.apply(2, &ClusterEntry::Layout { node_groups }).unwrap();
            prop_assert!(!could_spread(&state));
        }

        #[test]
        fn swaps_leave_no_shard_in_one_zone(places in Just(NINE.to_vec()).prop_shuffle()) {
            let mut state = placed(&places.join(" "));
            lay_out(&mut state, &[&[1, 4, 7], &[2, 5, 8], &[3, 6, 9]]);
            for swap in swaps(&state, |_| true) {
                state.apply(2, &swap).unwrap();
            }
            prop_assert_eq!(swaps(&state, |_| true), []);
            for (_, copies) in shards(&state) {
                prop_assert_eq!((copies.len(), common(copies.into_iter(), Node::zone)), (3, None));
            }
        }
    }

    #[test]
    fn forming_puts_replicas_in_other_zones_and_then_on_other_hosts() {
        let zones = placed("a1 b1 c1 a2 b2 c2");
        assert_eq!(planned(&zones, 3, 1).unwrap(), [[1, 6], [2, 4], [3, 5]]);
        assert_eq!(planned(&placed("a1 a1 a2 a2"), 2, 1).unwrap(), [[1, 4], [3, 2]]);
        assert_eq!(planned(&placed("a a a a a"), 2, 1).unwrap(), [[1, 3], [2, 4]]);
    }

    #[test]
    fn forming_waits_for_enough_present_nodes_that_may_hold_data() {
        let mut three = placed("a b c");
        assert_eq!(planned(&three, 2, 1), None);
        assert_eq!(planned(&three, usize::MAX, usize::MAX), None);
        assert_eq!(plan(&three, 3, 0, |node| node.zone() != "b"), None);
        placement(&mut three, 1).voting = Voting::Witness;
        assert_eq!(planned(&three, 1, 1).unwrap(), [[2, 3]]);
        let (node, primary) = (node(3), node(2));
        three
            .apply(2, &ClusterEntry::SetReplica { node, primary })
            .unwrap();
        assert_eq!(planned(&three, 1, 0), None);
    }

    #[test]
    fn a_replica_stays_unless_it_is_present_and_movable() {
        let mut state = placed("a1 b1 a2 b2");
        lay_out(&mut state, &[&[1, 3], &[2, 4]]);
        assert_eq!(swaps(&state, |node| node.host() != "b2"), []);
        let planned = swaps(&state, |_| true);
        placement(&mut state, 3).is_movable = false;
        assert_eq!(swaps(&state, |_| true), []);
        assert_eq!(state.apply(2, &planned[0]), Err(Rejected::NotMovable(node(3))));
    }

    #[test]
    fn single_points_of_failure_are_named() {
        let points = |places: &str, shards: &[&[u8]], voters: &[u8]| {
            let mut state = placed(places);
            lay_out(&mut state, shards);
            set_voters(&mut state, voters);
            single_points_of_failure(&state).join("; ")
        };
        assert_eq!(points("a b c", &[&[1, 2]], &[1, 2, 3]), "");
        assert!(points("a b", &[&[1, 2]], &[1]).contains("the only voter"));
        assert_eq!(
            points("a b c", &[&[1, 2], &[3]], &[1, 2, 3]),
            "the shard of slot 8192 has no replica"
        );
        assert_eq!(
            points("a1 a2 a2", &[&[1, 2]], &[1, 2, 3]),
            "the loss of host a2 stops the cluster, because it has most of the voters; \
             zone a has every copy of the shard of slot 0"
        );
    }
}
