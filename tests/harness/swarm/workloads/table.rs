//! The table of commands, from COMMAND, with examples from the transcripts. Every command has a transcript, so a new
//! command takes part without a change here.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

use crate::client::Client;
use crate::reply::Reply;
use crate::swarm::session::Words;
use crate::transcript::Transcript;

/// The commands that read or write keys.
pub(super) struct CommandTable {
    /// By lower-case name.
    pub rows: BTreeMap<String, CommandRow>,
    /// The examples of each transcript, in their order.
    pub examples: Vec<Vec<Words>>,
}

pub(super) struct CommandRow {
    pub is_write: bool,
    /// True if it blocks, or its reply is random or depends on the time.
    pub is_unpredictable: bool,
    /// True if it takes any number of keys and nothing else.
    pub takes_many_keys: bool,
}

impl CommandTable {
    pub fn query(client: &mut Client) -> Result<CommandTable> {
        let mut rows = BTreeMap::new();
        for entry in client
            .command("COMMAND")?
            .elements()
            .context("COMMAND returns no array")?
        {
            let fields = entry
                .elements()
                .filter(|fields| fields.len() > 8)
                .context("a malformed entry of COMMAND")?;
            let has = |field: usize, word| {
                fields[field]
                    .elements()
                    .unwrap_or_default()
                    .iter()
                    .any(|it| it.text() == Some(word))
            };
            let has_keys = fields[8].elements().is_some_and(|specs| !specs.is_empty());
            if has_keys && (has(2, "write") || has(2, "readonly")) && !has(2, "admin") && !has(2, "noscript")
            {
                let row = CommandRow {
                    is_write: has(2, "write"),
                    is_unpredictable: has(2, "blocking") || has(7, "nondeterministic_output"),
                    takes_many_keys: [fields[3], fields[4], fields[5]].map(Reply::integer)
                        == [1, -1, 1].map(Some),
                };
                rows.insert(fields[0].text().unwrap_or_default().to_lowercase(), row);
            }
        }
        let mut table = CommandTable {
            rows,
            examples: Vec::new(),
        };
        let of_transcript = |transcript: &Transcript| {
            Vec::from_iter(
                transcript
                    .commands()
                    .filter(|words| table.row(words).is_some())
                    .cloned(),
            )
        };
        table.examples = Transcript::all()?
            .iter()
            .map(of_transcript)
            .filter(|examples| !examples.is_empty())
            .collect();
        Ok(table)
    }

    pub fn row(&self, words: &Words) -> Option<&CommandRow> {
        self.rows.get(&name(words))
    }
}

/// Returns a command's name in lower case.
pub(super) fn name(words: &Words) -> String {
    String::from_utf8_lossy(words.first().map_or(&[][..], Vec::as_slice)).to_lowercase()
}

/// Asks a server which words of a command are keys, and replaces each with `rename` of it. Returns the new keys.
pub(super) fn rename_keys(
    client: &mut Client,
    words: &mut Words,
    rename: impl Fn(&[u8]) -> Vec<u8>,
) -> Result<Vec<Vec<u8>>> {
    let reply = client.call(&[&["COMMAND".into(), "GETKEYS".into()], &words[..]].concat())?;
    let keys = Vec::from_iter(
        reply
            .elements()
            .unwrap_or_default()
            .into_iter()
            .filter_map(Reply::bytes),
    );
    for word in words
        .iter_mut()
        .skip(1)
        .filter(|word| keys.contains(&word.as_slice()))
    {
        *word = rename(word);
    }
    Ok(keys.into_iter().map(rename).collect())
}
