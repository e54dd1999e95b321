//! Renders the tables in docs/reference/compatibility.md that show which server has which command and option.

use std::collections::{BTreeMap, BTreeSet};

use super::commands::CommandDescriptions;
use super::{REDIS_8, VALKEY_9};

/// The rows of a table, as a map from `(label, missing)` to the commands or options in that row. `missing[i]` is `true`
/// if server `i` does not support them.
type SupportRows = BTreeMap<(String, [bool; 3]), Vec<String>>;

/// Renders the tables as Markdown. `servers` holds the commands of Redis, Valkey and Holdfast, in that order.
pub fn render(servers: [&CommandDescriptions; 3]) -> String {
    let (mut commands, mut options) = (SupportRows::new(), SupportRows::new());
    let mut shared = 0;
    let names: BTreeSet<&String> = servers.iter().flat_map(|server| server.keys()).collect();
    for name in names {
        let found = servers.map(|server| server.get(name));
        let missing = found.map(|command| command.is_none());
        let title = name.replace('|', " ").to_uppercase();
        let same_as_container = name
            .split_once('|')
            .is_some_and(|(container, _)| servers.map(|server| !server.contains_key(container)) == missing);
        if !missing.contains(&true) {
            shared += 1;
        } else if !same_as_container && let Some(command) = found.iter().flatten().next_back() {
            commands
                .entry((command.group.clone(), missing))
                .or_default()
                .push(title.clone());
        }
        let keywords: BTreeSet<&String> = found
            .iter()
            .flatten()
            .flat_map(|command| &command.options)
            .collect();
        for keyword in keywords {
            let lacking =
                found.map(|command| command.is_none_or(|command| !command.options.contains(keyword)));
            if lacking != missing {
                options
                    .entry((title.clone(), lacking))
                    .or_default()
                    .push(keyword.clone());
            }
        }
    }
    format!(
        "All three servers share {shared} commands and subcommands. These are the others:\n\n{}\n\
         Servers that have a command declare the same options for it, except for these:\n\n{}",
        markdown("group | commands", &commands),
        markdown("command | options", &options)
    )
}

fn markdown(headings: &str, rows: &SupportRows) -> String {
    let mut text = format!(
        "| {headings} | {} | {} | Holdfast |\n|---|---|---|---|---|\n",
        REDIS_8.title, VALKEY_9.title
    );
    for ((label, missing), names) in rows {
        let cells = missing.map(|missing| if missing { "-" } else { "yes" });
        text += &format!("| {label} | {} | {} |\n", names.join(", "), cells.join(" | "));
    }
    text
}
