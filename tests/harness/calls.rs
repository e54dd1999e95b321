//! Chooses the operations of a [history](crate::history), and translates them to commands and back.
//!
//! Must not know: connections, faults.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::cluster::tags;
use crate::history::{ClientOperation, ListStep, ObjectId};
use crate::reply::Reply;

/// The hash slots that hold the test keys. Each of three new primaries owns two of them. One of those is among its
/// lowest slots, which `redis-cli --cluster reshard` moves first. The same holds for two primaries.
pub(crate) const GROUP_SLOTS: [u16; 6] = [4, 5465, 10927, 4000, 8196, 14000];
/// A script that appends `ARGV[i]` to the list `KEYS[i]`, or reads that list if the argument is empty.
const SCRIPT: &str = "local results = {} for i, key in ipairs(KEYS) do \
    results[i] = ARGV[i] == '' and redis.call('LRANGE', key, 0, -1) or redis.call('RPUSH', key, ARGV[i]) \
    end return results";
/// Like [`SCRIPT`], but all keys after the first are at the start of `ARGV`.
const SCRIPT_WITH_UNDECLARED_KEYS: &str = "local results, count = {}, (#ARGV + 1) / 2 for i = 1, count do \
    local key, value = KEYS[i] or ARGV[i - 1], ARGV[count - 1 + i] \
    results[i] = value == '' and redis.call('LRANGE', key, 0, -1) or redis.call('RPUSH', key, value) \
    end return results";

/// The kinds of command with which a client performs its operations.
#[derive(Clone, Copy, Default)]
pub(crate) struct CallStyle {
    /// True if a request may use keys in several slots.
    pub may_span_slots: bool,
    /// True if transactions are sent as scripts instead of MULTI/EXEC.
    pub uses_scripts: bool,
    /// True if the client sends BLPOP instead of LPOP.
    pub blocks: bool,
    /// True if the steps of a transaction are sent without MULTI, to show that the checker notices.
    pub tears_transactions: bool,
}

/// Chooses an operation on `id`. If `may_span`, a transaction uses other groups too.
pub(crate) fn choose(
    id: ObjectId,
    may_span: bool,
    next_value: &AtomicU64,
    rng: &mut SmallRng,
) -> ClientOperation {
    let value = || next_value.fetch_add(1, Ordering::Relaxed);
    let steps = match rng.random_range(0..12) {
        0 => return ClientOperation::Write(id, value()),
        1 => return ClientOperation::Read(id, 0),
        2 => return ClientOperation::Increment(id, 0),
        3 => return ClientOperation::Count(id, 0),
        4 => return ClientOperation::Push(id, value()),
        5 => return ClientOperation::Pop(id, None),
        6..=8 => 1,
        _ => rng.random_range(2..=4),
    };
    let step = |_| {
        let group = if may_span && rng.random() {
            rng.random_range(0..GROUP_SLOTS.len())
        } else {
            id.group
        };
        let list = lists(ObjectId { group, ..id })[rng.random_range(0..2)];
        if rng.random_ratio(2, 3) {
            ListStep::Append(list, value())
        } else {
            ListStep::Read(list, Vec::new())
        }
    };
    ClientOperation::Lists((0..steps).map(step).collect())
}

/// Reads the objects with this number in all groups, and empties their queues. `read` performs an operation until it is
/// answered, and returns it with its result.
pub(crate) fn read_all_objects(
    number: u64,
    mut read: impl FnMut(ClientOperation) -> Result<ClientOperation>,
) -> Result<()> {
    for id in (0..GROUP_SLOTS.len()).map(|group| ObjectId { group, number }) {
        read(ClientOperation::Lists(
            lists(id).map(|list| ListStep::Read(list, Vec::new())).into(),
        ))?;
        read(ClientOperation::Read(id, 0))?;
        read(ClientOperation::Count(id, 0))?;
        while read(ClientOperation::Pop(id, None))? != ClientOperation::Pop(id, None) {}
    }
    Ok(())
}

impl CallStyle {
    /// Returns the commands that perform an operation. The last reply has the result.
    pub fn commands(&self, operation: &ClientOperation) -> Vec<Vec<String>> {
        let line = match operation {
            ClientOperation::Lists(steps) => return self.list_commands(steps),
            ClientOperation::Write(id, value) => format!("SET {} {value}", key("register", *id)),
            ClientOperation::Read(id, _) => format!("GET {}", key("register", *id)),
            ClientOperation::Increment(id, _) => format!("INCR {}", key("counter", *id)),
            ClientOperation::Count(id, _) => format!("GET {}", key("counter", *id)),
            ClientOperation::Push(id, value) => format!("RPUSH {} {value}", key("queue", *id)),
            // Nothing is ever pushed to the first key, which is in another slot.
            ClientOperation::Pop(id, _) if self.may_span_slots && self.uses_scripts => {
                let group = (id.group + 1) % GROUP_SLOTS.len();
                format!(
                    "BLPOP {} {} 0.2",
                    key("empty", ObjectId { group, ..*id }),
                    key("queue", *id)
                )
            }
            ClientOperation::Pop(id, _) if self.blocks => format!("BLPOP {} 0.2", key("queue", *id)),
            ClientOperation::Pop(id, _) => format!("LPOP {}", key("queue", *id)),
        };
        vec![words(&line)]
    }

    fn list_commands(&self, steps: &[ListStep]) -> Vec<Vec<String>> {
        let commands = steps.iter().map(|step| match step {
            ListStep::Append(id, value) => words(&format!("RPUSH {} {value}", key("list", *id))),
            ListStep::Read(id, _) => words(&format!("LRANGE {} 0 -1", key("list", *id))),
        });
        if steps.len() == 1 || self.tears_transactions {
            return commands.collect();
        }
        if !self.uses_scripts {
            return [words("MULTI")]
                .into_iter()
                .chain(commands)
                .chain([words("EXEC")])
                .collect();
        }
        // A client of the standalone port declares only the first key of every other script.
        let declared = if self.may_span_slots && steps.len() % 2 == 1 {
            1
        } else {
            steps.len()
        };
        let script = if declared == steps.len() {
            SCRIPT
        } else {
            SCRIPT_WITH_UNDECLARED_KEYS
        };
        let mut eval = vec!["EVAL".to_owned(), script.to_owned(), declared.to_string()];
        eval.extend(steps.iter().map(|step| key("list", step.list())));
        eval.extend(steps.iter().map(|step| match step {
            ListStep::Append(_, value) => value.to_string(),
            ListStep::Read(..) => String::new(),
        }));
        vec![eval]
    }
}

/// Returns the key of an object.
pub(crate) fn key(kind: &str, id: ObjectId) -> String {
    format!(
        "{{{}}}{kind}{}",
        tags()[usize::from(GROUP_SLOTS[id.group])],
        id.number
    )
}

/// Splits a command at its spaces.
pub(crate) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Copies the result from the reply into the operation. Returns `None` if the reply has the wrong form.
pub(crate) fn store_result(operation: &mut ClientOperation, reply: &Reply) -> Option<()> {
    match operation {
        ClientOperation::Lists(steps) => {
            let replies = if steps.len() == 1 {
                vec![reply]
            } else {
                reply.elements()?
            };
            for (at, step) in steps.iter_mut().enumerate() {
                let reply = replies.get(at).filter(|reply| !reply.is_error())?;
                if let ListStep::Read(_, values) = step {
                    *values = reply.elements()?.into_iter().map(number).collect::<Option<_>>()?;
                }
            }
        }
        ClientOperation::Write(..) | ClientOperation::Push(..) => {}
        ClientOperation::Read(_, value) | ClientOperation::Count(_, value) => {
            *value = if reply.is_null() { 0 } else { number(reply)? };
        }
        ClientOperation::Increment(_, value) => *value = reply.integer()?.try_into().ok()?,
        ClientOperation::Pop(_, value) if reply.is_null() => *value = None,
        ClientOperation::Pop(_, value) => {
            *value = Some(number(reply).or_else(|| number(reply.elements()?.get(1)?))?);
        }
    }
    Some(())
}

fn number(reply: &Reply) -> Option<u64> {
    reply.text()?.parse().ok()
}

/// Maps an object ID to a pair of list IDs. Object number `n` corresponds to the lists `2n` and `2n + 1`.
fn lists(id: ObjectId) -> [ObjectId; 2] {
    [0, 1].map(|nth| ObjectId {
        number: 2 * id.number + nth,
        ..id
    })
}
