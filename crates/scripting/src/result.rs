//! Converts a script's return value to a reply. Follows the conversion table on the Redis page "Lua API".

use holdfast_resp::{Deferred, Proto, Reply};
use mlua::{Error, Lua, Result, Table, Value};

use crate::args::truncate;
use crate::limits::MAX_OUTPUT_BYTES;
use crate::reply::ReplyFieldNames;

/// Maximum nesting depth of tables. Each level uses one of Lua's 8,000 stack slots.
const MAX_DEPTH: usize = 4000;

/// Work limit for converting one script result to a reply, in steps. This many steps take a few seconds.
///
/// The limit is needed because a small table can produce unbounded output, by referencing itself or by referencing
/// another table many times. SCRIPT KILL would not help, because the script has already finished.
const MAX_STEPS: usize = if cfg!(test) { 1 << 20 } else { 1 << 24 };
/// Cost of converting one table, in steps (see `MAX_STEPS`). A table costs more than a scalar, because it must be
/// checked for special fields such as `err`.
const TABLE_STEPS: usize = 8;
/// Number of steps (see `MAX_STEPS`) charged for converting one member of a map or set. Such a member costs more than
/// an array element, because it is buffered before it is written.
const BUFFERED_MEMBER_STEPS: usize = 8;
/// Moving this many bytes costs one step (see `MAX_STEPS`). Bytes are moved when an array's header is inserted in front
/// of the elements, which are written first.
const BYTES_PER_STEP: usize = 64;

/// The state of an array, map or set while its elements are being written to the reply.
enum ResultFrame {
    Array {
        table: Table,
        /// Index of the next element.
        next: i64,
        header: Deferred,
        /// Offset of the array in the reply, in bytes.
        begin: usize,
    },
    /// The members of a map or set, as an array. It is a Lua table, because a state has room for only 8,000 handles.
    Members {
        table: Table,
        /// Index of the next member.
        next: i64,
    },
}

/// The remaining budget for converting a script's result to a reply. It limits both reply size and work.
struct ResultBudget<'a> {
    /// Maximum length of the reply buffer, in bytes. If the buffer grows beyond this length, the result is too large.
    end: usize,
    steps: usize,
    /// See `Vm::write`.
    on_error: &'a mut dyn FnMut(&[u8], bool),
}

impl ResultBudget<'_> {
    fn spend(&mut self, steps: usize, reply: &Reply) -> Result<()> {
        match self.steps.checked_sub(steps) {
            Some(left) if reply.len() <= self.end => {
                self.steps = left;
                Ok(())
            }
            Some(_) | None => Err(Error::runtime(
                "the result of the script is too large for 'reserve-shares scripts' or client-output-buffer-limit",
            )),
        }
    }
}

/// Writes a script's result to `reply`. `resp` is the protocol chosen with `redis.setresp`, and `most` is the maximum
/// reply size in bytes.
///
/// # Errors
/// Returns an error if the result is too large. `reply` then contains a partial result.
pub(crate) fn write(
    context: (&Lua, &ReplyFieldNames),
    value: Value,
    resp: Proto,
    reply: &mut Reply,
    most: usize,
    on_error: &mut dyn FnMut(&[u8], bool),
) -> Result<()> {
    let mut budget = ResultBudget {
        end: reply.len().saturating_add(most.min(MAX_OUTPUT_BYTES)),
        steps: MAX_STEPS,
        on_error,
    };
    if !value.is_table() {
        begin(context, value, resp, reply, &mut budget)?;
        return budget.spend(0, reply);
    }
    // Use an explicit stack. With recursion, a script could overflow the native stack by returning deeply nested
    // tables.
    let mut open: Vec<ResultFrame> = Vec::new();
    let mut next = Some(value);
    loop {
        if let Some(value) = next.take() {
            let steps = if value.is_table() { TABLE_STEPS } else { 1 };
            budget.spend(steps, reply)?;
            if open.len() > MAX_DEPTH {
                reply.error("ERR reached lua stack limit");
            } else if let Some(aggregate) = begin(context, value, resp, reply, &mut budget)? {
                open.push(aggregate);
            }
        }
        match open.last_mut() {
            None => return budget.spend(0, reply),
            Some(ResultFrame::Members { table, next: index }) => match table.raw_get(*index)? {
                Value::Nil => drop(open.pop()),
                value => {
                    *index += 1;
                    next = Some(value);
                }
            },
            Some(ResultFrame::Array {
                table, next: index, ..
            }) => match table.raw_get(*index)? {
                Value::Nil => {
                    if let Some(ResultFrame::Array {
                        next, header, begin, ..
                    }) = open.pop()
                    {
                        budget.spend((reply.len() - begin) / BYTES_PER_STEP, reply)?;
                        reply.finish_array(header, (next - 1) as usize);
                    }
                }
                value => {
                    *index += 1;
                    next = Some(value);
                }
            },
        }
    }
}

/// Writes a scalar value in full. For an aggregate, writes only the header and leaves the members to the caller.
fn begin(
    context: (&Lua, &ReplyFieldNames),
    value: Value,
    resp: Proto,
    reply: &mut Reply,
    budget: &mut ResultBudget<'_>,
) -> Result<Option<ResultFrame>> {
    match value {
        Value::String(text) => reply.bulk(&text.as_bytes()),
        Value::Integer(i) => reply.int(i),
        Value::Number(x) => reply.int(truncate(x)),
        Value::Boolean(b) => match (resp, b) {
            (Proto::Resp3, b) => reply.bool(b),
            (Proto::Resp2, true) => reply.int(1),
            (Proto::Resp2, false) => reply.null(),
        },
        Value::Table(table) => return begin_table(context, &table, reply, budget),
        _ => reply.null(),
    }
    Ok(None)
}

fn begin_table(
    (lua, names): (&Lua, &ReplyFieldNames),
    table: &Table,
    reply: &mut Reply,
    budget: &mut ResultBudget<'_>,
) -> Result<Option<ResultFrame>> {
    if let Value::String(text) = table.raw_get(&names.err)? {
        let bytes = text.as_bytes();
        let text = bytes.trim_prefix(b"-");
        reply.error_bytes(text);
        (budget.on_error)(
            text,
            matches!(table.raw_get(&names.counted)?, Value::Boolean(true)),
        );
        return Ok(None);
    }
    if let Value::String(text) = table.raw_get(&names.ok)? {
        reply.simple(&text.to_string_lossy());
        return Ok(None);
    }
    match table.raw_get(&names.double)? {
        Value::Number(x) => {
            reply.double(x);
            return Ok(None);
        }
        Value::Integer(i) => {
            reply.double(i as f64);
            return Ok(None);
        }
        _ => {}
    }
    if let Value::Table(map) = table.raw_get(&names.map)? {
        let table = lua.create_table()?;
        for pair in map.pairs::<Value, Value>() {
            let (key, value) = pair?;
            budget.spend(2 * BUFFERED_MEMBER_STEPS, reply)?;
            table.raw_push(key)?;
            table.raw_push(value)?;
        }
        reply.map(table.raw_len() / 2);
        return Ok(Some(ResultFrame::Members { table, next: 1 }));
    }
    if let Value::Table(set) = table.raw_get(&names.set)? {
        let table = lua.create_table()?;
        for pair in set.pairs::<Value, Value>() {
            budget.spend(BUFFERED_MEMBER_STEPS, reply)?;
            table.raw_push(pair?.0)?;
        }
        reply.set(table.raw_len());
        return Ok(Some(ResultFrame::Members { table, next: 1 }));
    }
    if let Value::String(digits) = table.raw_get(&names.big_number)? {
        let digits: String = digits.to_string_lossy().replace(['\r', '\n'], " ");
        reply.big_number(&digits);
        return Ok(None);
    }
    if let Value::Table(verbatim) = table.raw_get(&names.verbatim)? {
        let text: Value = verbatim.raw_get(&names.string)?;
        let format: Value = verbatim.raw_get(&names.format)?;
        if let (Value::String(text), Value::String(format)) = (text, format) {
            reply.verbatim(&format.to_string_lossy(), &text.as_bytes());
            return Ok(None);
        }
    }
    let begin = reply.len();
    Ok(Some(ResultFrame::Array {
        table: table.clone(),
        next: 1,
        header: reply.defer(),
        begin,
    }))
}
