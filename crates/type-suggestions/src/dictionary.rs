//! A set of strings with scores and payloads, in the order of their folded forms.
//!
//! Must not know: commands, RDB, how matches are ranked.

use std::borrow::Cow;
use std::sync::Arc;

use holdfast_storage::data::ExtensionCollection;
use holdfast_storage::digest::ValueDigest;
use holdfast_storage::encoding::size_class::round_up;
use holdfast_storage::types::extension::{Extension, ExtensionValue};
use holdfast_storage::value::ExtensionKind;
use icu_casemap::CaseMapper;
use icu_normalizer::ComposingNormalizer;

/// Maximum length of a suggestion or a prefix, in bytes.
pub(crate) const MAX_TEXT_BYTES: usize = 4096;
/// A chunk is split when it has more suggestions than this.
const MAX_CHUNK_LEN: usize = if cfg!(test) { 4 } else { 128 };

/// A suggestion dictionary. A snapshot shares the chunks, so a later write copies only one of them.
///
/// ```text
/// chunks: [ apple, Apply | banana, band, bar | cat ]     no chunk is empty
/// ```
#[derive(Clone, Debug, Default)]
pub(crate) struct SuggestionDictionary {
    chunks: Vec<Arc<SuggestionChunk>>,
    len: usize,
    /// The sum of [`Suggestion::memory_usage`].
    bytes: usize,
}

/// Consecutive suggestions.
#[derive(Clone, Debug)]
pub(crate) struct SuggestionChunk {
    pub suggestions: Vec<Suggestion>,
    /// The highest score, with which a lookup can skip the chunk.
    pub max_score: f32,
}

/// One string of a dictionary.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Suggestion {
    /// The text, followed by its folded form if that differs.
    forms: Box<str>,
    text_bytes: u32,
    /// Always finite.
    pub score: f32,
    /// Shared, so that copying a chunk takes little time.
    pub payload: Option<Arc<[u8]>>,
}

/// Returns `bytes` as text, unless they are too long or not UTF-8.
pub(crate) fn valid_text(bytes: &[u8]) -> Option<&str> {
    (bytes.len() <= MAX_TEXT_BYTES).then(|| str::from_utf8(bytes).ok())?
}

/// Returns the form in which texts are compared: case is folded, and accents are composed.
pub(crate) fn fold(text: &str) -> Cow<'_, str> {
    let folded = CaseMapper::new().fold_string(text);
    match ComposingNormalizer::new_nfc().normalize(&folded) {
        Cow::Borrowed(_) => folded,
        Cow::Owned(composed) => composed.into(),
    }
}

impl SuggestionDictionary {
    pub fn chunks(&self) -> &[Arc<SuggestionChunk>] {
        &self.chunks
    }

    pub fn iter(&self) -> impl Iterator<Item = &Suggestion> {
        self.chunks.iter().flat_map(|chunk| &chunk.suggestions)
    }

    /// Finds the suggestion with exactly this text.
    pub fn get(&self, text: &str) -> Option<&Suggestion> {
        let (chunk, position) = self.locate((&fold(text), text))?;
        Some(&self.chunks[chunk].suggestions[position.ok()?])
    }

    /// Adds a suggestion, or replaces the one with the same text. Returns `true` if it is new.
    pub fn insert(&mut self, suggestion: Suggestion) -> bool {
        self.bytes += suggestion.memory_usage();
        let Some((index, position)) = self.locate(suggestion.sort_key()) else {
            (self.chunks, self.len) = (vec![SuggestionChunk::new(vec![suggestion])], 1);
            return true;
        };
        let is_last_chunk = index + 1 == self.chunks.len();
        let chunk = Arc::make_mut(&mut self.chunks[index]);
        match position {
            Ok(position) => {
                self.bytes -= std::mem::replace(&mut chunk.suggestions[position], suggestion).memory_usage()
            }
            Err(position) => chunk.suggestions.insert(position, suggestion),
        }
        // A load adds the suggestions in order, and leaves full chunks behind.
        let is_appended = is_last_chunk && position == Err(MAX_CHUNK_LEN);
        let upper = (chunk.suggestions.len() > MAX_CHUNK_LEN).then(|| {
            let kept = if is_appended {
                MAX_CHUNK_LEN
            } else {
                MAX_CHUNK_LEN / 2
            };
            let upper = chunk.suggestions.split_off(kept);
            chunk.suggestions.shrink_to_fit();
            upper
        });
        chunk.max_score = max_score(&chunk.suggestions);
        if let Some(upper) = upper {
            self.chunks.insert(index + 1, SuggestionChunk::new(upper));
        }
        self.len += usize::from(position.is_err());
        position.is_err()
    }

    /// Removes the suggestion with exactly this text. Returns `false` if there is none.
    pub fn remove(&mut self, text: &str) -> bool {
        let Some((index, Ok(position))) = self.locate((&fold(text), text)) else {
            return false;
        };
        let chunk = Arc::make_mut(&mut self.chunks[index]);
        self.bytes -= chunk.suggestions.remove(position).memory_usage();
        chunk.max_score = max_score(&chunk.suggestions);
        if chunk.suggestions.is_empty() {
            self.chunks.remove(index);
        } else if chunk.suggestions.len() <= chunk.suggestions.capacity() / 4 {
            chunk.suggestions.shrink_to_fit();
        }
        self.len -= 1;
        true
    }

    /// Returns the chunk in which `key` belongs, and the result of a binary search in it. Returns `None` if the
    /// dictionary is empty.
    fn locate(&self, key: (&str, &str)) -> Option<(usize, Result<usize, usize>)> {
        let started = self
            .chunks
            .partition_point(|chunk| chunk.suggestions[0].sort_key() <= key);
        let index = started.saturating_sub(1);
        let suggestions = &self.chunks.get(index)?.suggestions;
        Some((
            index,
            suggestions.binary_search_by(|other| other.sort_key().cmp(&key)),
        ))
    }
}

impl SuggestionChunk {
    fn new(suggestions: Vec<Suggestion>) -> Arc<Self> {
        let max_score = max_score(&suggestions);
        Arc::new(Self {
            suggestions,
            max_score,
        })
    }
}

fn max_score(suggestions: &[Suggestion]) -> f32 {
    suggestions
        .iter()
        .map(|suggestion| suggestion.score)
        .fold(f32::MIN, f32::max)
}

impl Suggestion {
    /// Returns the heap usage in bytes. A chunk is assumed to be two thirds full.
    fn memory_usage(&self) -> usize {
        let payload = (self.payload.as_ref()).map_or(0, |payload| 2 * size_of::<usize>() + payload.len());
        size_of::<Self>() * 3 / 2 + round_up(self.forms.len()) + round_up(payload)
    }

    /// Creates a suggestion from a [`valid_text`]. Returns `None` if the score is not finite as an `f32`.
    pub fn new(text: &str, score: f64, payload: Option<Arc<[u8]>>) -> Option<Self> {
        let (folded, score) = (fold(text), score as f32);
        score.is_finite().then(|| Self {
            forms: [text, if folded == text { "" } else { &folded }].concat().into(),
            text_bytes: text.len() as u32,
            score,
            payload,
        })
    }

    pub fn text(&self) -> &str {
        &self.forms[..self.text_bytes as usize]
    }

    pub fn folded(&self) -> &str {
        match &self.forms[self.text_bytes as usize..] {
            "" => &self.forms,
            folded => folded,
        }
    }

    fn sort_key(&self) -> (&str, &str) {
        (self.folded(), self.text())
    }
}

impl ExtensionCollection for SuggestionDictionary {
    const KIND: ExtensionKind = ExtensionKind::Suggestions;
}

impl ExtensionValue for SuggestionDictionary {
    fn kind(&self) -> ExtensionKind {
        Self::KIND
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    fn elements(&self) -> usize {
        self.len
    }

    fn deep_copy(&self) -> Extension {
        let mut copy = self.clone();
        for suggestion in copy
            .chunks
            .iter_mut()
            .flat_map(|chunk| &mut Arc::make_mut(chunk).suggestions)
        {
            suggestion.payload = suggestion.payload.as_deref().map(Arc::from);
        }
        Extension::new(copy)
    }

    fn duplicate(&self) -> Extension {
        Extension::new(self.clone())
    }

    fn memory_usage(&self) -> usize {
        /// A chunk's pointer, reference counts and header.
        const CHUNK_BYTES: usize = 24 + size_of::<SuggestionChunk>();
        size_of::<Self>() + self.chunks.len() * CHUNK_BYTES + self.bytes
    }

    fn free_effort(&self) -> usize {
        self.len
    }

    /// Ignores the order, which may change with the version of Unicode.
    fn digest(&self, digest: &mut ValueDigest) {
        for suggestion in self.iter() {
            let mut value = suggestion.score.to_le_bytes().to_vec();
            value.push(suggestion.payload.is_some().into());
            value.extend(suggestion.payload.as_deref().unwrap_or_default());
            digest.field(suggestion.text().as_bytes(), &value);
        }
    }
}
