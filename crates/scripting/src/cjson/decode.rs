//! Decodes JSON into Lua values. Open arrays and objects are kept on an explicit stack, so malicious nesting cannot
//! overflow the native stack.

use std::sync::atomic::Ordering::Relaxed;

use mlua::{Error, LuaString, Result, Table, Value};

use super::settings::CjsonSettings;
use super::token::{JsonToken, Tokens};
use crate::args::LuaArgs;
use crate::step_counter::{STEPS_PER_VALUE, StepCounter};

/// Maximum nesting depth, regardless of the settings. Each level holds Lua references, and mlua supports only a limited
/// number of them.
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
    Decoder {
        args,
        tokens: Tokens::new(&text, settings.decode_invalid.load(Relaxed)),
        max_depth: max_depth.min(MAX_NESTING),
        open: Vec::new(),
        pace: StepCounter::new(args.lua()),
    }
    .document()
}

/// An array or object that is not closed yet.
struct JsonDecodeFrame {
    table: Table,
    place: JsonDestination,
}

/// The index or key under which the next decoded value is stored in its table.
enum JsonDestination {
    Index(usize),
    Key(Vec<u8>),
}

struct Decoder<'a> {
    args: &'a LuaArgs<'a>,
    tokens: Tokens<'a>,
    max_depth: usize,
    open: Vec<JsonDecodeFrame>,
    pace: StepCounter<'a>,
}

impl Decoder<'_> {
    fn document(&mut self) -> Result<Value> {
        let mut token = self.tokens.next();
        loop {
            self.pace.spend(STEPS_PER_VALUE)?;
            let mut done = self.begin(token)?;
            // Add each completed value to its parent, which may in turn complete the parent.
            while let Some(value) = done.take() {
                let Some(innermost) = self.open.last_mut() else {
                    return match self.tokens.next() {
                        JsonToken::End => Ok(value),
                        other => Err(self.unexpected("the end", other)),
                    };
                };
                innermost.put(value)?;
                done = self.after_value()?;
            }
            token = self.tokens.next();
        }
    }

    /// Starts reading a value at its first token. Scalars and empty tables are returned complete; other tables are left
    /// open.
    fn begin(&mut self, token: JsonToken) -> Result<Option<Value>> {
        let mut token = token;
        loop {
            match token {
                JsonToken::String => {
                    let string = self.args.lua().create_string(&self.tokens.string)?;
                    return Ok(Some(Value::String(string)));
                }
                JsonToken::Number(number) => return Ok(Some(Value::Number(number))),
                JsonToken::Boolean(boolean) => return Ok(Some(Value::Boolean(boolean))),
                JsonToken::Null => return Ok(Some(Value::NULL)),
                JsonToken::ObjectBegin => {
                    let table = self.descend()?;
                    match self.tokens.next() {
                        JsonToken::ObjectEnd => return Ok(Some(Value::Table(table))),
                        token => {
                            let place = JsonDestination::Key(self.key(token)?);
                            self.open.push(JsonDecodeFrame { table, place });
                            return Ok(None);
                        }
                    }
                }
                JsonToken::ArrayBegin => {
                    let table = self.descend()?;
                    token = self.tokens.next();
                    if let JsonToken::ArrayEnd = token {
                        return Ok(Some(Value::Table(table)));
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
    fn key(&mut self, token: JsonToken) -> Result<Vec<u8>> {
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

impl JsonDecodeFrame {
    fn put(&mut self, value: Value) -> Result<()> {
        match &self.place {
            JsonDestination::Index(index) => self.table.raw_set(*index, value),
            JsonDestination::Key(key) => self.table.raw_set(LuaString::wrap(key), value),
        }
    }
}
