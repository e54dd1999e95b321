//! Decodes JSON into Lua values. The decoder tracks unfinished arrays and objects on its own stack instead of
//! recursing. Maliciously deep nesting therefore cannot overflow the native stack.

use std::borrow::Cow;
use std::sync::atomic::Ordering::Relaxed;

use mlua::{Either, Error, IntoLua, Lua, Result, Table, Value};

use super::settings::CjsonSettings;
use super::token::{JsonToken, Tokens};
use crate::args::LuaArgs;
use crate::step_counter::{STEPS_PER_VALUE, StepCounter};
use crate::values::{self, NewValue};

/// Hard limit on the nesting depth, regardless of the `cjson` settings. Each nesting level needs references to Lua
/// values, and mlua limits the total number of references.
const MAX_NESTING: usize = 6000;

/// Implements `cjson.decode`.
pub(super) fn decode(args: &LuaArgs<'_>, settings: &CjsonSettings) -> Result<Value> {
    if args.len() != 1 {
        return Err(args.error(1, "expected 1 argument"));
    }
    let text = args.string(1)?;
    let text = text.as_bytes();
    if let [first, second, ..] = *text
        && (first == 0 || second == 0)
    {
        return Err(args.raise("JSON parser does not support UTF-16 or UTF-32"));
    }
    let max_depth = usize::try_from(settings.decode_max_depth.load(Relaxed)).unwrap_or(0);
    let array_metatable = match settings.marks_arrays.load(Relaxed) {
        true => Some(args.lua().create_table_from([(super::ARRAY_MARK, true)])?),
        false => None,
    };
    let mut decoder = Decoder {
        args,
        array_metatable,
        tokens: Tokens::new(&text, settings.decode_invalid.load(Relaxed)),
        max_depth: max_depth.min(MAX_NESTING),
        open: Vec::new(),
        pace: StepCounter::new(args.lua()),
    };
    values::decoding(args.lua(), text.len(), || decoder.document())
}

/// An array or object that is not closed yet.
struct JsonDecodeFrame<'a> {
    table: Table,
    place: JsonDestination<'a>,
}

/// The array index or object key that will receive the next decoded value.
enum JsonDestination<'a> {
    Index(usize),
    Key(Cow<'a, [u8]>),
}

struct Decoder<'a> {
    args: &'a LuaArgs<'a>,
    array_metatable: Option<Table>,
    tokens: Tokens<'a>,
    max_depth: usize,
    open: Vec<JsonDecodeFrame<'a>>,
    pace: StepCounter<'a>,
}

impl<'a> Decoder<'a> {
    fn document(&mut self) -> Result<Value> {
        let mut token = self.tokens.next();
        loop {
            self.pace.spend(STEPS_PER_VALUE)?;
            let mut done = self.begin(token)?;
            // Add the completed value to its parent table. If the parent is now complete too, repeat one level up.
            while let Some(value) = done.take() {
                let Some(innermost) = self.open.last_mut() else {
                    return match self.tokens.next() {
                        JsonToken::End => value.into_lua(self.args.lua()),
                        other => Err(self.unexpected("the end", other)),
                    };
                };
                innermost.put(self.args.lua(), value)?;
                done = self.after_value()?.map(Either::Right);
            }
            token = self.tokens.next();
        }
    }

    /// Starts decoding the value that begins with `token`. A scalar or an empty table is returned immediately. A
    /// non-empty table is pushed onto the `open` stack, to be filled with the values that follow.
    fn begin(&mut self, token: JsonToken) -> Result<Option<NewValue<'a>>> {
        let mut token = token;
        let complete = |value| Ok(Some(Either::Right(value)));
        loop {
            match token {
                JsonToken::String => {
                    let lua = self.args.lua();
                    return match &self.tokens.string {
                        Cow::Borrowed(bytes) => values::new_string(lua, bytes).map(Some),
                        Cow::Owned(bytes) => complete(Value::String(lua.create_string(bytes)?)),
                    };
                }
                JsonToken::Number(number) => return complete(Value::Number(number)),
                JsonToken::Boolean(boolean) => return complete(Value::Boolean(boolean)),
                JsonToken::Null => return complete(Value::NULL),
                JsonToken::ObjectBegin => {
                    let table = self.descend()?;
                    match self.tokens.next() {
                        JsonToken::ObjectEnd => return complete(Value::Table(table)),
                        token => {
                            let place = JsonDestination::Key(self.key(token)?);
                            self.open.push(JsonDecodeFrame { table, place });
                            return Ok(None);
                        }
                    }
                }
                JsonToken::ArrayBegin => {
                    let table = self.descend()?;
                    if self.array_metatable.is_some() {
                        table.set_metatable(self.array_metatable.clone())?;
                    }
                    token = self.tokens.next();
                    if let JsonToken::ArrayEnd = token {
                        return complete(Value::Table(table));
                    }
                    let place = JsonDestination::Index(1);
                    self.open.push(JsonDecodeFrame { table, place });
                }
                other @ (JsonToken::ObjectEnd
                | JsonToken::ArrayEnd
                | JsonToken::Colon
                | JsonToken::Comma
                | JsonToken::End
                | JsonToken::Error(_)) => return Err(self.unexpected("value", other)),
            }
        }
    }

    /// Reads the token after a value. If the token closes the innermost table, returns that table. Returns `None` if
    /// another value follows.
    fn after_value(&mut self) -> Result<Option<Value>> {
        let token = self.tokens.next();
        let Some(innermost) = self.open.last_mut() else {
            return Ok(None);
        };
        match (&mut innermost.place, token) {
            (JsonDestination::Index(_), JsonToken::ArrayEnd)
            | (JsonDestination::Key(_), JsonToken::ObjectEnd) => {
                Ok(self.open.pop().map(|closed| Value::Table(closed.table)))
            }
            (JsonDestination::Index(index), JsonToken::Comma) => {
                *index += 1;
                Ok(None)
            }
            (JsonDestination::Key(_), JsonToken::Comma) => {
                let token = self.tokens.next();
                let key = self.key(token)?;
                if let Some(innermost) = self.open.last_mut() {
                    innermost.place = JsonDestination::Key(key);
                }
                Ok(None)
            }
            (JsonDestination::Index(_), other) => Err(self.unexpected("comma or array end", other)),
            (JsonDestination::Key(_), other) => Err(self.unexpected("comma or object end", other)),
        }
    }

    /// Reads a key and the colon after it.
    fn key(&mut self, token: JsonToken) -> Result<Cow<'a, [u8]>> {
        let JsonToken::String = token else {
            return Err(self.unexpected("object key string", token));
        };
        let key = std::mem::take(&mut self.tokens.string);
        match self.tokens.next() {
            JsonToken::Colon => Ok(key),
            other => Err(self.unexpected("colon", other)),
        }
    }

    fn descend(&mut self) -> Result<Table> {
        let depth = self.open.len() + 1;
        if depth > self.max_depth {
            let position = self.tokens.position;
            let message = format!("Found too many nested data structures ({depth}) at character {position}");
            return Err(self.args.raise(&message));
        }
        self.args.lua().create_table()
    }

    fn unexpected(&self, expected: &str, found: JsonToken) -> Error {
        let (found, character) = (found.name(), self.tokens.start + 1);
        self.args.raise(&format!(
            "Expected {expected} but found {found} at character {character}"
        ))
    }
}

impl JsonDecodeFrame<'_> {
    fn put(&mut self, lua: &Lua, value: NewValue<'_>) -> Result<()> {
        match &self.place {
            JsonDestination::Index(index) => self.table.raw_seti(*index, value),
            JsonDestination::Key(key) => self.table.raw_set(values::new_string(lua, key)?, value),
        }
    }
}
