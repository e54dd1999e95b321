//! `upgrade-check`: decides whether any one node can restart now with this program's version.

use holdfast_cluster_state::NEWEST_FEATURE_LEVEL;
use serde_json::json;

use super::Report;
use super::report::{count, list, service};
use super::status::{Role, State, Status};

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub fn check(status: &Status) -> Report {
    let problems = problems(status);
    let mut order: Vec<_> = status.nodes.iter().collect();
    order.sort_by_key(|node| (node.role == Role::Primary, &node.name));
    let raises_level = NEWEST_FEATURE_LEVEL > status.feature_level;
    let mut text = if problems.is_empty() {
        let lines = order.iter().map(|node| {
            let advice = if node.role == Role::Primary {
                "; fail it over first"
            } else {
                ""
            };
            format!(
                "{} runs {}{advice}",
                node.name,
                node.version.as_deref().unwrap_or_default()
            )
        });
        let heading = format!(
            "Ready for version {VERSION}. Restart one node at a time, and repeat this check after each:"
        );
        list(&heading, &lines.collect::<Vec<_>>())
    } else {
        list("Do not restart a node now:", &problems)
    };
    if raises_level {
        text += &format!(
            "\nAfter the last node, the feature level rises, and the old version cannot rejoin. To prevent that, set \
             'cluster-feature-level {}' on one node.",
            status.feature_level
        );
    }
    let json = json!({
        "ready": problems.is_empty(),
        "problems": problems,
        "order": order.iter().map(|node| &node.name).collect::<Vec<_>>(),
        "raises_feature_level": raises_level,
    });
    Report {
        text: format!("{}\n{text}", service(status)),
        json,
        is_success: problems.is_empty(),
    }
}

fn problems(status: &Status) -> Vec<String> {
    let mut problems = Vec::new();
    if status.feature_level > NEWEST_FEATURE_LEVEL {
        problems.push(format!(
            "Version {VERSION} does not support the cluster's feature level {}",
            status.feature_level
        ));
    }
    if !status.serving {
        problems.push("The cluster is not serving".into());
    } else if status.leader.is_none() {
        problems.push("The cluster has no leader. Start the voters that are down".into());
    }
    if status.state == State::Working || !status.running.is_empty() {
        problems.push("A change is in progress. Wait for it with 'holdfast cluster status --wait'".into());
    }
    for node in &status.nodes {
        let own_shard = status.shards.iter().find(|shard| shard.primary == node.id);
        let replicas = own_shard.map(|shard| shard.replicas.len());
        if !node.up || node.version.is_none() {
            problems.push(format!(
                "{} does not answer. Start, replace or drain it",
                node.name
            ));
        } else if node.role == Role::Replica && !node.in_sync {
            problems.push(format!("{} is not in sync", node.name));
        } else if replicas == Some(0) {
            problems.push(format!(
                "{} has no replica, so its slots are down while it restarts",
                node.name
            ));
        } else if replicas.is_some_and(|replicas| replicas <= status.min_replicas) {
            problems.push(format!(
                "{} refuses writes while a replica restarts, because of min-in-sync-replicas or \
                 min-replicas-to-write. Add a replica, or lower that on every node",
                node.name
            ));
        }
    }
    let voters = status.nodes.iter().filter(|node| node.voter).count();
    if voters < 3 {
        problems.push(format!(
            "With only {}, the cluster stops if one is down",
            count(voters, "voter")
        ));
    }
    problems
}
