//! Finds cycles in a directed graph with Kosaraju's algorithm. Uses no recursion, because a path can have a million nodes.

/// Finds the strongly connected components with more than one node. Returns the lowest node index in each.
pub(super) fn cycles(nodes: usize, edges: impl Iterator<Item = (usize, usize)>) -> Vec<usize> {
    let (mut forward, mut backward) = (vec![Vec::new(); nodes], vec![Vec::new(); nodes]);
    for (from, to) in edges {
        forward[from].push(to);
        backward[to].push(from);
    }
    let mut visited = vec![false; nodes];
    let finished: Vec<usize> = (0..nodes)
        .flat_map(|root| post_order(&forward, root, &mut visited))
        .collect();
    visited.fill(false);
    let components = finished
        .iter()
        .rev()
        .map(|root| post_order(&backward, *root, &mut visited));
    components
        .filter(|component| component.len() > 1)
        .filter_map(|component| component.into_iter().min())
        .collect()
}

/// Runs a depth-first search from `root` and returns the newly visited nodes in post-order.
fn post_order(successors: &[Vec<usize>], root: usize, visited: &mut [bool]) -> Vec<usize> {
    let mut order = Vec::new();
    if std::mem::replace(&mut visited[root], true) {
        return order;
    }
    let mut path = vec![(root, successors[root].iter())];
    while let Some((node, rest)) = path.last_mut() {
        if let Some(&next) = rest.find(|next| !visited[**next]) {
            visited[next] = true;
            path.push((next, successors[next].iter()));
        } else {
            order.push(*node);
            path.pop();
        }
    }
    order
}
