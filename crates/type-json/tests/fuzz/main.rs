//! A quick, deterministic version of the fuzz targets. It runs the checks in `bodies.rs` on mutated inputs.

mod bodies;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const ROUNDS: usize = 5_000;

#[test]
fn json_text() {
    let seeds = [
        bodies::DOCUMENT,
        r#" [ "\ud83d\ude00\u0000\/" , -0, 1E+308, 0.1e-320, -9223372036854775809 ] "#,
        "{\"a\":1,\"a\":false}",
    ];
    run(&seeds, bodies::text);
}

#[test]
fn json_path() {
    let seeds = [
        r#"$..a[0,-1,'b',"\u00e9",::-2,1:9007199254740991].*"#,
        r#"$.a[?(@.a == 'ab' || !(@ <= -2.5e0 && $.b)) && @.a =~ @.b]"#,
        r"$..[?match(@, '[\\p{Zs}.]\\P{Zl}?') || search(@.a, '(a|b){2}') || length(value(@.*)) > count(@..[?@])]",
        "b.a.b",
        ".[0]..é",
    ];
    run(&seeds, bodies::path);
}

fn run(seeds: &[&str], body: fn(&[u8])) {
    let rng = &mut SmallRng::seed_from_u64(1);
    for _ in 0..ROUNDS {
        let mut data = seeds.choose(rng).expect("there are seeds").as_bytes().to_vec();
        for _ in 0..rng.random_range(0..4) {
            let start = rng.random_range(0..=data.len());
            let end = rng.random_range(start..=data.len().min(start + 6));
            let other = seeds.choose(rng).expect("there are seeds").as_bytes();
            let copied = other
                .iter()
                .skip(rng.random_range(0..other.len()))
                .take(rng.random_range(0..6));
            if rng.random_ratio(1, 5) {
                data.insert(start, rng.random());
            } else {
                data.splice(start..end, copied.copied());
            }
        }
        body(&data);
    }
}
