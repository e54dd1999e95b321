//! Tests the filter that extracts the commands for migrating slots from the log.

use holdfast_cluster::migration::filter::{NoPart, SlotFilter};
use holdfast_cluster_state::SlotSet;
use holdfast_resp::{CommandDecoder, DecodeLimits, DecodeScratch, encode_command};
use proptest::prelude::*;

/// Creates a filter for slot 15495, the slot of `{a}`. `{b}` is in slot 3300.
fn filter_for_tag_a() -> SlotFilter {
    crate::registry();
    SlotFilter::new(SlotSet::from_iter([15495]), 0)
}

fn log(lines: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for line in lines {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        encode_command(&mut bytes, &words);
    }
    bytes
}

fn lines(mut bytes: &[u8]) -> Vec<String> {
    let (mut decoder, mut scratch) = (CommandDecoder::new(), DecodeScratch::default());
    let mut lines = Vec::new();
    while let Some(frame) = decoder
        .next(&mut bytes, &mut scratch, &DecodeLimits::default())
        .unwrap()
    {
        let words: Vec<_> = frame
            .iter()
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .collect();
        lines.push(words.join(" "));
    }
    lines
}

fn part(commands: &[&str]) -> Result<Vec<String>, NoPart> {
    let (mut filter, mut out) = (filter_for_tag_a(), Vec::new());
    filter.take(&log(commands), &mut out)?;
    assert!(filter.is_between_commands());
    Ok(lines(&out))
}

#[test]
fn only_commands_about_the_slots_are_kept() {
    let kept = part(&[
        "SELECT 0",
        "SET {a}1 x",
        "SET {b}1 x",
        "PING",
        "REPLCONF GETACK *",
        "PUBLISH a x",
        "SPUBLISH a x",
        "FUNCTION DELETE a",
        "SCRIPT FLUSH",
        "ZADD {a}z 1 m",
        "XGROUP CREATE {a}s g 0 MKSTREAM",
        "XGROUP CREATE {b}s g 0 MKSTREAM",
    ]);
    let wanted = [
        "SELECT 0",
        "SET {a}1 x",
        "ZADD {a}z 1 m",
        "XGROUP CREATE {a}s g 0 MKSTREAM",
    ];
    assert_eq!(kept.unwrap(), wanted);
}

#[test]
fn a_database_is_selected_where_it_changes_for_the_part() {
    let kept = part(&[
        "SET {a}1 x",
        "SELECT 3",
        "SET {b}1 x",
        "SELECT 0",
        "SET {a}2 x",
        "SELECT 3",
        "SET {a}3 x",
    ]);
    let wanted = ["SELECT 0", "SET {a}1 x", "SET {a}2 x", "SELECT 3", "SET {a}3 x"];
    assert_eq!(kept.unwrap(), wanted);
}

#[test]
fn transaction_stays_atomic() {
    let kept = part(&[
        "MULTI",
        "SET {b}1 x",
        "EXEC", // the whole transaction is filtered out
        "MULTI",
        "SET {b}1 x",
        "SET {a}1 x",
        "SELECT 2",
        "SET {a}2 x",
        "EXEC",
        "SET {a}3 x",
    ]);
    let wanted = [
        "MULTI",
        "SELECT 0",
        "SET {a}1 x",
        "SELECT 2",
        "SET {a}2 x",
        "EXEC",
        "SET {a}3 x",
    ];
    assert_eq!(kept.unwrap(), wanted);
}

#[test]
fn a_transaction_without_a_part_selects_nothing() {
    let kept = part(&[
        "MULTI",
        "SELECT 5",
        "SET {b}1 x",
        "EXEC",
        "SELECT 1",
        "SET {a}1 x",
    ]);
    assert_eq!(kept.unwrap(), ["SELECT 1", "SET {a}1 x"]);
}

#[test]
fn unfilterable_command_is_an_error() {
    for whole in ["FLUSHALL", "FLUSHDB ASYNC", "SWAPDB 0 1"] {
        assert!(matches!(part(&[whole]), Err(NoPart::Whole(_))), "{whole}");
    }
    for straddles in [
        "MSET {a}1 x {b}1 y",
        "RENAME {a}1 {b}1",
        "COPY {b}1 {a}1",
        "SMOVE {a}1 {b}1 m",
    ] {
        assert!(
            matches!(part(&[straddles]), Err(NoPart::Straddles(_))),
            "{straddles}"
        );
    }
    assert!(matches!(part(&["NEVERHEARD {a}1"]), Err(NoPart::Unknown(_))));
    assert!(matches!(
        filter_for_tag_a().take(b"*1\r\nx\r\n", &mut Vec::new()),
        Err(NoPart::Malformed(_))
    ));
}

#[test]
fn multi_key_deletion_is_split_by_slot() {
    let kept = part(&["DEL {a}1 {b}1 {a}2", "UNLINK {b}1 {b}2", "UNLINK {a}3 {b}3"]);
    assert_eq!(kept.unwrap(), ["SELECT 0", "DEL {a}1 {a}2", "DEL {a}3"]);
}

#[test]
fn incomplete_transaction_is_not_emitted() {
    let (mut filter, mut out) = (filter_for_tag_a(), Vec::new());
    filter.take(&log(&["MULTI", "SET {a}1 x"]), &mut out).unwrap();
    assert!(out.is_empty() && !filter.is_between_commands());
    filter.take(&log(&["EXEC"]), &mut out).unwrap();
    assert_eq!(lines(&out), ["MULTI", "SELECT 0", "SET {a}1 x", "EXEC"]);
    assert!(filter.is_between_commands());
}

proptest! {
    /// Checks that the filter's output is the same however the log is split into chunks.
    #[test]
    fn chunk_boundaries_do_not_matter(
        picks in proptest::collection::vec(0usize..8, 0..40),
        cuts in proptest::collection::vec(1usize..50, 1..60),
    ) {
        let kinds = [
            "SET {a}1 x", "SET {b}1 x", "SELECT 1", "SELECT 0", "DEL {a}1 {b}1", "MULTI SET", "HSET {a}h f v", "PING",
        ];
        let mut commands = Vec::new();
        for pick in picks {
            match kinds[pick] {
                "MULTI SET" => commands.extend(["MULTI", "SET {a}2 y", "SET {b}2 y", "EXEC"]),
                one => commands.push(one),
            }
        }
        let bytes = log(&commands);
        let whole = part(&commands).unwrap();
        let (mut filter, mut out) = (filter_for_tag_a(), Vec::new());
        let (mut rest, mut sizes) = (bytes.as_slice(), cuts.iter().cycle());
        while !rest.is_empty() {
            let (piece, left) = rest.split_at((*sizes.next().unwrap()).min(rest.len()));
            filter.take(piece, &mut out).unwrap();
            rest = left;
        }
        prop_assert_eq!(lines(&out), whole);
    }
}
