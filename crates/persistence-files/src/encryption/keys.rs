//! The keys in an `encryption-key-file`. Each line holds an ID and 64 hex digits. The first key encrypts, and any key
//! can decrypt.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use rand::TryRng;
use rand::rngs::SysRng;
use zeroize::Zeroizing;

/// Maximum length of a key ID, in bytes.
const MAX_ID_BYTES: usize = 64;
const ID_RULE: &str = "an id has 1 to 64 letters, digits, dots, dashes or underscores";
/// Maximum size of a key file, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Master keys with their ids. Their memory is cleared when they are dropped.
#[derive(Clone)]
pub struct KeyRing {
    keys: Vec<(String, Zeroizing<[u8; 32]>)>,
}

/// A key file error. Messages never include key material.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file could not be read.
    #[error("can't read the encryption-key-file {path}: {error}")]
    Read {
        /// The file's path.
        path: String,
        /// The I/O error.
        error: std::io::Error,
    },
    /// A line is not a valid key.
    #[error("line {line} of the encryption-key-file: {what}")]
    Line {
        /// The line number, starting at 1.
        line: usize,
        /// Description of the expected format.
        what: &'static str,
    },
    /// The key file assigns a different key to an ID that is already in use.
    #[error(
        "the encryption-key-file gives the key \"{0}\" a different value: files encrypted with it would become unreadable; give the new key an id of its own"
    )]
    Changed(String),
    /// The file contains no keys.
    #[error(
        "the encryption-key-file has no key; a line is an id, a space and 64 hexadecimal digits (openssl rand -hex 32)"
    )]
    Empty,
}

impl KeyRing {
    /// Reads a key file.
    pub fn load(path: &Path) -> Result<Self, KeyFileError> {
        let text = read(path).map_err(|error| KeyFileError::Read {
            path: path.display().to_string(),
            error,
        })?;
        Self::parse(&text)
    }

    /// Reads the key file again and returns the new keys. Fails if an existing ID now refers to a different key.
    pub fn reload(&self, path: &Path) -> Result<Self, KeyFileError> {
        let new = Self::load(path)?;
        let changed = |(id, key): &&(String, Zeroizing<[u8; 32]>)| {
            self.find(id.as_bytes()).is_some_and(|(_, old)| *old != **key)
        };
        match new.keys.iter().find(changed) {
            Some((id, _)) => Err(KeyFileError::Changed(id.clone())),
            None => Ok(new),
        }
    }

    /// Generates a key file line with a new random key.
    ///
    /// # Errors
    /// Returns an error if the OS random number generator fails or the ID is invalid.
    pub fn new_line(id: &str) -> io::Result<Zeroizing<String>> {
        if !is_valid_id(id) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, ID_RULE));
        }
        let mut key = Zeroizing::new([0; 32]);
        SysRng.try_fill_bytes(&mut *key).map_err(io::Error::other)?;
        let mut digits = Zeroizing::new([0; 64]);
        hex::encode_to_slice(key.as_slice(), &mut *digits).map_err(io::Error::other)?;
        let mut line = Zeroizing::new(format!("{id} "));
        line.extend(digits.iter().copied().map(char::from));
        Ok(line)
    }

    /// Parses the text of a key file, skipping empty lines and lines that start with `#`.
    pub fn parse(text: &str) -> Result<Self, KeyFileError> {
        let mut keys: Vec<(String, Zeroizing<[u8; 32]>)> = Vec::new();
        for (i, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let wrong = |what| KeyFileError::Line { line: i + 1, what };
            let mut words = line.split_ascii_whitespace();
            let (Some(id), Some(digits), None) = (words.next(), words.next(), words.next()) else {
                return Err(wrong("expected an id, a space and 64 hexadecimal digits"));
            };
            if !is_valid_id(id) {
                return Err(wrong(ID_RULE));
            }
            if keys.iter().any(|(other, _)| other == id) {
                return Err(wrong("the id appears twice"));
            }
            let key = parse_hex(digits).ok_or_else(|| wrong("a key has 64 hexadecimal digits"))?;
            keys.push((id.to_owned(), key));
        }
        if keys.is_empty() {
            return Err(KeyFileError::Empty);
        }
        Ok(Self { keys })
    }

    /// Returns the first key and its ID. New data is encrypted with this key.
    pub(super) fn first(&self) -> (&str, &[u8; 32]) {
        let (id, key) = &self.keys[0];
        (id, key)
    }

    /// Returns the key with this ID.
    pub(super) fn find(&self, id: &[u8]) -> Option<(&str, &[u8; 32])> {
        let (id, key) = self.keys.iter().find(|(other, _)| other.as_bytes() == id)?;
        Some((id, key))
    }

    /// Returns a key ring with only the first key, which is the key used for encrypting.
    pub(super) fn only_first(&self) -> Self {
        Self {
            keys: vec![self.keys[0].clone()],
        }
    }

    /// Returns the union of this key ring and `others`. If an ID is in both, the key from this ring is used.
    pub(super) fn with(&self, others: Option<&Self>) -> Self {
        let mut all = self.clone();
        let others = others.into_iter().flat_map(|others| &others.keys);
        all.keys.extend(
            others
                .filter(|(id, _)| self.find(id.as_bytes()).is_none())
                .cloned(),
        );
        all
    }

    /// Returns the ID of the first key, which is used to encrypt new data.
    pub fn first_id(&self) -> &str {
        &self.keys[0].0
    }

    /// Returns all key IDs. The first ID belongs to the key used for encrypting.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        self.keys.iter().map(|(id, _)| &**id)
    }
}

fn read(path: &Path) -> io::Result<Zeroizing<String>> {
    // Allocate the full size up front, because reallocation would leave copies of the keys in memory.
    let mut text = Zeroizing::new(String::with_capacity(MAX_FILE_BYTES as usize + 1));
    let read = File::open(path)?
        .take(MAX_FILE_BYTES + 1)
        .read_to_string(&mut text)?;
    if read as u64 > MAX_FILE_BYTES {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the key file exceeds one megabyte",
        ));
    }
    Ok(text)
}

impl std::fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.ids()).finish()
    }
}

fn is_valid_id(id: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    (1..=MAX_ID_BYTES).contains(&id.len()) && id.bytes().all(is_allowed)
}

fn parse_hex(digits: &str) -> Option<Zeroizing<[u8; 32]>> {
    let mut key = Zeroizing::new([0; 32]);
    hex::decode_to_slice(digits, &mut *key).ok()?;
    Some(key)
}
