//! Checks what the clients saw against the final data.
//!
//! Each key keeps all its versions, so the final data shows the order of its writes. The history is strictly
//! serializable if the dependencies between requests and their order in real time form no cycle (Adya, 1999).
//!
//! Must not know: the protocol, nodes, faults.

use super::Checked;

pub const KEYS: usize = 6;
const INITIAL_BALANCE: i64 = 100;

/// The versions of each key, oldest first.
pub type Data = [Vec<Version>; KEYS];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// The index of the request that wrote it, or `None` for the initial version.
    pub writer: Option<usize>,
    pub balance: i64,
}

/// The version of a key that a command saw, and its position among the key's versions.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    pub key: usize,
    pub position: usize,
    pub version: Version,
}

/// A request as its client knows it.
#[derive(Default)]
pub struct Request {
    pub began_at: u64,
    /// The time of the answer and whether it reported success. `None` if the outcome is unknown.
    pub answer: Option<(u64, bool)>,
    pub writes: Vec<usize>,
    /// What a successful request saw.
    pub seen: Vec<Observation>,
}

pub fn initial_data() -> Data {
    std::array::from_fn(|_| {
        vec![Version {
            writer: None,
            balance: INITIAL_BALANCE,
        }]
    })
}

/// Checks that `balances` has one entry per key, and that no money was created or lost.
pub fn check_total(balances: &[i64]) -> Checked {
    if balances.len() != KEYS || balances.iter().sum::<i64>() != INITIAL_BALANCE * KEYS as i64 {
        return Err(format!("the bank's total is wrong: {balances:?}"));
    }
    Ok(())
}

/// Checks atomicity, durability and strict serializability. The keys of a lost node group have no versions in `data`.
pub fn check(requests: &[Request], data: &Data) -> Checked {
    let mut effective = Vec::new();
    for (index, request) in requests.iter().enumerate() {
        if has_effect(index, request, data)? {
            effective.push(index);
        }
    }
    let mut successors = vec![Vec::new(); requests.len()];
    let mut order = |first: Option<usize>, second: Option<usize>| match (first, second) {
        (Some(first), Some(second)) if first != second => successors[first].push(second),
        _ => {}
    };
    for pair in data.iter().flat_map(|versions| versions.windows(2)) {
        order(pair[0].writer, pair[1].writer);
    }
    for &index in &effective {
        let request = &requests[index];
        for seen in request.seen.iter().filter(|seen| !data[seen.key].is_empty()) {
            let versions = &data[seen.key];
            if versions.get(seen.position) != Some(&seen.version) {
                return Err(format!(
                    "request {index} saw a version that was rolled back: {seen:?}"
                ));
            }
            order(seen.version.writer, Some(index));
            order(
                Some(index),
                versions.get(seen.position + 1).and_then(|next| next.writer),
            );
        }
        if let Some((answered_at, _)) = request.answer {
            for &later in effective
                .iter()
                .filter(|&&other| requests[other].began_at > answered_at)
            {
                order(Some(index), Some(later));
            }
        }
    }
    check_acyclic(&successors)?;
    let balances: Option<Vec<_>> = data
        .iter()
        .map(|versions| Some(versions.last()?.balance))
        .collect();
    balances.map_or(Ok(()), |balances| check_total(&balances))
}

/// Returns `true` if the request has committed. Fails unless its writes happened all once or not at all, as answered.
fn has_effect(index: usize, request: &Request, data: &Data) -> Checked<bool> {
    let surviving = request
        .writes
        .iter()
        .map(|&key| &data[key])
        .filter(|versions| !versions.is_empty());
    let count = |versions: &Vec<Version>| versions.iter().filter(|v| v.writer == Some(index)).count();
    let counts: Vec<_> = surviving.map(count).collect();
    let (has_all, has_none) = (counts.iter().all(|&n| n == 1), counts.iter().all(|&n| n == 0));
    match request.answer {
        _ if !has_all && !has_none => Err(format!(
            "request {index} is not atomic: it wrote {counts:?} times"
        )),
        Some((_, true)) if !has_all => Err(format!("request {index} was answered and then lost")),
        Some((_, false)) if !has_none => Err(format!("request {index} failed but has an effect")),
        Some((_, is_committed)) => Ok(is_committed),
        None => Ok(!has_none),
    }
}

fn check_acyclic(successors: &[Vec<usize>]) -> Checked {
    let mut predecessors = vec![0; successors.len()];
    successors
        .iter()
        .flatten()
        .for_each(|&next| predecessors[next] += 1);
    let mut free: Vec<_> = (0..successors.len())
        .filter(|&index| predecessors[index] == 0)
        .collect();
    while let Some(index) = free.pop() {
        for &next in &successors[index] {
            predecessors[next] -= 1;
            if predecessors[next] == 0 {
                free.push(next);
            }
        }
    }
    match predecessors.iter().position(|&count| count > 0) {
        Some(index) => Err(format!("no serial order exists, from request {index} on")),
        None => Ok(()),
    }
}
