//! A static analysis that checks whether a script uses only its declared keys.
//!
//! The analysis works on the script's tokens. A script passes if it meets these conditions:
//! - In every command call, the command name is a string literal.
//! - Every key argument is `KEYS[...]`, a local variable that holds such a key, or `unpack(KEYS)`.
//! - Nothing in the script could call a command indirectly or modify `KEYS`.
//!
//! When in doubt, the check fails. A safe script that fails the check only runs more slowly. An unsafe script that
//! passed could be aborted partway through.
//!
//! Must not know: which commands exist.

use std::collections::HashSet;

/// Maximum length of a script that is analyzed, in bytes. A longer script is never proven to use only its declared
/// keys.
const MAX_SOURCE_BYTES: usize = 64 << 10;

/// Positions of a command's key arguments. The command name is argument 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyArgs {
    /// Index of the first key.
    pub first: usize,
    /// Argument index of the last key, or `None` if the keys continue to the end of the command.
    pub last: Option<usize>,
    /// Distance between consecutive keys.
    pub step: usize,
}

/// A function that maps a command name to the positions of the command's keys. It returns `None` if the name is not
/// enough to determine the positions.
pub type KeysOf<'a> = &'a dyn Fn(&[u8]) -> Option<Vec<KeyArgs>>;

/// Returns `true` if the script is guaranteed to use only its declared keys.
pub fn uses_only_declared_keys(source: &[u8], keys_of: KeysOf<'_>) -> bool {
    if source.len() > MAX_SOURCE_BYTES {
        return false;
    }
    let Some(tokens) = tokens(source) else {
        return false;
    };
    let mut script = AnalyzedScript {
        tokens: &tokens,
        keys: HashSet::new(),
        others: HashSet::new(),
    };
    script.read_names().is_some() && script.read_uses(keys_of).is_some()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LuaToken<'s> {
    /// A name or keyword.
    Name(&'s [u8]),
    /// A quoted string without escapes.
    Text(&'s [u8]),
    /// A symbol, a number, a long string, or a quoted string with escapes.
    Other(&'s [u8]),
}

use LuaToken::{Name, Other, Text};

/// Splits the source into tokens. Returns `None` if this tokenizer cannot handle it.
fn tokens(source: &[u8]) -> Option<Vec<LuaToken<'_>>> {
    let mut tokens = Vec::new();
    let mut rest = source;
    while let Some(&first) = rest.first() {
        let (token, len) = match first {
            b' ' | 9..=13 => (None, 1),
            b'-' if rest.starts_with(b"--") => {
                let end = memchr::memchr2(b'\n', b'\r', rest).unwrap_or(rest.len());
                (None, long_string_len(&rest[2..]).map_or(end, |len| len + 2))
            }
            b'[' if long_string_len(rest).is_some() => {
                let len = long_string_len(rest)?;
                (Some(Other(&rest[..len])), len)
            }
            b'"' | b'\'' => quoted(rest)?,
            b'0'..=b'9' => {
                let is_sign = |i: usize| matches!((rest[i - 1], rest[i]), (b'e' | b'E', b'+' | b'-'));
                let len = (1..rest.len())
                    .find(|i| !(rest[*i].is_ascii_alphanumeric() || rest[*i] == b'.' || is_sign(*i)))
                    .unwrap_or(rest.len());
                (Some(Other(&rest[..len])), len)
            }
            b'a'..=b'z' | b'A'..=b'Z' | b'_' => {
                let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
                let len = rest.iter().take_while(|byte| is_part(byte)).count();
                (Some(Name(&rest[..len])), len)
            }
            b'!'..=b'~' => {
                const SYMBOLS: [&[u8]; 6] = [b"...", b"..", b"==", b"~=", b"<=", b">="];
                let found = SYMBOLS.iter().find(|symbol| rest.starts_with(symbol));
                let len = found.map_or(1, |symbol| symbol.len());
                (Some(Other(&rest[..len])), len)
            }
            _ => return None,
        };
        tokens.extend(token);
        rest = &rest[len..];
    }
    Some(tokens)
}

/// Returns the length of the long string (`[[...]]`, `[=[...]=]` and so on) at the start of `rest`, if any.
fn long_string_len(rest: &[u8]) -> Option<usize> {
    let level = rest.get(1..)?.iter().take_while(|byte| **byte == b'=').count();
    if rest[0] != b'[' || rest.get(level + 1) != Some(&b'[') {
        return None;
    }
    let end = [b"]".as_slice(), &vec![b'='; level], b"]"].concat();
    let len = memchr::memmem::find(rest, &end).map_or(rest.len(), |at| at + end.len());
    Some(len)
}

fn quoted(rest: &[u8]) -> Option<(Option<LuaToken<'_>>, usize)> {
    let mut at = 1;
    while *rest.get(at)? != rest[0] {
        at += if rest[at] == b'\\' { 2 } else { 1 };
    }
    let text = &rest[1..at];
    let token = if text.contains(&b'\\') {
        Other(text)
    } else {
        Text(text)
    };
    Some((Some(token), at + 1))
}

/// A tokenized script, and information about which of its local variables hold keys. The checking methods return `None`
/// if the script fails the check.
struct AnalyzedScript<'s> {
    tokens: &'s [LuaToken<'s>],
    /// Lua variables that are assigned an element of `KEYS` at least once.
    keys: HashSet<&'s [u8]>,
    /// Lua variables that are assigned a value from outside `KEYS` at least once.
    others: HashSet<&'s [u8]>,
}

/// Lua globals that let a script run code or access variables indirectly, which would bypass this analysis.
const INDIRECT_ACCESS_NAMES: [&[u8]; 5] = [b"_G", b"load", b"loadstring", b"getfenv", b"setfenv"];
/// Identifiers that a script must not redefine, because the checks rely on their standard meaning.
const RESERVED_NAMES: [&[u8]; 5] = [b"KEYS", b"redis", b"server", b"unpack", b"ipairs"];

impl<'s> AnalyzedScript<'s> {
    fn is(&self, at: usize, symbol: &str) -> bool {
        matches!(self.tokens.get(at), Some(Name(text) | Other(text)) if *text == symbol.as_bytes())
    }

    /// Returns the identifier at token index `at`. Returns `None` for other tokens, and for field names after `.` or
    /// `:`.
    fn name(&self, at: usize) -> Option<&'s [u8]> {
        let is_field = at > 0 && (self.is(at - 1, ".") || self.is(at - 1, ":"));
        match self.tokens.get(at) {
            Some(Name(name)) if !is_field => Some(name),
            _ => None,
        }
    }

    /// Finds the closing bracket for the opening bracket at token index `at`, and returns its index.
    fn closing(&self, at: usize) -> Option<usize> {
        let mut depth = 0usize;
        for i in at..self.tokens.len() {
            if ["(", "[", "{"].iter().any(|open| self.is(i, open)) {
                depth += 1;
            } else if [")", "]", "}"].iter().any(|close| self.is(i, close)) {
                depth = depth.checked_sub(1)?;
                if depth == 0 {
                    return Some(i);
                }
            }
        }
        None
    }

    /// Finds the opening bracket for the closing bracket at token index `at`, and returns its index.
    fn opening(&self, at: usize) -> Option<usize> {
        let mut depth = 0usize;
        for i in (0..=at).rev() {
            if [")", "]", "}"].iter().any(|close| self.is(i, close)) {
                depth += 1;
            } else if ["(", "[", "{"].iter().any(|open| self.is(i, open)) {
                depth = depth.checked_sub(1)?;
                if depth == 0 {
                    return Some(i);
                }
            }
        }
        None
    }

    /// Skips over the `KEYS[...]` expression at token index `at`, and returns the index of the next token. Returns
    /// `None` if no such expression starts there.
    fn index_after_key(&self, at: usize) -> Option<usize> {
        let is_key = self.name(at) == Some(b"KEYS") && self.is(at + 1, "[");
        is_key.then(|| self.closing(at + 1)).flatten().map(|end| end + 1)
    }

    /// Returns `true` if the expression before token `at` is complete. Returns `false` if that token continues the
    /// expression, as `..` or `(` does.
    fn ends_value(&self, at: usize) -> bool {
        match self.tokens.get(at) {
            None => true,
            Some(Name(word)) => !matches!(*word, b"and" | b"or"),
            Some(Other(symbol)) => matches!(*symbol, b"," | b";" | b")" | b"}"),
            Some(Text(_)) => false,
        }
    }

    /// Finds every variable that the script declares or assigns, and records whether the assigned value is a key.
    fn read_names(&mut self) -> Option<()> {
        let mut declared = HashSet::new();
        for at in 0..self.tokens.len() {
            match self.name(at) {
                Some(b"local") => declared.extend(self.read_local(at + 1)),
                Some(b"for") => self.read_for(at + 1),
                Some(b"function") => {
                    let open = (at..self.tokens.len()).find(|i| self.is(*i, "("))?;
                    let end = self.closing(open)?;
                    let names: Vec<_> = (at + 1..end).filter_map(|i| self.name(i)).collect();
                    self.others.extend(names);
                }
                _ if self.is(at, "=") && !declared.contains(&at) => self.read_assignment(at)?,
                _ => {}
            }
        }
        let is_changed = |name: &&[u8]| self.keys.contains(name) || self.others.contains(name);
        (!RESERVED_NAMES.iter().any(is_changed)).then_some(())
    }

    /// Reads a declaration like `local a, b = KEYS[1], x`, starting at the first name. Returns the index of the `=`.
    fn read_local(&mut self, mut at: usize) -> Option<usize> {
        let mut names = Vec::new();
        while let Some(name) = self.name(at).filter(|name| *name != b"function") {
            names.push(name);
            at += 1;
            if !self.is(at, ",") {
                break;
            }
            at += 1;
        }
        let equals = self.is(at, "=").then_some(at);
        let mut value = equals.map(|at| at + 1);
        for name in names {
            let end = value
                .and_then(|at| self.index_after_key(at))
                .filter(|end| self.ends_value(*end));
            match end {
                Some(_) => self.keys.insert(name),
                None => self.others.insert(name),
            };
            value = end.filter(|end| self.is(*end, ",")).map(|end| end + 1);
        }
        equals
    }

    /// Records for each variable of a `for` loop whether it holds a declared key. Only one form is recognized: in
    /// `for i, k in ipairs(KEYS) do`, the variable `k` holds a declared key.
    fn read_for(&mut self, at: usize) {
        let words = ["in", "ipairs", "(", "KEYS", ")", "do"];
        let over_keys = self.is(at + 1, ",") && words.iter().zip(at + 3..).all(|(word, i)| self.is(i, word));
        if over_keys {
            self.others.extend(self.name(at));
            self.keys.extend(self.name(at + 2));
            return;
        }
        let mut at = at;
        while let Some(name) = self.name(at) {
            self.others.insert(name);
            if !self.is(at + 1, ",") {
                break;
            }
            at += 2;
        }
    }

    /// Reads the assignment targets before a `=`, from last to first.
    fn read_assignment(&mut self, equals: usize) -> Option<()> {
        let mut end = equals;
        loop {
            // Scan backward to the variable name. The target may have fields and indices after the name, as in
            // `a.b[1]`.
            let Some(mut at) = end.checked_sub(1) else {
                return Some(());
            };
            while self.is(at, "]") || self.is(at, ")") || self.name(at).is_none() {
                let is_field = at > 1 && matches!(self.tokens[at], Name(_));
                match is_field {
                    true => at -= 2,
                    false if self.is(at, "]") || self.is(at, ")") => at = self.opening(at)?.checked_sub(1)?,
                    // The `=` belongs to a table constructor, as in `{[1] = x}`, so no variable is assigned.
                    false => return Some(()),
                }
            }
            let name = self.name(at)?;
            if at + 1 == end {
                self.others.insert(name);
            } else if name == b"KEYS" {
                return None;
            }
            if at == 0 || !self.is(at - 1, ",") {
                return Some(());
            }
            end = at - 1;
        }
    }

    /// Checks every use of `KEYS` and every command call.
    fn read_uses(&self, keys_of: KeysOf<'_>) -> Option<()> {
        for at in 0..self.tokens.len() {
            match self.name(at) {
                Some(b"KEYS") => {
                    let is_length = at > 0 && self.is(at - 1, "#");
                    let is_read =
                        is_length || self.index_after_key(at).is_some() || self.is_list(at.checked_sub(2)?);
                    is_read.then_some(())?;
                }
                Some(b"redis" | b"server") => {
                    let Some(Name(field)) = self.tokens.get(at + 2).filter(|_| self.is(at + 1, ".")) else {
                        return None;
                    };
                    if matches!(*field, b"call" | b"pcall") {
                        self.read_call(at + 3, keys_of)?;
                    }
                }
                Some(name) if INDIRECT_ACCESS_NAMES.contains(&name) => return None,
                _ => {}
            }
        }
        Some(())
    }

    /// Returns `true` if `unpack(KEYS)` or `ipairs(KEYS)` starts at `at`.
    fn is_list(&self, at: usize) -> bool {
        matches!(self.name(at), Some(b"unpack" | b"ipairs"))
            && ["(", "KEYS", ")"]
                .iter()
                .zip(at + 1..)
                .all(|(word, i)| self.is(i, word))
    }

    /// Checks the arguments of a command call, starting at the opening parenthesis.
    fn read_call(&self, open: usize, keys_of: KeysOf<'_>) -> Option<()> {
        let end = self.is(open, "(").then(|| self.closing(open)).flatten()?;
        let mut args = Vec::new();
        let (mut begin, mut at) = (open + 1, open + 1);
        while at < end {
            if self.is(at, ",") {
                args.push(begin..at);
                begin = at + 1;
            }
            at = match ["(", "[", "{"].iter().any(|open| self.is(at, open)) {
                true => self.closing(at)? + 1,
                false => at + 1,
            };
        }
        args.push(begin..end);
        let name = match &self.tokens[args[0].clone()] {
            [Text(name)] => name,
            _ => return None,
        };
        let last = args.last()?.clone();
        let is_list = last.len() == 4 && self.name(last.start) == Some(b"unpack") && self.is_list(last.start);
        // If the last argument is `...` or a function call, Lua may expand it to several arguments.
        let is_open = !(last.len() == 1 && !self.is(last.start, "...") || self.is(last.end - 1, "]"));
        for KeyArgs { first, last, step } in keys_of(name)? {
            let mut at = first;
            while at < args.len() && last.is_none_or(|last| at <= last) {
                let is_rest = is_list && at + 1 == args.len() && last.is_none() && step == 1;
                (is_rest || self.is_key(args[at].clone())).then_some(())?;
                at += step.max(1);
            }
            let has_more = last.is_none_or(|last| at <= last);
            if has_more && is_open && !(is_list && last.is_none() && step == 1) {
                return None;
            }
        }
        Some(())
    }

    fn is_key(&self, arg: std::ops::Range<usize>) -> bool {
        let is_name = || {
            let name = self.name(arg.start).filter(|_| arg.len() == 1);
            name.is_some_and(|name| self.keys.contains(name) && !self.others.contains(name))
        };
        self.index_after_key(arg.start) == Some(arg.end) || is_name()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys_of(name: &[u8]) -> Option<Vec<KeyArgs>> {
        let (first, last, step) = match name {
            b"get" | b"set" => (1, Some(1), 1),
            b"rename" => (1, Some(2), 1),
            b"del" => (1, None, 1),
            b"mset" => (1, None, 2),
            b"ping" => return Some(Vec::new()),
            _ => return None,
        };
        Some(vec![KeyArgs { first, last, step }])
    }

    #[test]
    fn scripts_that_use_their_keys() {
        for source in [
            "return 1",
            "return redis.call('get', KEYS[1])",
            "if redis.call(\"get\",KEYS[1]) == ARGV[1] then return redis.call(\"del\",KEYS[1]) else return 0 end",
            "local key = KEYS[1] -- redis.call('get', x)\nredis.call('set', key, ARGV[1] .. 'x')",
            "local a, b = KEYS[1], KEYS[2] redis.call('rename', a, b)",
            "for i, k in ipairs(KEYS) do redis.call('del', k) end",
            "for i = 1, #KEYS do redis.call('set', KEYS[i], i) end",
            "return redis.call('del', unpack(KEYS))",
            "redis.call('mset', KEYS[1], ARGV[1], KEYS[2], ARGV[2])",
            "local t = {} t.x = 1 t[#t + 1] = redis.call('get', KEYS[#t + 1]) return redis.status_reply('OK')",
            "local function f(x) return x + 1 end return redis.call('set', KEYS[1], f(redis.call('get', KEYS[2])))",
            "redis.call('ping') return {KEYS[1], [[redis.call('get', 'x')]]}",
        ] {
            assert!(uses_only_declared_keys(source.as_bytes(), &keys_of), "{source}");
        }
    }

    #[test]
    fn scripts_that_may_use_others() {
        for source in [
            "return redis.call('get', 'x')",
            "return redis.call('get', ARGV[1])",
            "return redis.call('get', KEYS[1] .. 'x')",
            "return redis.call(ARGV[1], KEYS[1])",
            "return redis.call('keys', '*')",
            "-- comment\rreturn redis.call('get', 'x')",
            "return redis['call']('get', 'x')",
            "local r = redis return r.call('get', 'x')",
            "local call = redis.call return call('get', 'x')",
            "return pcall(redis.call, 'get', 'x')",
            "return _G['redis'].call('get', 'x')",
            "return loadstring(ARGV[1])()",
            "KEYS[1] = 'x' redis.call('get', KEYS[1])",
            "local a a, KEYS[1] = 1, 'x' redis.call('get', KEYS[1])",
            "local a KEYS[1], a = 'x', 1 redis.call('get', KEYS[1])",
            "table.insert(KEYS, 'x') redis.call('get', KEYS[1])",
            "local keys = KEYS keys[1] = 'x' redis.call('get', KEYS[1])",
            "local KEYS = {'x'} redis.call('get', KEYS[1])",
            "local k = KEYS[1] k = 'x' redis.call('get', k)",
            "local k = KEYS[1] .. 'x' redis.call('get', k)",
            "local k = KEYS[1] or 'x' redis.call('get', k)",
            "local k = KEYS[1]\n('x'):rep(2) redis.call('get', k)",
            "local k = KEYS[1] local function f(k) redis.call('get', k) end f('x')",
            "local k = KEYS[1] for k in pairs({x = 1}) do redis.call('get', k) end",
            "local k = KEYS[1] do local k redis.call('get', k) end",
            "local k = KEYS[1] local a, k = KEYS[1] redis.call('get', k)",
            "redis.call('del', KEYS[1], unpack(ARGV))",
            "redis.call('mset', KEYS[1], unpack(ARGV))",
            "redis.call('rename', KEYS[1], unpack(KEYS, 2))",
            "redis.call('del', KEYS[1], ...)",
            "local unpack = function() return 'x' end redis.call('del', unpack(KEYS))",
            "local function redis() end",
            "redis.call'get'",
            "return redis.call('g\\101t', 'x')",
            "return redis.call('get', KEYS[1",
        ] {
            assert!(!uses_only_declared_keys(source.as_bytes(), &keys_of), "{source}");
        }
    }
}
