//! Generates the documents of the search benchmark: products with a text, two tags and two numbers.

use std::sync::LazyLock;

use anyhow::Result;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::traffic::RequestWords;

pub(super) const INDEX: &str = "products";
pub(super) const FIELDS: [&str; 5] = ["title", "category", "brand", "price", "stock"];

pub(super) const DEFINITION: &str =
    "ON HASH PREFIX 1 product: SCHEMA title TEXT category TAG brand TAG price NUMERIC stock NUMERIC";
/// The index definition for Kvrocks. It omits `title`, because Kvrocks does not support text fields.
pub(super) const KVROCKS_DEFINITION: &str =
    "ON HASH PREFIX 1 product: SCHEMA category TAG brand TAG price NUMERIC stock NUMERIC";

pub(super) const DESCRIPTION: &str = "Each hash has a text of 10 words from a vocabulary of 50,000 with Zipf's \
    distribution, two tags with 20 and 1,000 values, and two numbers. Kvrocks cannot index the text.";

const VOCABULARY: u32 = 50_000;
const TITLE_WORDS: usize = 10;

/// The cumulative word frequencies. The word of rank `r` has frequency `1 / r`.
static CUMULATIVE_FREQUENCIES: LazyLock<Vec<f64>> = LazyLock::new(|| {
    let add = |sum: &mut f64, rank| {
        *sum += 1.0 / f64::from(rank);
        Some(*sum)
    };
    (1..=VOCABULARY).scan(0.0, add).collect()
});

pub(super) struct ProductHash {
    pub(super) title: String,
    pub(super) category: String,
    pub(super) brand: String,
    pub(super) price: u64,
    pub(super) stock: u64,
}

impl ProductHash {
    /// Builds a product. `value` receives an index into [`FIELDS`] and returns that field's value.
    pub(super) fn parse(value: impl Fn(usize) -> Result<String>) -> Result<Self> {
        Ok(Self {
            title: value(0)?,
            category: value(1)?,
            brand: value(2)?,
            price: value(3)?.parse()?,
            stock: value(4)?.parse()?,
        })
    }

    pub(super) fn words(&self) -> impl Iterator<Item = &str> {
        self.title.split(' ')
    }

    pub(super) fn has_word(&self, word: &str) -> bool {
        self.words().any(|other| other == word)
    }
}

/// Returns an HSET that writes all fields of product `number`. `seed` determines the values.
pub(super) fn write(number: u64, seed: u64) -> RequestWords {
    let mut rng = SmallRng::seed_from_u64(seed);
    let values = [
        [(); TITLE_WORDS].map(|()| word(&mut rng)).join(" "),
        format!("category{}", rng.random_range(0..20)),
        format!("brand{}", rng.random_range(0..1000)),
        rng.random_range(0..100_000).to_string(),
        rng.random_range(0..1000).to_string(),
    ];
    hset(number, FIELDS.into_iter().zip(values))
}

/// Returns an HSET that writes only the stock of product `number`.
pub(super) fn write_stock(number: u64, seed: u64) -> RequestWords {
    let stock = SmallRng::seed_from_u64(seed).random_range(0..1000);
    hset(number, [("stock", stock.to_string())])
}

fn hset(number: u64, fields: impl IntoIterator<Item = (&'static str, String)>) -> RequestWords {
    let mut words = vec!["HSET".into(), format!("product:{number}").into()];
    words.extend(
        fields
            .into_iter()
            .flat_map(|(name, value)| [name.into(), value.into()]),
    );
    words
}

fn word(rng: &mut SmallRng) -> String {
    let sums = &*CUMULATIVE_FREQUENCIES;
    let point = rng.random_range(0.0..sums[sums.len() - 1]);
    format!("word{}", sums.partition_point(|&sum| sum < point) + 1)
}
