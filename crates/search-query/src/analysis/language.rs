//! Languages and their Snowball stemmers.
//!
//! Must not know: how text is split into terms.

use std::borrow::Cow;

use pagefind_stem::{Algorithm, Stemmer};

use super::fold_word;

/// Maximum length of a term that is stemmed, in bytes. Longer terms are not real words, and some stemmers take
/// quadratic time.
const MAX_STEMMED_BYTES: usize = 128;

/// Languages that Redis can stem but our Snowball library cannot.
const UNSUPPORTED: [&str; 2] = ["malay", "tagalog"];

/// The language of a document or query. It determines which stemmer is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Language {
    Arabic,
    Armenian,
    Basque,
    Catalan,
    Chinese,
    Danish,
    Dutch,
    #[default]
    English,
    Finnish,
    French,
    German,
    Greek,
    Hindi,
    Hungarian,
    Indonesian,
    Irish,
    Italian,
    Japanese,
    Korean,
    Lithuanian,
    Nepali,
    Norwegian,
    Portuguese,
    Romanian,
    Russian,
    Serbian,
    Spanish,
    Swedish,
    Tamil,
    Thai,
    Turkish,
    Yiddish,
}

/// An error from parsing a language name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LanguageError {
    /// Neither Holdfast nor Redis recognizes the name.
    #[error("Invalid language")]
    Unknown,
    /// Redis has a stemmer for the language, and Holdfast does not.
    #[error("Language `{0}` is not supported: there is no stemmer for it. Use NOSTEM fields instead")]
    Unsupported(&'static str),
}

/// The name of each language. The entries must be in variant order, because `Language::name` indexes by discriminant.
const LANGUAGES: [(Language, &str); 32] = [
    (Language::Arabic, "arabic"),
    (Language::Armenian, "armenian"),
    (Language::Basque, "basque"),
    (Language::Catalan, "catalan"),
    (Language::Chinese, "chinese"),
    (Language::Danish, "danish"),
    (Language::Dutch, "dutch"),
    (Language::English, "english"),
    (Language::Finnish, "finnish"),
    (Language::French, "french"),
    (Language::German, "german"),
    (Language::Greek, "greek"),
    (Language::Hindi, "hindi"),
    (Language::Hungarian, "hungarian"),
    (Language::Indonesian, "indonesian"),
    (Language::Irish, "irish"),
    (Language::Italian, "italian"),
    (Language::Japanese, "japanese"),
    (Language::Korean, "korean"),
    (Language::Lithuanian, "lithuanian"),
    (Language::Nepali, "nepali"),
    (Language::Norwegian, "norwegian"),
    (Language::Portuguese, "portuguese"),
    (Language::Romanian, "romanian"),
    (Language::Russian, "russian"),
    (Language::Serbian, "serbian"),
    (Language::Spanish, "spanish"),
    (Language::Swedish, "swedish"),
    (Language::Tamil, "tamil"),
    (Language::Thai, "thai"),
    (Language::Turkish, "turkish"),
    (Language::Yiddish, "yiddish"),
];

impl Language {
    /// Looks up a language by its English name, ignoring case.
    pub fn parse(name: &[u8]) -> Result<Self, LanguageError> {
        let is_name = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        if let Some(&(language, _)) = LANGUAGES.iter().find(|(_, known)| is_name(known)) {
            return Ok(language);
        }
        let unsupported = UNSUPPORTED.into_iter().find(|known| is_name(known));
        Err(unsupported.map_or(LanguageError::Unknown, LanguageError::Unsupported))
    }

    /// Returns the English name in lowercase.
    pub fn name(self) -> &'static str {
        LANGUAGES[self as usize].1
    }

    fn algorithm(self) -> Option<Algorithm> {
        Some(match self {
            Self::Arabic => Algorithm::Arabic,
            Self::Armenian => Algorithm::Armenian,
            Self::Basque => Algorithm::Basque,
            Self::Catalan => Algorithm::Catalan,
            Self::Chinese | Self::Japanese | Self::Korean | Self::Thai => return None,
            Self::Danish => Algorithm::Danish,
            // Snowball 2's Dutch algorithm is called `Dutch_porter` in Snowball 3.
            Self::Dutch => Algorithm::Dutch_porter,
            Self::English => Algorithm::English,
            Self::Finnish => Algorithm::Finnish,
            Self::French => Algorithm::French,
            Self::German => Algorithm::German,
            Self::Greek => Algorithm::Greek,
            Self::Hindi => Algorithm::Hindi,
            Self::Hungarian => Algorithm::Hungarian,
            Self::Indonesian => Algorithm::Indonesian,
            Self::Irish => Algorithm::Irish,
            Self::Italian => Algorithm::Italian,
            Self::Lithuanian => Algorithm::Lithuanian,
            Self::Nepali => Algorithm::Nepali,
            Self::Norwegian => Algorithm::Norwegian,
            Self::Portuguese => Algorithm::Portuguese,
            Self::Romanian => Algorithm::Romanian,
            Self::Russian => Algorithm::Russian,
            Self::Serbian => Algorithm::Serbian,
            Self::Spanish => Algorithm::Spanish,
            Self::Swedish => Algorithm::Swedish,
            Self::Tamil => Algorithm::Tamil,
            Self::Turkish => Algorithm::Turkish,
            Self::Yiddish => Algorithm::Yiddish,
        })
    }
}

/// Returns the stem of a lowercase term. Two terms are forms of one word if their stems are equal.
pub fn stem(term: &[u8], language: Language) -> Cow<'_, [u8]> {
    let algorithm = language.algorithm().filter(|_| term.len() <= MAX_STEMMED_BYTES);
    let (Some(algorithm), Ok(word)) = (algorithm, str::from_utf8(term)) else {
        return Cow::Borrowed(term);
    };
    match Stemmer::create(algorithm).stem(word) {
        stem if stem.is_empty() => Cow::Borrowed(term),
        // Case folding turns `I` into `i`, although it is the capital of `ı` in Turkish.
        stem if language == Language::Turkish => Cow::Owned(stem.replace('ı', "i").into_bytes()),
        Cow::Borrowed(stem) => Cow::Borrowed(stem.as_bytes()),
        Cow::Owned(stem) => Cow::Owned(stem.into_bytes()),
    }
}

/// Returns the spellings of `text` that differ from it only in case, but are folded differently. In Turkish, `I` is the
/// capital of `ı`, so `ışık`, `Işık` and `IŞIK` become three terms.
pub(crate) fn other_spellings(text: &[u8], language: Language) -> Vec<String> {
    let Some(Ok(text)) = (language == Language::Turkish).then(|| str::from_utf8(text)) else {
        return Vec::new();
    };
    let lower = text.replace('I', "ı");
    let sentence = (lower.strip_prefix('ı')).map_or_else(|| lower.clone(), |rest| format!("I{rest}"));
    let (title, upper) = (sentence.replace(" ı", " I"), lower.replace('ı', "I"));
    let mut spellings = vec![lower, sentence, title, upper];
    spellings.dedup();
    spellings.retain(|spelling| fold_word(spelling.as_bytes()) != fold_word(text.as_bytes()));
    spellings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_language_is_found_by_its_name() {
        for (language, name) in LANGUAGES {
            assert_eq!(language.name(), name);
            assert_eq!(Language::parse(name.to_uppercase().as_bytes()), Ok(language));
        }
        assert_eq!(
            Language::parse(b"Malay"),
            Err(LanguageError::Unsupported("malay"))
        );
        assert_eq!(Language::parse(b"klingon"), Err(LanguageError::Unknown));
    }

    #[test]
    fn the_language_selects_the_stemmer() {
        assert_eq!(*stem(b"running", Language::English), *b"run");
        assert_eq!(*stem(b"kindern", Language::German), *b"kind");
        assert_eq!(*stem(b"kindern", Language::English), *b"kindern");
        assert_eq!(*stem(b"\xffings", Language::English), *b"\xffings");
    }

    #[test]
    fn a_greek_word_that_shrinks_twice_has_a_stem() {
        let word = "αντιθετειζουν".as_bytes();
        assert!(stem(word, Language::Greek).len() < word.len());
    }
}
