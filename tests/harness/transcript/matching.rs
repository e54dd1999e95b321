//! Matches the lines of a reply against the expected lines of a transcript.

use super::file::{ANY_ORDER, CLOSED, NO_REPLY, UNTIL, WAITS};

/// Returns `true` if this is the first line of a reply. Returns `false` for a nested element, and for a modifier line
/// such as `(any order)`.
pub(super) fn is_reply_head(line: &str) -> bool {
    !line.starts_with(' ') && ![ANY_ORDER, CLOSED, NO_REPLY, UNTIL, WAITS].contains(&line)
}

/// Returns `true` if the actual lines match the expected lines.
pub(super) fn matches(expected: &[String], actual: &[String]) -> bool {
    first_difference(expected, actual).is_none()
}

/// Compares `actual` with `expected`, and describes the first line that differs. In `expected`, a modifier line such as
/// `(any order)` applies to the reply that follows it.
pub(super) fn first_difference(expected: &[String], actual: &[String]) -> Option<String> {
    let mut actual = groups(actual, false).into_iter();
    let mut any_order = false;
    for wanted in groups(expected, false) {
        match wanted[0].as_str() {
            ANY_ORDER => any_order = true,
            UNTIL => {}
            _ => {
                let Some(got) = actual.next() else {
                    return Some(NO_REPLY.to_owned());
                };
                if let Some(difference) = reply_difference(&wanted, &got, any_order) {
                    return Some(difference);
                }
                any_order = false;
            }
        }
    }
    actual.next().map(|extra| extra[0].clone())
}

/// Compares one reply or element. Neither list of lines may be empty.
fn reply_difference(wanted: &[String], got: &[String], any_order: bool) -> Option<String> {
    let (head, found) = (wanted[0].trim_start(), got[0].trim_start());
    if !line_matches(head, got) {
        // A wildcard usually stands for a value that changes between runs. Omit that value from the message, so that a
        // recorded mismatch has the same text in every run.
        let volatile = is_wildcard(head) && !found.starts_with('-');
        return Some(if volatile {
            format!("not {head}")
        } else {
            found.to_owned()
        });
    }
    if is_wildcard(head) {
        return None;
    }
    if any_order {
        return (!unordered(&wanted[1..], &got[1..], is_map(head))).then(|| "(other elements)".to_owned());
    }
    let (wanted, got) = (groups(&wanted[1..], false), groups(&got[1..], false));
    if wanted.len() != got.len() {
        return Some(found.to_owned());
    }
    wanted
        .iter()
        .zip(&got)
        .enumerate()
        .find_map(|(index, (wanted, got))| {
            reply_difference(wanted, got, false).map(|difference| format!("[{index}] {difference}"))
        })
}

fn unordered(wanted: &[String], got: &[String], pairs: bool) -> bool {
    let sorted = |lines| {
        let mut groups = groups(lines, pairs);
        groups.sort();
        groups
    };
    sorted(wanted) == sorted(got)
}

/// Splits the lines into groups, with one group for each array element or map entry.
fn groups(mut lines: &[String], pairs: bool) -> Vec<Vec<String>> {
    let mut groups = Vec::new();
    while !lines.is_empty() {
        let mut length = group_length(lines);
        if pairs && length < lines.len() {
            length += group_length(&lines[length..]);
        }
        let (group, rest) = lines.split_at(length);
        groups.push(group.to_vec());
        lines = rest;
    }
    groups
}

/// Returns the number of lines in the first group. A group is one line plus the more deeply indented lines below it.
fn group_length(lines: &[String]) -> usize {
    let Some((first, rest)) = lines.split_first() else {
        return 0;
    };
    let depth = indentation(first);
    1 + rest.iter().take_while(|line| indentation(line) > depth).count()
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start_matches(' ').len()
}

fn is_map(head: &str) -> bool {
    head.trim_start().starts_with('%')
}

/// Returns `true` if the line is a wildcard for a whole reply.
fn is_wildcard(line: &str) -> bool {
    line == "(any)"
        || ["(integer ", "(error ", "(text "]
            .iter()
            .any(|form| line.starts_with(form))
}

fn line_matches(wanted: &str, got: &[String]) -> bool {
    let Some(first) = got.first() else { return false };
    let first = first.trim_start();
    let form = |name: &str| wanted.strip_prefix(name).and_then(|rest| rest.strip_suffix(')'));
    if wanted == "(any)" {
        return is_reply_head(first);
    }
    if let Some(range) = form("(integer ") {
        let bounds = range
            .split_once("..")
            .and_then(|(low, high)| Some((low.parse().ok()?, high.parse().ok()?)));
        let number: Option<i64> = first.strip_prefix(':').and_then(|number| number.parse().ok());
        return bounds
            .zip(number)
            .is_some_and(|((low, high), number): ((i64, i64), i64)| low <= number && number <= high);
    }
    if let Some(code) = form("(error ") {
        return first
            .strip_prefix('-')
            .is_some_and(|text| text == code || text.starts_with(&format!("{code} ")));
    }
    if let Some(part) = form("(text ") {
        return first.starts_with(['+', '"', '=']) && first.contains(part);
    }
    wanted == first
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(expected: &str, actual: &str) -> bool {
        let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
        matches(&lines(expected), &lines(actual))
    }

    #[test]
    fn replies_match_line_by_line() {
        assert!(check("*2\n  :1\n  *1\n    +a", "*2\n  :1\n  *1\n    +a"));
        assert!(!check("*2\n  :1\n  :2", "*2\n  :2\n  :1"));
        assert!(!check(":1", ":1\n:2"));
        assert!(!check(":1\n:2", ":1"));
    }

    #[test]
    fn wildcards_match() {
        assert!(check("*2\n  (any)\n  (integer 1..5)", "*2\n  *1\n    :9\n  :5"));
        assert!(!check("(integer 1..5)", ":6"));
        assert!(check("(error ERR)", "-ERR whatever"));
        assert!(!check("(error ERR)", "-WRONGTYPE x"));
        assert!(check("(text b c)", "\"a b c\""));
        assert!(!check("(any)", "(closed)"));
    }

    #[test]
    fn any_order_compares_elements_as_wholes() {
        assert!(check(
            "(any order)\n*2\n  *1\n    :1\n  :2",
            "*2\n  :2\n  *1\n    :1"
        ));
        assert!(check(
            "(any order)\n%2\n  :1\n  :2\n  :3\n  :4",
            "%2\n  :3\n  :4\n  :1\n  :2"
        ));
        assert!(!check(
            "(any order)\n%2\n  :1\n  :2\n  :3\n  :4",
            "%2\n  :1\n  :4\n  :3\n  :2"
        ));
        assert!(check("(any order)\n*1\n  :1\n+x", "*1\n  :1\n+x"));
    }
}
