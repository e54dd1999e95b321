//! Sends mutated commands and payloads. Nothing may panic, and the replica must stay equal.

use holdfast_storage::data::{Collection, Data, Expiry};
use holdfast_storage::effects::{Effects, Event};
use holdfast_storage::keyspace::StripeSet;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{Fixture, decode, encode, series};
use crate::series::TimeSeries;

const COMMANDS: &[&str] = &[
    "ts.create a RETENTION 50 CHUNK_SIZE 48 DUPLICATE_POLICY last IGNORE 1 1 LABELS l v",
    "ts.add b 3 1.5 ON_DUPLICATE sum LABELS l w m v",
    "ts.add c * 2",
    "ts.createrule a b AGGREGATION twa 10 3",
    "ts.createrule a c AGGREGATION var.s 7",
    "ts.madd a 1 1 a 25 2 b 20 3 a 7 nan c 9 4 a 40 5",
    "ts.incrby a 1 TIMESTAMP 60",
    "ts.decrby a 1",
    "ts.alter a RETENTION 5 LABELS l x",
    "ts.del a 5 30",
    "ts.deleterule a b",
    "ts.createrule b c AGGREGATION sum 2",
    "ts.get b LATEST",
    "ts.info b DEBUG",
    "ts.read a $ BLOCK 1 2 MAX_COUNT 3",
    "ts.range b 0 99 LATEST FILTER_BY_VALUE 0 9 ALIGN 1 AGGREGATION twa,last 3 BUCKETTIMESTAMP + EMPTY",
    "ts.revrange a - + FILTER_BY_TS 1 25 COUNT 2 ALIGN 4 AGGREGATION min 5 EMPTY",
    "ts.nrevrange 2 a b 0 50 LATEST COUNT 3 AGGREGATION avg,max countnan 10",
    "ts.mrange 0 + LATEST SELECTED_LABELS l AGGREGATION sum 4 FILTER l=(v,w) m!=x GROUPBY l REDUCE std.p",
    "ts.mget LATEST WITHLABELS FILTER l=w",
    "ts.querylabels VALUES l FILTER l=v",
    "ts.queryindex l=v m=",
];
const WORDS: &[&str] = &[
    "a",
    "b",
    "c",
    "",
    "0",
    "1",
    "-1",
    "33",
    "nan",
    "inf",
    "-inf",
    "1e308",
    "*",
    "+",
    "=",
    "l=(",
    "l=\"",
    "LATEST",
    "4611686018427387904",
    "9223372036854775806",
    "9223372036854775807",
];

fn check_copies(fixture: &Fixture) {
    ["a", "b", "c"]
        .into_iter()
        .for_each(|key| fixture.check_copies(key));
}

#[test]
fn mutated_commands_do_no_harm() {
    let rng = &mut SmallRng::seed_from_u64(1);
    for _ in 0..150 {
        let mut fixture = Fixture::new();
        for step in 0..3 * COMMANDS.len() {
            let mut words: Vec<_> = COMMANDS[step % COMMANDS.len()].split(' ').collect();
            while words.len() > 1 && rng.random_bool(0.4) {
                let at = rng.random_range(1..words.len());
                match rng.random_range(0..8) {
                    0 => words.truncate(at),
                    _ => words[at] = WORDS.choose(rng).unwrap(),
                }
            }
            fixture.run(&words.join(" "));
        }
        check_copies(&fixture);
    }
}

#[test]
fn a_damaged_payload_is_refused_or_gives_a_series_that_can_be_used() {
    let prepared = || {
        let mut fixture = Fixture::new();
        COMMANDS[..7].iter().for_each(|line| drop(fixture.run(line)));
        fixture
    };
    let mut accepted = 0;
    for key in ["a", "b"] {
        let bytes = encode(series(&prepared().primary, key).unwrap());
        for position in 0..bytes.len() {
            assert!(decode(&bytes[..position]).is_none());
            for byte in [0, b'a', b'b', 0xff] {
                let mut damaged = bytes.clone();
                damaged[position] = byte;
                let Some(forged) = decode(&damaged) else { continue };
                let mut fixture = prepared();
                restore(&fixture, key, &forged);
                COMMANDS.iter().for_each(|line| drop(fixture.run(line)));
                check_copies(&fixture);
                accepted += 1;
            }
        }
    }
    assert!(accepted > 50);
}

fn restore(fixture: &Fixture, key: &str, series: &TimeSeries) {
    for keyspace in [&fixture.primary, &fixture.replica] {
        let (locked, effects) = (&mut keyspace.lock(&StripeSet::All), &mut Effects::default());
        let value = series.clone().into_value();
        Data::new(locked, 0, 0, effects, &mut SmallRng::seed_from_u64(1)).set(
            key.as_bytes(),
            value,
            Expiry::Clear,
            Event::SET,
        );
    }
}
