//! A quick, deterministic version of the fuzz targets. It runs the checks in `bodies.rs` on mutated examples.

mod bodies;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

const ROUNDS: usize = 20_000;

const QUERIES: [&str; 9] = [
    r#"hello -(big | small) ~"old town" 'x y' the -1.5"#,
    r"@t|p:(jon wor* *ld *or* w'h?\'*' %%fuzy%% $x $all) @t:''",
    r#"@c:{ new york | a\}b | "x-y" | pre* | $x | w'*' } -ismissing(@c)"#,
    "@n:[(1 +inf] | @n:[-$x] | @n>=3 @n!=$x @g:[1.5 2 $x km]",
    "(big town)=>{$weight: 2; $slop: 1; $inorder: true} @p:jon=>{$phonetic:true}",
    "(@c:{x})=>[KNN 3 @v $x EF_RUNTIME $x HYBRID_POLICY BATCHES AS d]",
    "*=>[KNN $x @v $x]=>{$yield_distance_as: d}",
    "@v:[VECTOR_RANGE 0.5 $x]=>{$epsilon: 0.1; $yield_distance_as: d}",
    "我喜欢，编程* Été a\\-b\n",
];

const DEFINITIONS: [&str; 5] = [
    "i ON JSON PREFIX 2 a: b: FILTER 1 LANGUAGE german SCORE 0.3 STOPWORDS 2 É x NOHL SCHEMA $.a AS a TAG",
    "i TEMPORARY 9 SCHEMA a TEXT WEIGHT 2 NOSTEM PHONETIC dm:en SORTABLE UNF b TAG SEPARATOR ; INDEXEMPTY",
    "i SCHEMA sortable AS text TEXT SORTABLE as AS as NUMERIC NOINDEX weight GEO INDEXMISSING",
    "i SCHEMA v VECTOR HNSW 10 TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2 M 8 EPSILON 0.5",
    "i SCHEMA v VECTOR FLAT 8 TYPE INT8 DIM 4 DISTANCE_METRIC IP BLOCK_SIZE 8",
];

#[test]
fn queries() {
    let mut rng = SmallRng::seed_from_u64(1);
    for _ in 0..ROUNDS {
        let mut data = mutated(&QUERIES, &mut rng);
        data.insert(0, rng.random());
        bodies::query(&data);
    }
}

#[test]
fn definitions() {
    let mut rng = SmallRng::seed_from_u64(2);
    for _ in 0..ROUNDS {
        bodies::definition(&mutated(&DEFINITIONS, &mut rng));
    }
}

/// Returns an example with up to three random changes.
fn mutated(examples: &[&str], rng: &mut SmallRng) -> Vec<u8> {
    let example = |rng: &mut SmallRng| examples.choose(rng).expect("there are examples").as_bytes();
    let mut data = example(rng).to_vec();
    for _ in 0..rng.random_range(0..4) {
        let at = rng.random_range(0..=data.len());
        let until = rng.random_range(at..=data.len().min(at + 12));
        match rng.random_range(0..5) {
            0 => drop(data.drain(at..until)),
            1 => data.truncate(at),
            2 => data.insert(at, rng.random()),
            3 => data.insert(
                at,
                *b"\\\"'$%()*-:@[]{|}~ 9".choose(rng).expect("there are bytes"),
            ),
            _ => {
                let other = example(rng);
                data.splice(
                    at..until,
                    other[rng.random_range(0..other.len())..].iter().copied(),
                );
            }
        }
    }
    data
}
