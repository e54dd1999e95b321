//! A server's description of its commands, from COMMAND and COMMAND DOCS, in a form that can be recorded and compared.
//!
//! Descriptive text is omitted, because it is the server's documentation.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};

use super::RecordedServer;
use crate::reply::Reply;
use crate::server::Server;

/// The file that stores a server's command descriptions. It has one line per command, with tab-separated fields.
pub const FILE: &str = "commands.tsv";
/// A name for each value in [`CommandDescription::info`], in the same order.
pub const INFO_FIELDS: [&str; 6] = ["arity", "flags", "key range", "categories", "tips", "key specs"];

/// Commands by lower-case name. A subcommand is named `container|subcommand`.
pub type CommandDescriptions = BTreeMap<String, CommandDescription>;

/// The description of one command.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CommandDescription {
    /// The group in COMMAND DOCS.
    pub group: String,
    /// The upper-case keywords among the arguments.
    pub options: BTreeSet<String>,
    /// The values of [`INFO_FIELDS`].
    pub info: Vec<String>,
}

/// Asks a running server for its commands.
///
/// # Errors
/// Fails if the connection breaks or a reply has an unexpected shape.
pub fn query(server: &Server) -> Result<CommandDescriptions> {
    let mut client = server.connect()?;
    client.command("HELLO 3")?;
    let mut commands = CommandDescriptions::new();
    add_info(&client.command("COMMAND")?, &mut commands)?;
    add_docs(&client.command("COMMAND DOCS")?, &mut commands)?;
    Ok(commands)
}

/// Reads the recorded commands of a server.
///
/// # Errors
/// Fails if the recording is missing or malformed.
pub fn recorded(server: RecordedServer) -> Result<CommandDescriptions> {
    let parse = |line: &str| {
        let fields: Vec<String> = line.split('\t').map(str::to_owned).collect();
        ensure!(
            fields.len() == 3 + INFO_FIELDS.len(),
            "malformed line in {FILE}: {line}"
        );
        let description = CommandDescription {
            group: fields[1].clone(),
            options: fields[2].split_whitespace().map(str::to_owned).collect(),
            info: fields[3..].to_vec(),
        };
        Ok((fields[0].clone(), description))
    };
    server.read(FILE)?.lines().map(parse).collect()
}

/// Formats command descriptions for [`FILE`], one line per command.
pub fn to_text(commands: &CommandDescriptions) -> String {
    let mut text = String::new();
    for (name, command) in commands {
        let options = Vec::from_iter(command.options.iter().cloned()).join(" ");
        text += &format!(
            "{name}\t{}\t{options}\t{}\n",
            command.group,
            command.info.join("\t")
        );
    }
    text
}

fn add_info(entries: &Reply, commands: &mut CommandDescriptions) -> Result<()> {
    for entry in entries.elements().context("COMMAND did not return a list")? {
        let fields = entry.elements().unwrap_or_default();
        let [
            name,
            arity,
            flags,
            first,
            last,
            step,
            categories,
            tips,
            keys,
            subcommands,
        ] = fields[..]
        else {
            bail!("malformed COMMAND entry: {entry:?}");
        };
        let range = [first, last, step].map(flatten).join(" ");
        commands.entry(flatten(name).to_lowercase()).or_default().info = vec![
            flatten(arity),
            sorted(flags),
            range,
            sorted(categories),
            sorted(tips),
            flatten(keys),
        ];
        add_info(subcommands, commands)?;
    }
    Ok(())
}

fn add_docs(entries: &Reply, commands: &mut CommandDescriptions) -> Result<()> {
    let Reply::Map(entries) = entries else {
        bail!("COMMAND DOCS did not return a map: {entries:?}");
    };
    for (name, docs) in entries {
        let name = flatten(name).to_lowercase();
        let command = commands
            .get_mut(&name)
            .with_context(|| format!("COMMAND omits {name}"))?;
        command.group = field(docs, "group").map(flatten).unwrap_or_default();
        add_options(docs, &mut command.options);
        if let Some(subcommands) = field(docs, "subcommands") {
            add_docs(subcommands, commands)?;
        }
    }
    Ok(())
}

fn add_options(parent: &Reply, options: &mut BTreeSet<String>) {
    for argument in field(parent, "arguments")
        .and_then(Reply::elements)
        .unwrap_or_default()
    {
        let token = field(argument, "token").and_then(Reply::text).unwrap_or_default();
        let keywords = token
            .split_whitespace()
            .filter(|word| word.contains(char::is_alphabetic));
        options.extend(keywords.map(str::to_uppercase));
        add_options(argument, options);
    }
}

fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Map(pairs) = map else { return None };
    pairs
        .iter()
        .find(|(key, _)| key.text() == Some(name))
        .map(|(_, value)| value)
}

/// Returns all values of a reply as one space-separated string. Omits the keys of maps, and the `notes` field of each
/// key spec.
fn flatten(reply: &Reply) -> String {
    let words: Vec<String> = if let Reply::Map(pairs) = reply {
        let kept = pairs.iter().filter(|(key, _)| key.text() != Some("notes"));
        kept.map(|(_, value)| flatten(value)).collect()
    } else if let Some(elements) = reply.elements() {
        elements.into_iter().map(flatten).collect()
    } else if let Some(number) = reply.integer() {
        return number.to_string();
    } else {
        return reply.text().unwrap_or_default().to_owned();
    };
    words.join(" ").trim().to_owned()
}

fn sorted(set: &Reply) -> String {
    let mut words: Vec<String> = set.elements().into_iter().flatten().map(flatten).collect();
    words.sort();
    words.join(" ")
}
