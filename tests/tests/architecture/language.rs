//! Counts unidiomatic phrases in comments and documentation. Each area (a crate, directory or file) has a recorded
//! count that must never increase.
//!
//! Text in backticks is exempt, so that identifiers, error messages and bad examples can be quoted.

use crate::lexer::tokenize;
use crate::workspace;

/// The expected number of unidiomatic phrases in each area. Unlisted areas must have zero.
const RECORDED: &[(&str, usize)] = &[];

/// The directories and files that are checked in addition to the crates.
const OTHER_AREAS: &[&str] = &[
    "tests",
    "docs",
    "holdfast.conf",
    "README.md",
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "CHANGELOG.md",
];

/// Banned phrases, separated by `|`, paired with a suggested replacement. A phrase that starts with `^` matches only at
/// the start of a comment or paragraph.
const PHRASES: &[(&str, &str)] = &[
    (
        "who|whoever|somebody|nobody|anybody|everybody|he|his|him",
        "a noun from the code",
    ),
    ("^the same|see there|as above", "a complete sentence"),
    ("so often", "interval"),
    ("so many", "number, limit"),
    ("anew", "again, reset"),
    ("in vain", "time out, fail"),
    ("into being", "is created"),
    ("by itself|by themselves|by himself", "automatically, alone"),
    (
        "give way|gives way|gave way|given way|giving way",
        "fail over, step down",
    ),
    ("go on|goes on|went on", "resume, continue"),
    ("hold back|holds back|held back|holding back", "throttle, delay"),
    ("what is there", "the existing value"),
];

#[test]
fn unidiomatic_phrases_only_decrease() {
    let mut areas = workspace::crates();
    areas.extend(OTHER_AREAS.iter().map(ToString::to_string));
    for (name, _) in RECORDED {
        assert!(areas.iter().any(|area| area == name), "{name} is not an area");
    }
    workspace::assert_none(areas.iter().filter_map(|area| {
        let found: Vec<_> = workspace::files(area)
            .iter()
            .filter(|path| path.ends_with(".rs") || path.ends_with(".md") || *path == "holdfast.conf")
            .flat_map(|path| findings(path, &workspace::read(path)))
            .collect();
        let recorded = RECORDED
            .iter()
            .find(|(name, _)| name == area)
            .map_or(0, |(_, count)| *count);
        workspace::ratchet(area, recorded, &found)
    }));
}

/// Returns the location of each banned phrase in one file.
fn findings(path: &str, text: &str) -> Vec<String> {
    let words = words(&prose_lines(path, text));
    let mut found = Vec::new();
    for (phrases, replacement) in PHRASES {
        for phrase in phrases.split('|') {
            let pattern = phrase.replace('^', "^ ");
            let pattern: Vec<_> = pattern.split(' ').collect();
            for window in words.windows(pattern.len()) {
                if window.iter().map(|(_, word)| word).eq(&pattern) {
                    found.push(format!("{path}:{}: {phrase} (use: {replacement})", window[0].0));
                }
            }
        }
    }
    found
}

/// Returns the comments of a Rust file, or all lines of any other file, with their line numbers.
fn prose_lines(path: &str, text: &str) -> Vec<(usize, String)> {
    if path.ends_with(".rs") {
        tokenize(text)
            .into_iter()
            .filter(|token| token.is_comment())
            .map(|token| (token.line, token.text))
            .collect()
    } else {
        (1..).zip(text.lines().map(str::to_owned)).collect()
    }
}

/// Splits text into lowercase words and punctuation marks, each with its line number. Inserts `^` before each
/// paragraph.
fn words(lines: &[(usize, String)]) -> Vec<(usize, String)> {
    let (mut words, mut next_line, mut fenced, mut quoted) = (Vec::new(), 0, false, false);
    for (number, line) in lines {
        let mut rest = line.trim_start_matches(['/', '!', '#', ' ']);
        let is_fence = rest.starts_with("```");
        fenced ^= is_fence;
        if fenced || is_fence || rest.is_empty() {
            continue;
        }
        if *number != next_line {
            words.push((*number, "^".to_owned()));
            quoted = false;
        }
        next_line = number + 1;
        while let Some(first) = rest.chars().next() {
            let length = rest
                .find(|c: char| !c.is_alphanumeric() && c != '_')
                .unwrap_or(rest.len());
            let (word, after) = rest.split_at(length.max(first.len_utf8()));
            quoted ^= first == '`';
            if !quoted {
                words.push((*number, word.to_lowercase()));
            }
            rest = after.trim_start();
        }
    }
    words
}

#[test]
fn phrases_are_found_across_lines_but_not_in_code() {
    let source =
        "/// The same, but held\n/// back. The whole `who` is the same.\nfn who() { \"// anew\" } // Anew.";
    let expected = [
        "a.rs:1: ^the same (use: a complete sentence)",
        "a.rs:3: anew (use: again, reset)",
        "a.rs:1: held back (use: throttle, delay)",
    ];
    assert_eq!(findings("a.rs", source), expected);
    assert_eq!(
        findings("a.md", "```\nwho\n```\nIt waits in vain."),
        ["a.md:4: in vain (use: time out, fail)"]
    );
}
