//! Generates vectors, and measures the recall of VSIM on them.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::client::Client;
use crate::reply::Reply;

const CLUSTERS: u64 = 20;
const INTRINSIC_DIMENSIONS: usize = 32;

/// Generates reproducible vectors that resemble real embeddings. The vectors form overlapping clusters and lie close to
/// a subspace, which has 32 dimensions by default.
#[derive(Debug)]
pub struct Embeddings {
    basis: Vec<[f32; INTRINSIC_DIMENSIONS]>,
    subspace: usize,
}

impl Embeddings {
    /// Creates a source of vectors with `dimensions` components.
    pub fn new(dimensions: usize) -> Self {
        let mut rng = SmallRng::seed_from_u64(u64::MAX);
        Self {
            basis: (0..dimensions).map(|_| point(&mut rng)).collect(),
            subspace: INTRINSIC_DIMENSIONS,
        }
    }

    /// Reduces the number of dimensions of the subspace.
    #[must_use]
    pub fn subspace(mut self, dimensions: usize) -> Self {
        self.subspace = self.subspace.min(dimensions);
        self
    }

    /// Builds one command for each number. In `template`, `{n}` is the number and `{vector}` is its FP32 blob.
    pub fn commands(&self, template: &str, numbers: Range<u64>) -> Vec<Vec<Vec<u8>>> {
        let argument = |word: &str, n: u64| match word {
            "{vector}" => self.vector(n).into_iter().flat_map(f32::to_le_bytes).collect(),
            _ => word.replace("{n}", &n.to_string()).into_bytes(),
        };
        numbers
            .map(|n| {
                template
                    .split_whitespace()
                    .map(|word| argument(word, n))
                    .collect()
            })
            .collect()
    }

    /// Sends [`Embeddings::commands`] and returns the replies.
    ///
    /// # Errors
    /// Fails if a reply is an error.
    pub fn run(&self, client: &mut Client, template: &str, numbers: Range<u64>) -> Result<Vec<Reply>> {
        let mut replies = Vec::new();
        for batch in self.commands(template, numbers).chunks(100) {
            replies.extend(client.pipeline(batch)?);
        }
        let error = replies.iter().find(|reply| reply.is_error());
        ensure!(error.is_none(), "{template}: {error:?}");
        Ok(replies)
    }

    /// Returns the recall of a top-10 search with the default EF (search effort). A result is a hit if it scores at
    /// least as high as the tenth result of an exact search. Scores are compared instead of names, because binary
    /// vectors often tie.
    ///
    /// # Errors
    /// Fails if `key` does not hold at least ten vectors.
    pub fn recall(&self, client: &mut Client, key: &str, queries: Range<u64>) -> Result<f64> {
        let search = format!("VSIM {key} FP32 {{vector}} WITHSCORES");
        let found = self.run(client, &search, queries.clone())?;
        let exact = self.run(client, &format!("{search} TRUTH"), queries)?;
        let mut hits = 0;
        for (found, exact) in found.iter().zip(&exact) {
            let tenth = scores(exact).nth(9).context("fewer than ten results")?;
            hits += scores(found).filter(|&score| score >= tenth).count();
        }
        Ok(hits as f64 / (10 * exact.len()) as f64)
    }

    /// Returns the vector with this number.
    pub fn vector(&self, number: u64) -> Vec<f32> {
        let center = point(&mut SmallRng::seed_from_u64(number % CLUSTERS));
        let mut rng = SmallRng::seed_from_u64(number + CLUSTERS);
        let offset = point(&mut rng);
        let component = |row: &[f32; INTRINSIC_DIMENSIONS]| {
            let signal: f32 = (0..self.subspace)
                .map(|i| row[i] * (center[i] / 2.0 + offset[i]))
                .sum();
            signal + rng.random_range(-0.5..0.5_f32)
        };
        self.basis.iter().map(component).collect()
    }
}

fn point(rng: &mut SmallRng) -> [f32; INTRINSIC_DIMENSIONS] {
    std::array::from_fn(|_| rng.random_range(-1.0..1.0))
}

fn scores(reply: &Reply) -> impl Iterator<Item = f64> {
    let items = reply.elements().unwrap_or_default().into_iter();
    items
        .skip(1)
        .step_by(2)
        .filter_map(|score| score.text()?.parse().ok())
}
