//! How each directive may vary. The names, keywords and mutability come from the table of the server under test.
//! `tests/swarm/directives.txt` adds the values of numbers and texts, and the reasons why some directives must not vary.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use super::scenario::Scenario;
use crate::server::{Binary, Role};

const RULES: &str = include_str!("../../swarm/directives.txt");
/// The line of the sample file below which the ignored directives are.
const IGNORED_SECTION: &str = "# Directives that are accepted for compatibility";

/// The directives that may vary.
pub struct Directives {
    /// In the order in which they are drawn, because a directive may need those before it.
    pub(super) varying: Vec<Directive>,
    /// The directives of the server that have neither keywords nor a rule.
    pub without_rule: Vec<String>,
}

#[derive(Clone, Default)]
pub(super) struct Directive {
    pub name: String,
    /// The values other than the default.
    pub values: Vec<String>,
    /// See [`super::Features::satisfy`].
    pub needs: String,
    /// The percentage of scenarios that set it, or `None` for the rate that each scenario draws.
    pub percent: Option<u32>,
    /// True if a node may restart with another value.
    pub changes_at_restart: bool,
    /// True if CONFIG SET may change it.
    pub changes_while_running: bool,
}

impl Directives {
    /// Asks the server under test for its directives.
    ///
    /// # Errors
    /// Fails if the server does not run, or a rule is malformed.
    pub fn of_subject() -> Result<Directives> {
        let binary = Binary::find(Role::Subject)?;
        let output = Command::new(binary.path()).arg("--print-default-config").output();
        let output = output.with_context(|| format!("running {}", binary.path().display()))?;
        ensure!(
            output.status.success() && !output.stdout.is_empty(),
            "{} is no Holdfast server",
            binary.path().display()
        );
        Directives::new(&String::from_utf8(output.stdout)?)
    }

    fn new(sample: &str) -> Result<Directives> {
        let mut offered = parse_sample(sample);
        let mut varying = Vec::new();
        for line in RULES
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            let fields: Vec<&str> = line.split('|').map(str::trim).collect();
            ensure!(fields.len() >= 2, "a rule needs values or a reason: {line}");
            for pattern in fields[0].split(' ') {
                let matches = |name: &String| {
                    pattern
                        .strip_suffix('*')
                        .map_or(name == pattern, |start| name.starts_with(start))
                };
                let mut rows: Vec<Directive> = offered
                    .values()
                    .filter(|row| matches(&row.name))
                    .cloned()
                    .collect();
                offered.retain(|name, _| !matches(name));
                if fields.get(3).is_some_and(|flags| flags.contains("hidden")) {
                    rows.push(Directive {
                        name: pattern.to_owned(),
                        ..Directive::default()
                    });
                }
                for row in rows.into_iter().filter(|_| !fields[1].starts_with("never:")) {
                    varying.push(row.with_rule(&fields).with_context(|| line.to_owned())?);
                }
            }
        }
        let (without_rule, with_keywords): (Vec<_>, Vec<_>) =
            offered.into_values().partition(|row| row.values.is_empty());
        varying.extend(with_keywords);
        let without_rule = without_rule.into_iter().map(|row| row.name).collect();
        Ok(Directives {
            varying,
            without_rule,
        })
    }

    /// Returns `false` if a setting, or a step that changes one, lacks what its directive needs.
    pub(super) fn allow(&self, scenario: &Scenario) -> bool {
        let features = scenario.features();
        let changed = scenario.steps().filter_map(|step| step.words.first());
        let mut names = scenario.settings.iter().map(|(name, _)| name).chain(changed);
        names.all(|name| {
            self.varying
                .iter()
                .all(|row| row.name != *name || features.satisfy(&row.needs))
        })
    }
}

impl Directive {
    /// Applies the fields of a rule: names, values, needs and flags.
    fn with_rule(mut self, fields: &[&str]) -> Result<Directive> {
        if fields[1] != "any" {
            self.values = fields[1].split(", ").map(str::to_owned).collect();
        }
        ensure!(!self.values.is_empty(), "{} has no keywords", self.name);
        fields
            .get(2)
            .copied()
            .unwrap_or_default()
            .clone_into(&mut self.needs);
        for flag in fields.get(3).copied().unwrap_or_default().split_whitespace() {
            match flag {
                "steady" | "hidden" => (self.changes_at_restart, self.changes_while_running) = (false, false),
                _ if flag.ends_with('%') => self.percent = Some(flag.trim_end_matches('%').parse()?),
                _ => bail!("unknown flag {flag}"),
            }
        }
        Ok(self)
    }
}

/// Reads the output of `holdfast --print-default-config`, in which each directive is a paragraph.
fn parse_sample(sample: &str) -> BTreeMap<String, Directive> {
    let used = sample.split(IGNORED_SECTION).next().unwrap_or_default();
    let parse = |paragraph: &str| {
        let (comment, lines): (Vec<&str>, Vec<&str>) = paragraph
            .lines()
            .partition(|line| *line == "#" || line.starts_with("# "));
        let comment = comment.join("").replace('#', "");
        let (name, default) = lines.first()?.trim_start_matches('#').split_once(' ')?;
        let keywords = match comment.split_once("One of: ") {
            Some((_, rest)) => rest.split('.').next()?,
            None if ["yes", "no"].contains(&default) => "yes, no",
            None => "",
        };
        let others = keywords
            .split(", ")
            .filter(|keyword| !keyword.is_empty() && *keyword != default);
        let directive = Directive {
            name: name.to_owned(),
            values: others.map(str::to_owned).collect(),
            changes_at_restart: true,
            changes_while_running: !comment.contains("Fixed at start")
                && !comment.contains("CONFIG SET needs"),
            ..Directive::default()
        };
        Some((name.to_owned(), directive))
    };
    used.split("\n\n").filter_map(parse).collect()
}

/// Returns the directives of the checked-in sample file, which a test of the server keeps equal to its table.
#[cfg(test)]
pub(super) fn of_this_commit() -> Directives {
    Directives::new(include_str!("../../../docs/reference/directives.conf")).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_directive_varies_or_has_a_reason() {
        let missing = of_this_commit().without_rule;
        assert!(
            missing.is_empty(),
            "add {missing:?} to tests/swarm/directives.txt"
        );
    }

    #[test]
    fn a_new_directive_with_keywords_varies_without_a_rule() {
        let sample = "# New. One of: a, b,\n# c. Fixed at start.\nnew-choice b\n\n# New.\nnew-flag no\n\n# New.\nnew-size 1\n";
        let directives = Directives::new(sample).unwrap();
        let new = directives
            .varying
            .iter()
            .filter(|row| row.name.starts_with("new-"));
        let found: Vec<_> = new
            .map(|row| (row.values.join(" "), row.changes_while_running))
            .collect();
        assert_eq!(found, [("a c".to_owned(), false), ("yes".to_owned(), true)]);
        assert_eq!(directives.without_rule, ["new-size"]);
    }
}
