//! Encodes Lua values as MessagePack.

use mlua::{Error, Result, Table, Value};

use crate::args::{LuaArgs, as_double};
use crate::limits::{BufferLimit, MAX_OUTPUT_BYTES};
use crate::step_counter::{STEPS_PER_VALUE, StepCounter};

/// Maximum nesting depth. Tables nested more deeply are written as `nil`. Without a limit, a table that contains itself
/// would cause endless recursion.
const MAX_NESTING: usize = 16;
/// Maximum number of arguments. Lua 5.1 gives a function 8000 stack slots, and Redis reserves two per argument.
const MAX_ARGUMENTS: usize = 4000;

/// Packs all arguments in order into one string.
pub(super) fn pack(args: &LuaArgs<'_>) -> Result<Value> {
    if args.len() == 0 {
        return Err(args.error(0, "MessagePack pack needs input."));
    }
    if args.len() > MAX_ARGUMENTS {
        return Err(args.error(0, "Too many arguments for MessagePack pack."));
    }
    let mut packer = Packer {
        out: Vec::new(),
        limit: BufferLimit::of(args.lua()),
        pace: StepCounter::new(args.lua()),
    };
    for value in args.values() {
        packer
            .value(value, 0)
            .map_err(|error| args.with_location(error))?;
    }
    args.new_string(&packer.out).map(Value::String)
}

/// State of one `pack` call.
///
/// The methods return errors without a script line number, because the calling Lua function is not visible while mlua
/// iterates over a table. `pack` adds the line number afterwards.
struct Packer<'a> {
    out: Vec<u8>,
    limit: BufferLimit,
    pace: StepCounter<'a>,
}

impl Packer<'_> {
    fn value(&mut self, value: &Value, nesting: usize) -> Result<()> {
        if self.out.len() > MAX_OUTPUT_BYTES {
            return Err(Error::runtime(format!(
                "MessagePack output exceeds {MAX_OUTPUT_BYTES} bytes"
            )));
        }
        self.limit.check(self.out.len())?;
        self.pace.spend(STEPS_PER_VALUE)?;
        match value {
            Value::String(string) => {
                let bytes = string.as_bytes();
                self.string_header(bytes.len());
                self.out.extend_from_slice(&bytes);
            }
            Value::Boolean(false) => self.out.push(0xc2),
            Value::Boolean(true) => self.out.push(0xc3),
            Value::Table(table) if nesting < MAX_NESTING => self.table(table, nesting)?,
            value => match as_double(value) {
                Some(number) => self.number(number),
                None => self.out.push(0xc0),
            },
        }
        Ok(())
    }

    fn table(&mut self, table: &Table, nesting: usize) -> Result<()> {
        let (entries, is_array) = count(table)?;
        if is_array {
            self.header(entries, 0x90, 0xdc);
            for index in 1..=entries {
                self.value(&table.raw_get(index)?, nesting + 1)?;
            }
            return Ok(());
        }
        self.header(entries, 0x80, 0xde);
        table.for_each(|key: Value, value: Value| {
            self.value(&key, nesting + 1)?;
            self.value(&value, nesting + 1)
        })
    }

    /// Writes the header of an array or map with `entries` elements. `narrow` and `wide` are MessagePack type tags. For
    /// up to 15 elements, the header is the single byte `narrow | entries`. Otherwise it is `wide` and a 16-bit count,
    /// or `wide + 1` and a 32-bit count.
    fn header(&mut self, entries: usize, narrow: u8, wide: u8) {
        match entries {
            0..=15 => self.out.push(narrow | entries as u8),
            16..=0xffff => self.tagged(wide, &(entries as u16).to_be_bytes()),
            _ => self.tagged(wide + 1, &(entries as u32).to_be_bytes()),
        }
    }

    fn string_header(&mut self, length: usize) {
        match length {
            0..=31 => self.out.push(0xa0 | length as u8),
            32..=0xff => self.tagged(0xd9, &[length as u8]),
            0x100..=0xffff => self.tagged(0xda, &(length as u16).to_be_bytes()),
            _ => self.tagged(0xdb, &(length as u32).to_be_bytes()),
        }
    }

    /// Writes a number. A whole number uses the smallest integer type that fits. Any other number uses a 32-bit float
    /// if no precision is lost, and a 64-bit float otherwise.
    fn number(&mut self, number: f64) {
        let integer = number as i64;
        // Exclude 2^63, which does not fit in an `i64`. The round-trip comparison does not catch this value: the cast
        // saturates to `i64::MAX`, and converting back to a float rounds up to 2^63 again.
        if integer as f64 == number && integer != i64::MAX {
            self.integer(integer);
        } else if f64::from(number as f32) == number {
            self.tagged(0xca, &(number as f32).to_be_bytes());
        } else {
            self.tagged(0xcb, &number.to_be_bytes());
        }
    }

    fn integer(&mut self, n: i64) {
        match n {
            -32..=127 => self.out.push(n as u8),
            128..=0xff => self.tagged(0xcc, &[n as u8]),
            0x100..=0xffff => self.tagged(0xcd, &(n as u16).to_be_bytes()),
            0x1_0000..=0xffff_ffff => self.tagged(0xce, &(n as u32).to_be_bytes()),
            0x1_0000_0000.. => self.tagged(0xcf, &n.to_be_bytes()),
            -0x80..=-33 => self.tagged(0xd0, &[n as u8]),
            -0x8000..=-0x81 => self.tagged(0xd1, &(n as i16).to_be_bytes()),
            -0x8000_0000..=-0x8001 => self.tagged(0xd2, &(n as i32).to_be_bytes()),
            ..=-0x8000_0001 => self.tagged(0xd3, &n.to_be_bytes()),
        }
    }

    fn tagged(&mut self, tag: u8, bytes: &[u8]) {
        self.out.push(tag);
        self.out.extend_from_slice(bytes);
    }
}

/// Returns the table's number of entries `n`, and a flag that is true if the keys are exactly 1 to `n`.
fn count(table: &Table) -> Result<(usize, bool)> {
    let (mut entries, mut only_indices, mut max) = (0, true, 0.0);
    table.for_each(|key: Value, _: bool| {
        entries += 1;
        match as_double(&key) {
            Some(n) if n > 0.0 && n <= f64::from(i32::MAX) && n.trunc() == n => max = f64::max(max, n),
            _ => only_indices = false,
        }
        Ok(())
    })?;
    Ok((entries, only_indices && max == entries as f64))
}
