//! Encodes Lua values as JSON. Below the first few levels, the encoder tracks nested tables on its own stack instead of
//! recursing. Deep nesting therefore cannot overflow the native stack or exceed Lua's limit on nested C calls.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use mlua::{Error, Function, Result, Table, Value};

use super::number;
use super::settings::CjsonSettings;
use crate::args::{LuaArgs, as_double, type_name};
use crate::limits::{BufferLimit, MAX_OUTPUT_BYTES};
use crate::step_counter::{STEPS_PER_VALUE, StepCounter};

/// Hard limit on the nesting depth, regardless of the `cjson` settings. Each nesting level needs references to Lua
/// values, and mlua limits the total number of references.
const MAX_NESTING: usize = 3000;
/// Maximum number of nested objects that are written by recursion. Each takes one of Lua's 200 nested C calls.
const MAX_RECURSION: usize = 8;
/// The output buffer is kept for the next call if it is no larger than this many bytes. Otherwise it is freed.
const MAX_KEPT_BUFFER_BYTES: usize = 64 * 1024;

/// State of `cjson.encode` for one library instance.
pub(super) struct Encoder {
    settings: Arc<CjsonSettings>,
    /// Lua's `next` function. It lets the encoder pause a table iteration and resume it later.
    next: Function,
    buffer: RefCell<Vec<u8>>,
}

impl Encoder {
    pub(super) fn new(next: Function, settings: Arc<CjsonSettings>) -> Self {
        Self {
            settings,
            next,
            buffer: RefCell::default(),
        }
    }

    pub(super) fn encode(&self, args: &LuaArgs<'_>) -> Result<Value> {
        if args.len() != 1 {
            return Err(args.error(1, "expected 1 argument"));
        }
        let load = |setting: &std::sync::atomic::AtomicI32| setting.load(Relaxed);
        let settings = &self.settings;
        let mut run = JsonEncoder {
            next: &self.next,
            out: self.buffer.take(),
            limit: BufferLimit::of(args.lua()),
            open: Vec::new(),
            recursion: 0,
            max_depth: usize::try_from(load(&settings.encode_max_depth))
                .unwrap_or(0)
                .min(MAX_NESTING),
            sparse_convert: settings.sparse_convert.load(Relaxed),
            sparse_ratio: load(&settings.sparse_ratio),
            sparse_safe: load(&settings.sparse_safe),
            invalid: load(&settings.encode_invalid),
            precision: usize::try_from(load(&settings.precision)).unwrap_or(1),
            pace: StepCounter::new(args.lua()),
        };
        run.out.clear();
        run.document(args.value(1))
            .map_err(|error| args.with_location(error))?;
        let out = run.out;
        let text = args.new_string(&out)?;
        if settings.keep_buffer.load(Relaxed) && out.capacity() <= MAX_KEPT_BUFFER_BYTES {
            self.buffer.replace(out);
        }
        Ok(Value::String(text))
    }
}

/// A table that is being written.
struct JsonEncodeFrame {
    table: Table,
    place: JsonTableCursor,
}

enum JsonTableCursor {
    /// Position in an array: the next index to write, and the array's last index.
    Index(i64, i64),
    /// Position in an object: the most recently written key, or `nil` before the first key.
    Key(Value),
}

/// The JSON type that a table is encoded as.
enum JsonShape {
    Array(i32),
    Object,
}

/// State of one `encode` call.
///
/// The methods return errors without a script line number, because the calling Lua function is not visible while mlua
/// iterates over a table. `encode` adds the line number afterwards.
struct JsonEncoder<'a> {
    next: &'a Function,
    out: Vec<u8>,
    limit: BufferLimit,
    open: Vec<JsonEncodeFrame>,
    /// Number of objects that are being written but are not in `open`.
    recursion: usize,
    max_depth: usize,
    sparse_convert: bool,
    sparse_ratio: i32,
    sparse_safe: i32,
    invalid: i32,
    precision: usize,
    pace: StepCounter<'a>,
}

impl JsonEncoder<'_> {
    /// Writes `value` with all that it contains.
    fn document(&mut self, value: &Value) -> Result<()> {
        let outer = self.open.len();
        self.value(value)?;
        while let Some(innermost) = self.open[outer..].last_mut() {
            match &mut innermost.place {
                JsonTableCursor::Index(next, last) if *next > *last => {
                    self.out.push(b']');
                    self.open.pop();
                }
                JsonTableCursor::Index(next, _) => {
                    if *next > 1 {
                        self.out.push(b',');
                    }
                    let value: Value = innermost.table.raw_get(*next)?;
                    *next += 1;
                    self.value(&value)?;
                }
                JsonTableCursor::Key(last) => {
                    let is_first = last.is_nil();
                    let (key, value): (Value, Value) = self.next.call((&innermost.table, &*last))?;
                    if key.is_nil() {
                        self.out.push(b'}');
                        self.open.pop();
                        continue;
                    }
                    if !is_first {
                        self.out.push(b',');
                    }
                    self.key(&key)?;
                    if let Some(innermost) = self.open.last_mut() {
                        innermost.place = JsonTableCursor::Key(key);
                    }
                    self.value(&value)?;
                }
            }
        }
        Ok(())
    }

    /// Writes `value` if it is a scalar. If it is a table, starts encoding the table.
    fn value(&mut self, value: &Value) -> Result<()> {
        if self.out.len() > MAX_OUTPUT_BYTES {
            return Err(too_long());
        }
        self.limit.check(self.out.len())?;
        self.pace.spend(STEPS_PER_VALUE)?;
        match value {
            Value::Table(table) => self.begin(table),
            value => self.scalar(value),
        }
    }

    fn scalar(&mut self, value: &Value) -> Result<()> {
        match value {
            Value::String(string) => write_string(&string.as_bytes(), &mut self.out),
            Value::Boolean(true) => self.out.extend_from_slice(b"true"),
            Value::Boolean(false) => self.out.extend_from_slice(b"false"),
            Value::Nil => self.out.extend_from_slice(b"null"),
            value if value.is_null() => self.out.extend_from_slice(b"null"),
            value => match as_double(value) {
                Some(number) => self.number(number)?,
                None => return Err(cannot(value, "type not supported")),
            },
        }
        Ok(())
    }

    fn begin(&mut self, table: &Table) -> Result<()> {
        let depth = self.open.len() + self.recursion + 1;
        if depth > self.max_depth {
            return Err(Error::runtime(format!(
                "Cannot serialise, excessive nesting ({depth})"
            )));
        }
        let place = match self.shape(table)? {
            JsonShape::Array(length) => {
                self.out.push(b'[');
                JsonTableCursor::Index(1, i64::from(length))
            }
            JsonShape::Object if self.recursion < MAX_RECURSION => return self.whole_object(table),
            JsonShape::Object => {
                self.out.push(b'{');
                JsonTableCursor::Key(Value::Nil)
            }
        };
        let table = table.clone();
        self.open.push(JsonEncodeFrame { table, place });
        Ok(())
    }

    /// Writes an object in a single pass, which is several times faster than calling Lua's `next` for each key.
    fn whole_object(&mut self, table: &Table) -> Result<()> {
        self.recursion += 1;
        self.out.push(b'{');
        let mut is_first = true;
        table.for_each(|key: Value, value: Value| {
            if !is_first {
                self.out.push(b',');
            }
            is_first = false;
            self.key(&key)?;
            self.document(&value)
        })?;
        self.recursion -= 1;
        self.out.push(b'}');
        Ok(())
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        if let Value::String(string) = key {
            write_string(&string.as_bytes(), &mut self.out);
        } else if let Some(number) = as_double(key) {
            self.out.push(b'"');
            self.number(number)?;
            self.out.push(b'"');
        } else {
            return Err(cannot(key, "table key must be a number or string"));
        }
        self.out.push(b':');
        Ok(())
    }

    fn number(&mut self, number: f64) -> Result<()> {
        if !number.is_finite() {
            match self.invalid {
                0 => return Err(cannot(&Value::Number(number), "must not be NaN or Inf")),
                1 => {}
                _ => {
                    self.out.extend_from_slice(b"null");
                    return Ok(());
                }
            }
        }
        number::format(number, self.precision, &mut self.out);
        Ok(())
    }

    /// Decides whether to encode a table as an array or an object. The table becomes an array if all its keys are
    /// positive integers and the array would not be too sparse.
    ///
    /// This function reproduces an overflow in lua-cjson, which tracks the highest index in a C `int`. A huge index can
    /// make that value negative, until a later index overwrites it. If the final value is negative, the table becomes
    /// an object.
    fn shape(&mut self, table: &Table) -> Result<JsonShape> {
        if let Some(metatable) = table.metatable()
            && metatable.raw_get::<bool>(super::ARRAY_MARK)?
        {
            return Ok(JsonShape::Array(
                i32::try_from(table.raw_len()).unwrap_or(i32::MAX),
            ));
        }
        let (mut entries, mut last) = (0i32, 0i32);
        // Read the values as booleans, because that needs no references.
        for pair in table.pairs::<Value, bool>() {
            self.pace.spend(1)?;
            entries = entries.wrapping_add(1);
            match as_double(&pair?.0) {
                Some(index) if index >= 1.0 && index.floor() == index => {
                    if index > f64::from(i32::MAX) {
                        last = i32::MIN;
                    } else if index > f64::from(last) {
                        last = index as i32;
                    }
                }
                _ => return Ok(JsonShape::Object),
            }
        }
        if last <= 0 {
            return Ok(JsonShape::Object);
        }
        let is_sparse = self.sparse_ratio > 0
            && last > entries.wrapping_mul(self.sparse_ratio)
            && last > self.sparse_safe;
        match (is_sparse, self.sparse_convert) {
            (false, _) => Ok(JsonShape::Array(last)),
            (true, true) => Ok(JsonShape::Object),
            (true, false) => Err(cannot(&Value::Table(table.clone()), "excessively sparse array")),
        }
    }
}

fn cannot(value: &Value, reason: &str) -> Error {
    Error::runtime(format!("Cannot serialise {}: {reason}", type_name(value)))
}

fn too_long() -> Error {
    Error::runtime(format!("Cannot serialise, more than {MAX_OUTPUT_BYTES} bytes"))
}

/// Appends a quoted JSON string. Bytes above 127 are not escaped.
fn write_string(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    let mut rest = bytes;
    while let Some(plain) = rest.iter().position(|byte| must_escape(*byte)) {
        out.extend_from_slice(&rest[..plain]);
        match rest[plain] {
            byte @ (b'"' | b'\\' | b'/') => out.extend_from_slice(&[b'\\', byte]),
            8 => out.extend_from_slice(b"\\b"),
            b'\t' => out.extend_from_slice(b"\\t"),
            b'\n' => out.extend_from_slice(b"\\n"),
            12 => out.extend_from_slice(b"\\f"),
            b'\r' => out.extend_from_slice(b"\\r"),
            byte => {
                let mut escape = *b"\\u0000";
                hex::encode_to_slice([byte], &mut escape[4..]).expect("a byte has two hex digits");
                out.extend_from_slice(&escape);
            }
        }
        rest = &rest[plain + 1..];
    }
    out.extend_from_slice(rest);
    out.push(b'"');
}

fn must_escape(byte: u8) -> bool {
    matches!(byte, 0..=31 | b'"' | b'\\' | b'/' | 127)
}
