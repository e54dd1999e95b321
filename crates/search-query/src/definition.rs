//! Converts between the arguments of FT.CREATE and an [`IndexDefinition`].
//!
//! Must not know: JSON paths and FILTER expressions, which the caller validates.

mod canonical;
mod fields;
mod reader;
#[cfg(test)]
mod tests;

use crate::analysis::{Language, LanguageError, StopWords};
use crate::quoting::printable;
use crate::schema::{IndexDefinition, IndexFlags, IndexedType};
use reader::DefinitionReader;

/// Maximum number of fields in an index.
pub const MAX_SCHEMA_FIELDS: usize = 1024;

/// Maximum number of key prefixes in an index. It is limited because every write compares its key with the prefixes.
pub const MAX_INDEX_PREFIXES: usize = 1024;

/// Maximum number of stop words in an index.
pub const MAX_STOP_WORDS: usize = 10_000;

/// Maximum length of a name, prefix, path, stop word or filter, in bytes.
pub const MAX_DEFINITION_ARGUMENT_BYTES: usize = 64 << 10;

/// Maximum TEMPORARY value, in seconds. Converting it to ms and adding the current time cannot overflow.
const MAX_IDLE_LIMIT_S: usize = u32::MAX as usize;

/// An error in the arguments of FT.CREATE or FT.ALTER. Its message is the complete error reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum DefinitionError {
    #[error("No schema found")]
    NoSchema,
    #[error("Fields arguments are missing")]
    NoFields,
    #[error("Unknown argument `{0}`")]
    UnknownArgument(String),
    #[error("Bad arguments for {option}: {problem}")]
    BadArgument {
        option: &'static str,
        problem: DefinitionValueError,
    },
    #[error(transparent)]
    Language(#[from] LanguageError),
    #[error("Invalid score")]
    InvalidScore,
    #[error("Field `{0}` does not have a type")]
    NoFieldType(String),
    #[error("Invalid field type for field `{0}`")]
    InvalidFieldType(String),
    #[error("Duplicate field in schema - {0}")]
    DuplicateField(String),
    #[error("Schema is limited to {MAX_SCHEMA_FIELDS} fields")]
    TooManyFields,
    #[error("Tag separator must be a single character. Got `{0}`")]
    InvalidSeparator(String),
    #[error("Bad number of arguments for vector similarity index: got {0} but expected an even number")]
    OddVectorArguments(usize),
    #[error("Bad arguments for algorithm {algorithm}: {argument}")]
    UnknownVectorArgument {
        algorithm: &'static str,
        argument: String,
    },
    #[error(
        "Missing mandatory parameter: cannot create {algorithm} index without specifying {option} argument"
    )]
    MissingVectorArgument {
        algorithm: &'static str,
        option: &'static str,
    },
    #[error("GEOSHAPE fields are not supported")]
    GeoShape,
    #[error("The vector algorithm SVS-VAMANA is not supported. Use HNSW or FLAT")]
    Vamana,
    #[error("ALTER must be followed by SCHEMA")]
    AlterWithoutSchema,
    #[error("Unknown action passed to ALTER SCHEMA")]
    UnknownAlterAction,
}

/// The reason why an option's value is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum DefinitionValueError {
    #[error("Expected an argument, but none provided")]
    Missing,
    #[error("Could not convert argument to expected type")]
    WrongType,
    #[error("Value is outside acceptable bounds")]
    OutOfBounds,
    #[error("Unknown argument")]
    Unknown,
    #[error("Value is longer than {MAX_DEFINITION_ARGUMENT_BYTES} bytes")]
    TooLong,
    #[error("Value is not valid UTF-8")]
    NotUtf8,
}

/// The result of FT.ALTER.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexAlteration {
    /// The index definition with the new fields appended.
    pub definition: IndexDefinition,
    /// SKIPINITIALSCAN: existing keys are not indexed again.
    pub skip_initial_scan: bool,
}

impl IndexDefinition {
    /// Parses the arguments of FT.CREATE, starting with the index name.
    ///
    /// Source: <https://redis.io/docs/latest/commands/ft.create/>.
    pub fn parse(arguments: &[&[u8]]) -> Result<Self, DefinitionError> {
        let mut reader = DefinitionReader::new(arguments);
        let mut definition = Self::with_defaults(reader.text("the index name")?);
        while !reader.eat("SCHEMA") {
            definition.read_option(&mut reader)?;
        }
        fields::read_fields(&mut reader, &mut definition)?;
        Ok(definition)
    }

    /// Parses the arguments of FT.ALTER that follow the name of the index: `[SKIPINITIALSCAN] SCHEMA ADD field...`.
    pub fn alter(&self, arguments: &[&[u8]]) -> Result<IndexAlteration, DefinitionError> {
        let mut reader = DefinitionReader::new(arguments);
        let skip_initial_scan = reader.eat("SKIPINITIALSCAN");
        if !reader.eat("SCHEMA") {
            return Err(DefinitionError::AlterWithoutSchema);
        }
        if !reader.eat("ADD") {
            return Err(DefinitionError::UnknownAlterAction);
        }
        let mut definition = self.clone();
        fields::read_fields(&mut reader, &mut definition)?;
        Ok(IndexAlteration {
            definition,
            skip_initial_scan,
        })
    }

    /// Serializes the definition as FT.CREATE arguments, starting with the index name. Passing them to [`Self::parse`]
    /// yields an equal definition.
    pub fn to_arguments(&self) -> Vec<Vec<u8>> {
        canonical::arguments(self)
    }

    fn with_defaults(name: String) -> Self {
        Self {
            name,
            key_type: IndexedType::Hash,
            prefixes: Vec::new(),
            filter: None,
            language: Language::default(),
            language_field: None,
            score: 1.0,
            score_field: None,
            payload_field: None,
            stop_words: StopWords::default(),
            idle_limit_s: None,
            flags: IndexFlags::default(),
            fields: Vec::new(),
        }
    }

    fn read_option(&mut self, reader: &mut DefinitionReader<'_>) -> Result<(), DefinitionError> {
        let option = reader.next().ok_or(DefinitionError::NoSchema)?;
        match &option.to_ascii_uppercase()[..] {
            b"ON" => {
                self.key_type =
                    reader.choice("ON", &[IndexedType::Hash, IndexedType::Json], IndexedType::name)?
            }
            b"PREFIX" => {
                let prefixes = reader.list("PREFIX", MAX_INDEX_PREFIXES)?;
                self.prefixes = prefixes.into_iter().map(Box::from).collect();
            }
            b"FILTER" => self.filter = Some(reader.text("FILTER")?),
            b"LANGUAGE" => self.language = Language::parse(reader.bytes("LANGUAGE")?)?,
            b"LANGUAGE_FIELD" => self.language_field = Some(reader.text("LANGUAGE_FIELD")?),
            b"SCORE" => {
                let score = reader.number("SCORE", 0.0..=1.0);
                self.score = score.map_err(|_| DefinitionError::InvalidScore)? as f32;
            }
            b"SCORE_FIELD" => self.score_field = Some(reader.text("SCORE_FIELD")?),
            b"PAYLOAD_FIELD" => self.payload_field = Some(reader.text("PAYLOAD_FIELD")?),
            b"STOPWORDS" => self.stop_words = read_stop_words(reader)?,
            b"TEMPORARY" => {
                self.idle_limit_s = Some(reader.integer("TEMPORARY", 1..=MAX_IDLE_LIMIT_S)? as u64)
            }
            b"MAXTEXTFIELDS" => self.flags.max_text_fields = true,
            b"NOOFFSETS" => self.flags.no_offsets = true,
            b"NOHL" => self.flags.no_highlight = true,
            b"NOFIELDS" => self.flags.no_fields = true,
            b"NOFREQS" => self.flags.no_frequencies = true,
            b"SKIPINITIALSCAN" => self.flags.skip_initial_scan = true,
            // Accepted and ignored. INDEXALL asks Redis to keep a set of all documents, which our indexes always do.
            b"INDEXALL" => _ = reader.choice("INDEXALL", &["ENABLE", "DISABLE"], |word| word)?,
            _ => return Err(DefinitionError::UnknownArgument(printable(option))),
        }
        Ok(())
    }
}

fn read_stop_words(reader: &mut DefinitionReader<'_>) -> Result<StopWords, DefinitionError> {
    let stop_words = StopWords::new(reader.list("STOPWORDS", MAX_STOP_WORDS)?);
    // Check the lengths again, because lowercasing can make a word longer. The saved definition contains the lowercase
    // words, and it must pass the same limit when it is parsed again.
    if stop_words
        .custom()
        .into_iter()
        .flatten()
        .any(|word| word.len() > MAX_DEFINITION_ARGUMENT_BYTES)
    {
        return Err(DefinitionValueError::TooLong.of("STOPWORDS"));
    }
    Ok(stop_words)
}

impl DefinitionValueError {
    fn of(self, option: &'static str) -> DefinitionError {
        DefinitionError::BadArgument {
            option,
            problem: self,
        }
    }
}
