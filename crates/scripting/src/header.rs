//! Parses the first line of a script (`#!lua flags=no-writes`) or library (`#!lua name=lib`).
//!
//! Source: the Redis pages "Eval scripts flags" and "Redis functions". Error messages match Redis 7.0.15.

use std::fmt;

/// The flags that a script or function declares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptFlags(u8);

impl ScriptFlags {
    /// The script does not write, so it may run where writes are not allowed.
    pub const NO_WRITES: Self = Self(1);
    /// The script may run when the server is out of memory.
    pub const ALLOW_OOM: Self = Self(2);
    /// The script may run on a replica with stale data.
    pub const ALLOW_STALE: Self = Self(4);
    /// The script may not run in cluster mode.
    pub const NO_CLUSTER: Self = Self(8);
    /// The script may use keys from several slots.
    pub const ALLOW_CROSS_SLOT_KEYS: Self = Self(16);
    /// The script has no `#!lua` header and therefore declares no flags. Instead, the server checks each command when
    /// the script calls it.
    pub const COMPAT: Self = Self(32);

    /// Flags and their names, in Redis's order.
    const NAMES: [(Self, &'static str); 5] = [
        (Self::NO_WRITES, "no-writes"),
        (Self::ALLOW_OOM, "allow-oom"),
        (Self::ALLOW_STALE, "allow-stale"),
        (Self::NO_CLUSTER, "no-cluster"),
        (Self::ALLOW_CROSS_SLOT_KEYS, "allow-cross-slot-keys"),
    ];

    /// Returns `true` if every flag in `other` is also set in `self`.
    pub fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        Self::NAMES
            .into_iter()
            .filter(move |(flag, _)| self.has(*flag))
            .map(|(_, name)| name)
    }

    /// Sets a flag by name. Returns `false` if the name is unknown.
    pub fn set(&mut self, name: &[u8]) -> bool {
        let known = Self::NAMES.iter().find(|(_, n)| n.as_bytes() == name);
        known.map(|(flag, _)| self.0 |= flag.0).is_some()
    }
}

/// A script with its header line stripped. The newline is kept to preserve line numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptHeader<'s> {
    /// The flags declared in the header.
    pub flags: ScriptFlags,
    /// Lua code.
    pub body: &'s [u8],
}

/// A library without its header line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LibraryHeader<'s> {
    /// Name of the library.
    pub name: &'s [u8],
    /// Lua code.
    pub body: &'s [u8],
}

/// An invalid header line. Holds Redis's error message, without the error code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeaderError(pub Vec<u8>);

impl fmt::Display for HeaderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}

fn error(text: &str, quoted: &[u8]) -> HeaderError {
    HeaderError([text.as_bytes(), quoted].concat())
}

/// Parses and strips the optional header line of an EVAL script.
///
/// # Errors
/// Returns an error if the header contains an unknown engine, option or flag.
pub fn script_header(source: &[u8]) -> Result<ScriptHeader<'_>, HeaderError> {
    if !source.starts_with(b"#!") {
        return Ok(ScriptHeader {
            flags: ScriptFlags::COMPAT,
            body: source,
        });
    }
    let (line, body) = split_line(source).ok_or_else(|| error("Invalid script shebang", b""))?;
    let mut words = words(line);
    let engine = words.next().unwrap_or_default();
    if engine != b"#!lua" {
        return Err(error("Unexpected engine in script shebang: ", engine));
    }
    let mut flags = ScriptFlags::default();
    for word in words {
        let list = word
            .strip_prefix(b"flags=")
            .ok_or_else(|| error("Unknown lua shebang option: ", word))?;
        for flag in list.split(|&b| b == b',').filter(|f| !f.is_empty()) {
            if !flags.set(flag) {
                return Err(error("Unexpected flag in script shebang: ", flag));
            }
        }
    }
    Ok(ScriptHeader { flags, body })
}

/// Parses and strips the header line of a library.
///
/// # Errors
/// Returns an error if the header is missing, lacks the library name, or contains an unknown engine or option.
pub fn library_header(source: &[u8]) -> Result<LibraryHeader<'_>, HeaderError> {
    if !source.starts_with(b"#!") {
        return Err(error("Missing library metadata", b""));
    }
    let (line, body) = split_line(source).ok_or_else(|| error("Invalid library metadata", b""))?;
    let mut words = words(line);
    let engine = &words.next().unwrap_or_default()[2..];
    let mut name = None;
    for word in words {
        let (key, value) = word.split_at(word.iter().position(|&b| b == b'=').map_or(0, |at| at + 1));
        if !key.eq_ignore_ascii_case(b"name=") {
            return Err(error("Invalid metadata value given: ", word));
        }
        if name.replace(value).is_some() {
            return Err(error(
                "Invalid metadata value, name argument was given multiple times",
                b"",
            ));
        }
    }
    let name = name.ok_or_else(|| error("Library name was not given", b""))?;
    let name = name
        .strip_prefix(b"\"")
        .and_then(|n| n.strip_suffix(b"\""))
        .unwrap_or(name);
    if !is_name(name) {
        return Err(error(BAD_NAME, b""));
    }
    if !engine.eq_ignore_ascii_case(b"lua") {
        let text = [b"Engine '", engine, b"' not found"].concat();
        return Err(HeaderError(text));
    }
    Ok(LibraryHeader { name, body })
}

/// Redis's error message for an invalid name.
pub(crate) const BAD_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// Returns `true` if `name` is a valid library or function name.
pub(crate) fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|&b| b.is_ascii_alphanumeric() || b == b'_')
}

/// Splits `source` into the first line and the rest. The newline is included in the rest.
fn split_line(source: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = source.iter().position(|&b| b == b'\n')?;
    Some(source.split_at(end))
}

fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(u8::is_ascii_whitespace).filter(|w| !w.is_empty())
}
