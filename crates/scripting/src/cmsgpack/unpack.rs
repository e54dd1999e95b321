//! Decodes MessagePack into Lua values. The decoder uses its own stack instead of recursing, so maliciously deep
//! nesting cannot overflow the native stack. The lengths in headers are not trusted, so tables grow only as their
//! elements are decoded.

use mlua::{Either, IntoLua, Lua, MultiValue, Result, Table, Value};

use crate::args::{LuaArgs, MAX_RESULTS};
use crate::step_counter::{STEPS_PER_VALUE, StepCounter};
use crate::values::{self, NewValue};

/// Maximum nesting depth. Each nesting level needs references to Lua values, and mlua limits the total number of
/// references.
const MAX_NESTING: usize = 3000;

/// Unpacks all values in the input.
pub(super) fn unpack(args: &LuaArgs<'_>) -> Result<MultiValue> {
    unpack_some(args, 0, 0)
}

/// Unpacks one value at an offset. Returns the next offset, followed by the value.
pub(super) fn unpack_one(args: &LuaArgs<'_>) -> Result<MultiValue> {
    let offset = args.integer_or(2, 0)?;
    unpack_some(args, 1, offset)
}

/// Implements `cmsgpack.unpack_limit`. The second argument is the maximum number of values to unpack. Returns the next
/// offset, followed by the values.
pub(super) fn unpack_limit(args: &LuaArgs<'_>) -> Result<MultiValue> {
    let limit = args.integer(2)?;
    let offset = args.integer_or(3, 0)?;
    unpack_some(args, limit, offset)
}

/// Unpacks up to `limit` values starting at `offset`. Returns the next offset, followed by the values. If `limit` and
/// `offset` are both 0, returns all values without an offset.
fn unpack_some(args: &LuaArgs<'_>, limit: i64, offset: i64) -> Result<MultiValue> {
    let input = args.string(1)?;
    let input = input.as_bytes();
    values::decoding(args.lua(), input.len(), || {
        unpack_from(args, &input, limit, offset)
    })
}

fn unpack_from(args: &LuaArgs<'_>, input: &[u8], limit: i64, offset: i64) -> Result<MultiValue> {
    // As in Redis, numbers shown in error messages are truncated to 32 bits.
    let length = input.len() as i32;
    let (Ok(wanted), Ok(start)) = (usize::try_from(limit), usize::try_from(offset)) else {
        let shown = offset as i32;
        let message = format!("Invalid request to unpack with offset of {shown} and limit of {length}.");
        return Err(args.raise(&message));
    };
    if start > input.len() {
        let shown = offset as i32;
        return Err(args.raise(&format!(
            "Start offset {shown} greater than input length {length}."
        )));
    }
    let everything = wanted == 0 && start == 0;
    let mut reader = MsgpackReader {
        lua: args.lua(),
        rest: &input[start..],
        pace: StepCounter::new(args.lua()),
    };
    let mut results = Vec::new();
    while !reader.rest.is_empty() && (everything || results.len() < wanted) {
        if results.len() >= MAX_RESULTS {
            return Err(args.raise(MalformedMsgpack::TooManyResults.text()));
        }
        match reader.value() {
            Ok(value) => results.push(value),
            Err(UnpackError::Malformed(reason @ MalformedMsgpack::BadKey(_))) => {
                // Leave the script's name and line out of this error. Lua also omits them when a table key is invalid.
                return Err(mlua::Error::RuntimeError(reason.text().to_owned()));
            }
            Err(UnpackError::Malformed(reason)) => return Err(args.raise(reason.text())),
            // The result has too many tables or strings. Each needs an mlua reference, and mlua has run out of
            // references.
            Err(UnpackError::Lua(mlua::Error::StackError)) => {
                return Err(args.raise(MalformedMsgpack::TooManyResults.text()));
            }
            Err(UnpackError::Lua(error)) => return Err(error),
        }
    }
    if !everything {
        let rest = reader.rest.len();
        let next = if rest == 0 {
            -1.0
        } else {
            (input.len() - rest) as f64
        };
        results.insert(0, Value::Number(next));
    }
    Ok(results.into())
}

/// Why a value could not be read.
enum UnpackError {
    Malformed(MalformedMsgpack),
    Lua(mlua::Error),
}

enum MalformedMsgpack {
    Truncated,
    BadFormat,
    TooDeep,
    TooManyResults,
    /// A value that is not a valid Lua table key.
    BadKey(&'static str),
}

impl MalformedMsgpack {
    fn text(&self) -> &'static str {
        match self {
            Self::Truncated => "Missing bytes in input.",
            Self::BadFormat => "Bad data format in input.",
            Self::TooDeep => "stack overflow (in function mp_decode_to_lua_array)",
            Self::TooManyResults => {
                "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)"
            }
            Self::BadKey(text) => text,
        }
    }
}

impl From<MalformedMsgpack> for UnpackError {
    fn from(reason: MalformedMsgpack) -> Self {
        Self::Malformed(reason)
    }
}

impl From<mlua::Error> for UnpackError {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

/// A table that is being filled.
struct UnpackFrame<'a> {
    table: Table,
    kind: MsgpackContainer<'a>,
}

enum MsgpackContainer<'a> {
    Array { filled: u32, length: u32 },
    Map { left: u32, key: Option<NewValue<'a>> },
}

/// The item at the reader's position.
enum MsgpackItem<'a> {
    Value(NewValue<'a>),
    Open(MsgpackContainer<'a>),
}

struct MsgpackReader<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
    pace: StepCounter<'a>,
}

impl<'a> MsgpackReader<'a> {
    /// Reads one value, including all nested values.
    fn value(&mut self) -> std::result::Result<Value, UnpackError> {
        let mut open: Vec<UnpackFrame<'a>> = Vec::new();
        loop {
            self.pace.spend(STEPS_PER_VALUE)?;
            let mut done = match self.item()? {
                MsgpackItem::Value(value) => Some(value),
                MsgpackItem::Open(_) if open.len() >= MAX_NESTING => {
                    return Err(MalformedMsgpack::TooDeep.into());
                }
                MsgpackItem::Open(kind) => {
                    let table = self.lua.create_table()?;
                    open.push(UnpackFrame { table, kind });
                    None
                }
            };
            // Add the completed value to its parent table. If the parent is now complete too, repeat one level up.
            loop {
                let Some(innermost) = open.last_mut() else {
                    let value = done.expect("nothing is open, so a value was complete");
                    return Ok(value.into_lua(self.lua)?);
                };
                if let Some(value) = done.take() {
                    innermost.put(value)?;
                }
                if !innermost.is_full() {
                    break;
                }
                done = open.pop().map(|full| Either::Right(Value::Table(full.table)));
            }
        }
    }

    fn item(&mut self) -> std::result::Result<MsgpackItem<'a>, UnpackError> {
        let [tag] = self.take()?;
        let value = match tag {
            0x00..=0x7f => Value::Number(f64::from(tag)),
            0x80..=0x8f => return Ok(MsgpackItem::Open(map(u32::from(tag & 15)))),
            0x90..=0x9f => return Ok(MsgpackItem::Open(array(u32::from(tag & 15)))),
            0xa0..=0xbf => return self.string(u32::from(tag & 31)),
            0xc0 => Value::Nil,
            0xc2 => Value::Boolean(false),
            0xc3 => Value::Boolean(true),
            0xca => Value::Number(f64::from(f32::from_be_bytes(self.take()?))),
            0xcb => Value::Number(f64::from_be_bytes(self.take()?)),
            0xcc => Value::Number(f64::from(u8::from_be_bytes(self.take()?))),
            0xcd => Value::Number(f64::from(u16::from_be_bytes(self.take()?))),
            0xce => Value::Number(f64::from(u32::from_be_bytes(self.take()?))),
            // Unsigned integers above 2^63 become negative, as in Redis.
            0xcf | 0xd3 => Value::Number(i64::from_be_bytes(self.take()?) as f64),
            0xd0 => Value::Number(f64::from(i8::from_be_bytes(self.take()?))),
            0xd1 => Value::Number(f64::from(i16::from_be_bytes(self.take()?))),
            0xd2 => Value::Number(f64::from(i32::from_be_bytes(self.take()?))),
            0xd9 => {
                let length = u8::from_be_bytes(self.take()?);
                return self.string(u32::from(length));
            }
            0xda => {
                let length = u16::from_be_bytes(self.take()?);
                return self.string(u32::from(length));
            }
            0xdb => {
                let length = u32::from_be_bytes(self.take()?);
                return self.string(length);
            }
            0xdc => {
                return Ok(MsgpackItem::Open(array(u32::from(u16::from_be_bytes(
                    self.take()?,
                )))));
            }
            0xdd => return Ok(MsgpackItem::Open(array(u32::from_be_bytes(self.take()?)))),
            0xde => {
                return Ok(MsgpackItem::Open(map(u32::from(u16::from_be_bytes(
                    self.take()?,
                )))));
            }
            0xdf => return Ok(MsgpackItem::Open(map(u32::from_be_bytes(self.take()?)))),
            0xe0..=0xff => Value::Number(f64::from(tag as i8)),
            0xc1 | 0xc4..=0xc9 | 0xd4..=0xd8 => return Err(MalformedMsgpack::BadFormat.into()),
        };
        Ok(MsgpackItem::Value(Either::Right(value)))
    }

    fn string(&mut self, length: u32) -> std::result::Result<MsgpackItem<'a>, UnpackError> {
        let Some((bytes, rest)) = self.rest.split_at_checked(length as usize) else {
            return Err(MalformedMsgpack::Truncated.into());
        };
        self.rest = rest;
        Ok(MsgpackItem::Value(values::new_string(self.lua, bytes)?))
    }

    fn take<const N: usize>(&mut self) -> std::result::Result<[u8; N], UnpackError> {
        let Some((bytes, rest)) = self.rest.split_first_chunk() else {
            return Err(MalformedMsgpack::Truncated.into());
        };
        self.rest = rest;
        Ok(*bytes)
    }
}

fn array<'a>(length: u32) -> MsgpackContainer<'a> {
    MsgpackContainer::Array { filled: 0, length }
}

fn map<'a>(left: u32) -> MsgpackContainer<'a> {
    MsgpackContainer::Map { left, key: None }
}

impl<'a> UnpackFrame<'a> {
    fn is_full(&self) -> bool {
        match &self.kind {
            MsgpackContainer::Array { filled, length } => filled == length,
            MsgpackContainer::Map { left, key } => *left == 0 && key.is_none(),
        }
    }

    fn put(&mut self, value: NewValue<'a>) -> std::result::Result<(), UnpackError> {
        match &mut self.kind {
            MsgpackContainer::Array { filled, .. } => {
                *filled += 1;
                self.table.raw_seti(*filled as usize, value)?;
            }
            MsgpackContainer::Map { left, key: waiting } => match waiting.take() {
                None => {
                    *left -= 1;
                    *waiting = Some(value);
                }
                Some(Either::Right(Value::Nil)) => {
                    return Err(MalformedMsgpack::BadKey("table index is nil").into());
                }
                Some(Either::Right(Value::Number(n))) if n.is_nan() => {
                    return Err(MalformedMsgpack::BadKey("table index is NaN").into());
                }
                Some(key) => self.table.raw_set(key, value)?,
            },
        }
        Ok(())
    }
}
