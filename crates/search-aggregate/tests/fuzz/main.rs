//! Short, deterministic fuzz tests. They run each fuzz target on a few thousand mutated inputs.
//!
//! Set `HOLDFAST_WRITE_SEEDS=DIR` to write the seed inputs to DIR/TARGET for cargo-fuzz.

mod bodies;

use std::path::Path;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const ROUNDS: usize = 20_000;

const EXPRESSIONS: [&str; 6] = [
    "!exists(@a) || (@b + 1.5e3) * -2 ^ 3 % 4 >= @c && @a != 'it\\'s'",
    "format('%s %% %s', substr(upper(@a), -3, 2), contains(@a, ''))",
    "case(strlen(@a), split(@a, ',', ' '), to_number(to_str(null)))",
    "timefmt(month(253402207200) - 1, '%c %10Y %-d %.3f %:z %Q %G-%V %^a %s %C')",
    "parsetime('9999-12-30 23:59:60 -0100 365 52 7', '%F %T %z %j %U %u')",
    "geodistance('1,2', dayofyear(@b), log(-inf))",
];

/// Byte sequences that random mutation would rarely produce.
const FRAGMENTS: [&[u8]; 8] = [
    b"(",
    b"%",
    b"-",
    b"0",
    b"999",
    b"inf",
    b"9223372036854775807",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
];

#[test]
fn mutated_expressions_are_evaluated_or_refused() {
    run(
        "aggregate_expression",
        &EXPRESSIONS.map(Vec::from),
        bodies::expression,
    );
}

#[test]
fn mutated_steps_are_run_or_refused() {
    run("aggregate_steps", &bodies::COMMANDS.map(Vec::from), bodies::steps);
}

#[test]
fn mutated_partial_results_are_merged_or_refused() {
    run("aggregate_partial", &bodies::partial_seeds(), bodies::partial);
}

fn run(target: &str, seeds: &[Vec<u8>], body: fn(&[u8])) {
    write_seeds(target, seeds);
    let mut rng = SmallRng::seed_from_u64(20);
    for seed in seeds.iter().cycle().take(ROUNDS) {
        let mut data = seed.clone();
        for _ in 0..rng.random_range(1..4) {
            mutate(&mut data, &mut rng);
        }
        assert!(
            std::panic::catch_unwind(|| body(&data)).is_ok(),
            "{}",
            data.escape_ascii()
        );
    }
}

/// Replaces up to three bytes with nothing, a random byte, another part of the data, or a fragment.
fn mutate(data: &mut Vec<u8>, rng: &mut SmallRng) {
    let mut range = |longest: usize| {
        let start = rng.random_range(0..=data.len());
        start..rng.random_range(start..=data.len().min(start + longest))
    };
    let (target, source) = (range(3), range(20));
    let replacement = match rng.random_range(0..4) {
        0 => Vec::new(),
        1 => vec![rng.random()],
        2 => data[source].to_vec(),
        _ => FRAGMENTS.choose(rng).expect("there are fragments").to_vec(),
    };
    data.splice(target, replacement);
}

fn write_seeds(target: &str, seeds: &[Vec<u8>]) {
    if let Some(dir) = std::env::var_os("HOLDFAST_WRITE_SEEDS") {
        let dir = Path::new(&dir).join(target);
        std::fs::create_dir_all(&dir).expect("the directory can be created");
        for (number, seed) in seeds.iter().enumerate() {
            std::fs::write(dir.join(format!("seed-{number}")), seed).expect("a seed can be written");
        }
    }
}
