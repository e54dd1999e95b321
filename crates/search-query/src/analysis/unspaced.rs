//! Finds the words in a run of characters of a script without spaces (ADR 0066).
//!
//! ```text
//! run        北 京 天 气 好       a document has each character and each dictionary word,
//! words      └北京┘└天气┘         so it has the words of a query however the query is split
//!               (京天 is none)
//! ```
//!
//! Must not know: the text around the run.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::ops::{ControlFlow, Range};
use std::sync::LazyLock;

use icu_provider::prelude::{DataIdentifierBorrowed, DataMarkerAttributes, DataRequest};
use icu_provider::{DataMarker, DataProvider};
use icu_segmenter::provider::{
    Baked, DictionaryBreakData, SegmenterDictionaryAutoV2, SegmenterDictionaryExtendedV2,
};

use super::characters::fold_word;
use super::{QueryWord, StopWords, TextToken, TokenPlacement};

/// Maximum length of a word, in characters.
const MAX_WORD_CHARACTERS: usize = 16;

/// Maximum number of characters that are split into words together. It bounds the memory for that.
const WINDOW_CHARACTERS: usize = 1 << 12;

/// Number of characters that a window shares with each side of its own part. They hold the rest of a word, and the
/// stop words that overlap that word.
const CONTEXT_CHARACTERS: usize = 2 * MAX_WORD_CHARACTERS;

/// A script in which spaces do not show where a word ends. Korean has spaces, but attaches particles to its words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnspacedScript {
    ChineseOrJapanese,
    Thai,
    Lao,
    Khmer,
    Burmese,
    Korean,
    Emoji,
}

type WordList = &'static DictionaryBreakData<'static>;

/// The dictionaries, in the order of [`UnspacedScript`]. They are constants of the program, which the kernel reads page
/// by page when they are used.
static WORD_LISTS: LazyLock<[WordList; 5]> = LazyLock::new(|| {
    let other = word_list::<SegmenterDictionaryExtendedV2>;
    [
        word_list::<SegmenterDictionaryAutoV2>("cjdict"),
        other("thaidict"),
        other("laodict"),
        other("khmerdict"),
        other("burmesedict"),
    ]
});

fn word_list<M: DataMarker<DataStruct = DictionaryBreakData<'static>>>(name: &'static str) -> WordList
where
    Baked: DataProvider<M>,
{
    let mut request = DataRequest {
        id: DataIdentifierBorrowed::for_marker_attributes(DataMarkerAttributes::from_str_or_panic(name)),
        ..DataRequest::default()
    };
    request.metadata.attributes_prefix_match = true;
    let response = DataProvider::<M>::load(&Baked, request).ok();
    (response.and_then(|response| response.payload.get_static())).expect("the dictionary is compiled in")
}

/// Consecutive characters of one script. A character includes its accents. Of a long run, it holds one
/// window at a time.
pub(super) struct UnspacedRun {
    script: UnspacedScript,
    folded: String,
    /// For each character and for the end of the run: the offset in the original text, and the offset in `folded`.
    offsets: Vec<(usize, usize)>,
    /// The characters whose terms this window emits. The neighboring windows emit the others.
    own: Range<usize>,
}

impl UnspacedRun {
    pub(super) fn new(script: UnspacedScript, start: usize) -> Self {
        Self {
            script,
            folded: String::new(),
            offsets: vec![(start, 0)],
            own: 0..0,
        }
    }

    /// If the window is full, passes it to `emit` and starts the next one.
    pub(super) fn make_room(&mut self, emit: impl FnOnce(&Self) -> ControlFlow<()>) -> ControlFlow<()> {
        if self.len() < WINDOW_CHARACTERS {
            return ControlFlow::Continue(());
        }
        self.own.end -= CONTEXT_CHARACTERS;
        emit(self)?;
        self.offsets.drain(..self.own.end - CONTEXT_CHARACTERS);
        let dropped_bytes = self.offsets[0].1;
        self.folded.drain(..dropped_bytes);
        self.offsets
            .iter_mut()
            .for_each(|offset| offset.1 -= dropped_bytes);
        self.own = CONTEXT_CHARACTERS..self.len();
        ControlFlow::Continue(())
    }

    /// Appends a character that ends at offset `end` of the original text.
    pub(super) fn push(&mut self, character: &[u8], end: usize) {
        self.folded += &String::from_utf8_lossy(&fold_word(character));
        self.offsets.push((end, self.folded.len()));
        self.own.end += 1;
    }

    fn len(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Emits the terms of a document: each character, each word of the dictionary, and each word that a query with this
    /// text would have. Stop words are emitted too, because other words may contain them, but they take no position.
    pub(super) fn index<'a>(
        &self,
        stop_words: &StopWords,
        emit: &mut impl FnMut(TextToken<'a>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut lengths = self.word_lengths();
        let stop_lengths = self.stop_word_lengths(stop_words);
        let words = self.split(&lengths, &stop_lengths);
        // The dictionary lacks many compounds of a word and a character, such as 计算机. Patterns need them as terms.
        let compounds = (words.windows(2))
            .filter(|pair| pair[1].len() == 1)
            .map(|pair| pair[0].start..pair[1].end);
        for word in words.iter().cloned().chain(compounds) {
            if word.len() <= MAX_WORD_CHARACTERS {
                lengths[word.start] |= 1 << word.len();
            }
        }
        let mut has_position = vec![true; self.len()];
        for (start, &lengths) in stop_lengths.iter().enumerate() {
            members(lengths).for_each(|length| has_position[start..start + length].fill(false));
        }
        for start in self.own.clone() {
            // The character comes last, because it advances the position.
            for length in members(lengths[start]).filter(|&length| length > 1).chain([1]) {
                let word = start..start + length;
                emit(TextToken {
                    term: Cow::Owned(self.text(word.clone()).into()),
                    range: self.offsets[word.start].0..self.offsets[word.end].0,
                    placement: TokenPlacement {
                        width: has_position[word].iter().filter(|&&has| has).count() as u8,
                        overlaps: length > 1,
                        starts_run: start == 0,
                    },
                })?;
            }
        }
        ControlFlow::Continue(())
    }

    /// Returns the words of a query, including its stop words.
    pub(super) fn query_words(&self, stop_words: &StopWords) -> impl Iterator<Item = QueryWord> {
        let (lengths, stop_lengths) = (self.word_lengths(), self.stop_word_lengths(stop_words));
        let part_length = if self.script == UnspacedScript::Korean {
            2
        } else {
            1
        };
        let words = (self.split(&lengths, &stop_lengths).into_iter())
            .map(|word| word.start.max(self.own.start)..word.end.min(self.own.end))
            .filter(|word| !word.is_empty());
        words.map(move |word| {
            let is_known =
                word.len() <= MAX_WORD_CHARACTERS && (lengths[word.start] | 2) & 1 << word.len() != 0;
            let starts = word.clone().step_by(part_length).filter(|_| !is_known);
            QueryWord {
                term: self.text(word.clone()).into(),
                parts: starts
                    .map(|start| self.text(start..word.end.min(start + part_length)).into())
                    .collect(),
                is_unspaced: true,
                is_attached: false,
            }
        })
    }

    fn text(&self, word: Range<usize>) -> &[u8] {
        &self.folded.as_bytes()[self.offsets[word.start].1..self.offsets[word.end].1]
    }

    /// Returns a bit set for each character. Bit `n` is set if a word of `n` characters starts there.
    fn word_lengths(&self) -> Vec<u32> {
        let lengths_at = |start: usize| match (self.script, WORD_LISTS.get(self.script as usize)) {
            (_, Some(DictionaryBreakData::Char16Trie(trie))) => {
                let mut cursor = trie.cursor();
                self.follow(start, |character| {
                    cursor.step32(character.into());
                    (cursor.value().is_some(), cursor.is_empty())
                })
            }
            (_, Some(DictionaryBreakData::ZeroTrie { alphabet, trie })) => {
                let mut cursor = trie.cursor();
                self.follow(start, |character| {
                    cursor.step(
                        alphabet
                            .position32(character.into())
                            .map_or(u8::MAX, |at| at as u8),
                    );
                    (cursor.take_value().is_some(), cursor.is_empty())
                })
            }
            // Korean has no dictionary. Each pair of syllables counts as a word.
            (UnspacedScript::Korean, None) if start + 2 <= self.len() => 1 << 2,
            (_, None) => 0,
        };
        (0..self.len()).map(lengths_at).collect()
    }

    /// Walks a trie from `start`. `step` returns whether a word ends at a code point, and whether no longer word exists.
    fn follow(&self, start: usize, mut step: impl FnMut(char) -> (bool, bool)) -> u32 {
        let mut lengths = 0;
        for at in start..self.len().min(start + MAX_WORD_CHARACTERS) {
            let code_points = self.folded[self.offsets[at].1..self.offsets[at + 1].1].chars();
            let (is_word, is_last) = code_points.fold((false, true), |_, code_point| step(code_point));
            lengths |= u32::from(is_word) << (at + 1 - start);
            if is_last {
                break;
            }
        }
        lengths
    }

    /// Returns the lengths of the stop words that start at each character, as bit sets.
    fn stop_word_lengths(&self, stop_words: &StopWords) -> Vec<u32> {
        let longest = stop_words.custom().map_or(0, |_| MAX_WORD_CHARACTERS);
        let lengths_at = |start: usize| {
            (1..=longest.min(self.len() - start))
                .filter(|length| stop_words.contains(self.text(start..start + length)))
                .map(|length| 1_u32 << length)
                .sum()
        };
        (0..self.len()).map(lengths_at).collect()
    }

    /// Splits the run into the fewest words, and prefers fewer single characters. Consecutive single characters become
    /// one word, such as a name, unless they are stop words.
    fn split(&self, lengths: &[u32], stop_lengths: &[u32]) -> Vec<Range<usize>> {
        if self.script == UnspacedScript::Korean {
            return std::iter::once(0..self.len()).collect();
        }
        // For each start: the cost of the best split of the rest, and the length of its first word.
        let mut best = vec![(0_usize, 0); self.len() + 1];
        for start in (0..self.len()).rev() {
            let candidates = members(lengths[start] | stop_lengths[start] | 2)
                .map(|length| (best[start + length].0 + 2 + usize::from(length == 1), length));
            best[start] = candidates
                .min_by_key(|&(cost, length)| (cost, Reverse(length)))
                .expect("a single character is a candidate");
        }
        let (mut words, mut start, mut follows_single) = (Vec::<Range<usize>>::new(), 0, false);
        while start < self.len() {
            let length = best[start].1;
            let is_single = length == 1 && stop_lengths[start] & 2 == 0;
            match words.last_mut() {
                Some(last) if is_single && follows_single => last.end += 1,
                _ => words.push(start..start + length),
            }
            (start, follows_single) = (start + length, is_single);
        }
        words
    }
}

/// Returns the numbers of the bits that are set.
fn members(set: u32) -> impl Iterator<Item = usize> {
    (1..(u32::BITS - set.leading_zeros()) as usize).filter(move |bit| set & 1 << bit != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::{query_words, tokenize};
    use crate::schema::IndexDefinition;

    #[test]
    fn the_end_of_a_window_does_not_separate_words() {
        let arguments = "i STOPWORDS 1 我们 SCHEMA t TEXT".split(' ').map(str::as_bytes);
        let definition = IndexDefinition::parse(&arguments.collect::<Vec<_>>()).unwrap();
        for shift in 0..=4 {
            let text =
                "淼".repeat(WINDOW_CHARACTERS - CONTEXT_CHARACTERS - shift) + "北京我们" + &"淼".repeat(99);
            let (mut runs, mut positions, mut words) = (0, 0, 0);
            tokenize(text.as_bytes(), &definition, |token| {
                assert_eq!(*token.term, text.as_bytes()[token.range]);
                words += usize::from(*token.term == *"北京".as_bytes());
                if !token.placement.overlaps {
                    runs += usize::from(token.placement.starts_run);
                    positions += usize::from(token.placement.width);
                }
                ControlFlow::Continue(())
            });
            assert_eq!((runs, positions, words), (1, text.chars().count() - 2, 1));
            let words = query_words(text.as_bytes(), &definition, usize::MAX).unwrap();
            assert!(words.into_iter().flat_map(|word| word.term).eq(text.bytes()));
        }
    }
}
