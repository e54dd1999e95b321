//! Pure functions that select the voters. They pick an odd number of live nodes, up to a limit. The voters are spread
//! across node groups and always include the leader.

use std::collections::BTreeSet;

use holdfast_topology::NodeId;
use holdfast_topology::state::ClusterState;

/// A node's suitability as a voter, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    /// The node is responsive and its log is up to date.
    Fit,
    /// The node is lagging or unresponsive, but may recover.
    Doubtful,
    /// The node has been down for a long time or is about to leave.
    Lost,
}

/// Returns the desired voters, or `None` if no change is needed. `leader` always remains a voter.
pub(crate) fn choose(
    state: &ClusterState,
    leader: NodeId,
    max: usize,
    health: impl Fn(NodeId) -> Health,
    leaving: Option<NodeId>,
) -> Option<Vec<NodeId>> {
    let current: BTreeSet<NodeId> = state.voters().map(|node| node.id).collect();
    let target = wanted(state, max, leaving);
    let effective_health = |id: NodeId| {
        if leaving == Some(id) {
            Health::Lost
        } else {
            health(id)
        }
    };

    let mut chosen = BTreeSet::from([leader]);
    let node_group = |id: &NodeId| state.nodes.get(id).map(|node| node.node_group);
    let crowd = |chosen: &BTreeSet<NodeId>, id: &NodeId| {
        chosen
            .iter()
            .filter(|other| node_group(other) == node_group(id))
            .count()
    };
    // Choose voters in three rounds, until there are enough. Round 1 keeps the current voters, except `Lost` ones.
    // Round 2 adds `Fit` nodes. Round 3 falls back to `Lost` voters. Each round prefers the node groups with the fewest
    // voters.
    let ranks: [Box<dyn Fn(NodeId) -> bool>; 3] = [
        Box::new(|id| current.contains(&id) && effective_health(id) != Health::Lost),
        Box::new(|id| effective_health(id) == Health::Fit),
        Box::new(|id| current.contains(&id) && leaving != Some(id)),
    ];
    for rank in &ranks {
        while chosen.len() < target {
            let best = state
                .nodes
                .keys()
                .filter(|id| !chosen.contains(id) && rank(**id))
                .min_by_key(|id| (crowd(&chosen, id), **id));
            let Some(best) = best.copied() else { break };
            chosen.insert(best);
        }
    }
    while chosen.len() > 1 && chosen.len().is_multiple_of(2) {
        // Drop the least healthy voter. On a tie, drop a newly chosen voter rather than an existing one.
        let least = chosen
            .iter()
            .filter(|id| **id != leader)
            .max_by_key(|id| (effective_health(**id), !current.contains(id), **id))
            .copied();
        match least {
            Some(id) => chosen.remove(&id),
            None => break,
        };
    }
    if chosen == current && leaving.is_none() && current.iter().all(|id| health(*id) == Health::Fit) {
        // Rebalance the voters across the node groups, which may have changed since the voters were chosen. Replace one
        // voter at a time, and only if that improves the balance. This rule prevents endless replacements.
        let crowded = chosen
            .iter()
            .filter(|id| **id != leader)
            .max_by_key(|id| (crowd(&chosen, id), **id))
            .copied();
        let free = state
            .nodes
            .keys()
            .filter(|id| !chosen.contains(id) && health(**id) == Health::Fit);
        let lonely = free.min_by_key(|id| (crowd(&chosen, id), **id)).copied();
        if let (Some(from), Some(to)) = (crowded, lonely)
            && crowd(&chosen, &from) >= crowd(&chosen, &to) + 2
        {
            chosen.remove(&from);
            chosen.insert(to);
        }
    }
    (chosen != current).then(|| chosen.into_iter().collect())
}

/// Returns the target number of voters.
pub(crate) fn wanted(state: &ClusterState, max: usize, leaving: Option<NodeId>) -> usize {
    let eligible = state.nodes.len() - usize::from(leaving.is_some_and(|id| state.nodes.contains_key(&id)));
    odd(max.min(eligible)).max(1)
}

fn odd(number: usize) -> usize {
    if number.is_multiple_of(2) {
        number.saturating_sub(1)
    } else {
        number
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_topology::state::ClusterEntry;
    use holdfast_topology::state::testing::{founded, newcomer, node};

    fn cluster(nodes: u8, replicas: &[(u8, u8)]) -> ClusterState {
        let mut state = founded();
        for n in 2..=nodes {
            state
                .apply(u64::from(n), &ClusterEntry::NodeJoin(newcomer(n, &[])))
                .unwrap();
        }
        for (replica, primary) in replicas {
            let entry = ClusterEntry::SetReplica {
                node: node(*replica),
                primary: node(*primary),
            };
            state.apply(100, &entry).unwrap();
        }
        state
    }

    fn vote(state: &mut ClusterState, voters: &[u8]) {
        let voters = voters.iter().copied().map(node).collect();
        state.apply(200, &ClusterEntry::SetVoters { voters }).unwrap();
    }

    fn names(numbers: &[u8]) -> Option<Vec<NodeId>> {
        Some(numbers.iter().copied().map(node).collect())
    }

    #[test]
    fn the_number_is_odd_and_at_most_the_limit() {
        for (nodes, voters) in [(2, 1), (3, 3), (4, 3), (5, 5), (6, 5), (9, 5)] {
            let state = cluster(nodes, &[]);
            let chosen = choose(&state, node(1), 5, |_| Health::Fit, None);
            assert_eq!(chosen.map_or(1, |chosen| chosen.len()), voters, "{nodes} nodes");
        }
    }

    #[test]
    fn voters_are_spread_over_node_groups() {
        let state = cluster(6, &[(2, 1), (3, 1), (5, 4)]);
        assert_eq!(
            choose(&state, node(1), 3, |_| Health::Fit, None),
            names(&[1, 4, 6])
        );
    }

    /// Scenario: the voters were chosen while each node was alone in its node group. Some nodes then became replicas,
    /// so several voters share a group. Checks that the voters are spread across the groups again.
    #[test]
    fn voters_are_spread_again_when_nodes_become_replicas() {
        let mut state = cluster(9, &[(2, 1), (3, 1), (5, 4), (6, 4), (8, 7), (9, 7)]);
        vote(&mut state, &[1, 2, 3, 4, 5]);
        let chosen = choose(&state, node(1), 5, |_| Health::Fit, None);
        assert_eq!(chosen, names(&[1, 2, 4, 5, 7]));
        vote(&mut state, &[1, 2, 4, 5, 7]);
        assert_eq!(choose(&state, node(1), 5, |_| Health::Fit, None), None);
        vote(&mut state, &[1, 2, 3, 4, 5]);
        let doubtful = |id| {
            if id == node(4) {
                Health::Doubtful
            } else {
                Health::Fit
            }
        };
        assert_eq!(
            choose(&state, node(1), 5, doubtful, None),
            None,
            "not while somebody may be dead"
        );
    }

    #[test]
    fn a_lost_voter_is_replaced_and_a_doubtful_one_is_not() {
        let mut state = cluster(6, &[]);
        vote(&mut state, &[1, 2, 3, 4, 5]);
        let health = |bad: Health| move |id| if id == node(3) { bad } else { Health::Fit };
        assert_eq!(choose(&state, node(1), 5, health(Health::Doubtful), None), None);
        assert_eq!(
            choose(&state, node(1), 5, health(Health::Lost), None),
            names(&[1, 2, 4, 5, 6])
        );
        let three = cluster(3, &[]);
        let mut three = three;
        vote(&mut three, &[1, 2, 3]);
        assert_eq!(
            choose(&three, node(1), 5, health(Health::Lost), None),
            None,
            "nobody is there instead"
        );
    }

    #[test]
    fn surplus_voter_removal_keeps_live_nodes() {
        let mut state = cluster(6, &[]);
        vote(&mut state, &[1, 2, 3, 4, 6]);
        for dead in [Health::Doubtful, Health::Lost] {
            let health = |id| match [2, 4, 5].map(node).contains(&id) {
                true => dead,
                false => Health::Fit,
            };
            assert_eq!(
                choose(&state, node(1), 5, health, Some(node(4))),
                names(&[1, 3, 6]),
                "{dead:?}"
            );
        }
    }

    #[test]
    fn departing_node_stops_voting() {
        let mut state = cluster(3, &[]);
        vote(&mut state, &[1, 2, 3]);
        assert_eq!(
            choose(&state, node(1), 5, |_| Health::Fit, Some(node(2))),
            names(&[1])
        );
    }
}
