//! The words that an index ignores.
//!
//! Must not know: how text is split into terms.

const DEFAULT: &str = "a an and are as at be but by for if in into is it no not of on or such that the their then there \
                       these they this to was will with";

/// The words that an index ignores. The default is Redis's English list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopWords {
    /// The words in lowercase. Sorted, without duplicates.
    words: Vec<Box<[u8]>>,
    /// The folded words. Sorted.
    terms: Vec<Box<[u8]>>,
    /// A bitmap prefilter that rejects most terms without a binary search. Each stop word sets bit `first_byte % 32` of
    /// entry `length % 16`.
    first_bytes_by_length: [u32; 16],
    is_default: bool,
}

impl StopWords {
    /// Creates a custom list. The words are converted to lowercase.
    pub fn new<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut words: Vec<Box<[u8]>> = words
            .into_iter()
            .map(|word| super::lowercase(word).into())
            .collect();
        words.sort_unstable();
        words.dedup();
        let mut terms: Vec<Box<[u8]>> = words.iter().map(|word| super::fold_word(word).into()).collect();
        terms.sort_unstable();
        let mut first_bytes_by_length = [0; 16];
        for word in &terms {
            let (slot, bit) = filter_position(word);
            first_bytes_by_length[slot] |= bit;
        }
        Self {
            words,
            terms,
            first_bytes_by_length,
            is_default: false,
        }
    }

    /// Returns `true` if the folded `term` is a stop word.
    #[inline]
    pub fn contains(&self, term: &[u8]) -> bool {
        let (slot, bit) = filter_position(term);
        self.first_bytes_by_length[slot] & bit != 0
            && self.terms.binary_search_by(|word| (**word).cmp(term)).is_ok()
    }

    /// Returns the words in ascending order if the index has its own list, and `None` for the default list.
    pub fn custom(&self) -> Option<&[Box<[u8]>]> {
        (!self.is_default).then_some(&self.words)
    }
}

impl Default for StopWords {
    fn default() -> Self {
        Self {
            is_default: true,
            ..Self::new(DEFAULT.split(' ').map(str::as_bytes))
        }
    }
}

#[inline]
fn filter_position(word: &[u8]) -> (usize, u32) {
    (word.len() % 16, 1 << word.first().map_or(0, |byte| byte % 32))
}
