//! Checks that compression loses no bit, and how much memory it saves.

use holdfast_storage::types::extension::ExtensionValue;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{decode, encode};
use crate::chunk::{MAX_TIMESTAMP, Sample};
use crate::series::TimeSeries;

/// Stores `samples`, and checks that the series and its RDB form return them exactly.
fn store(samples: &[Sample]) -> TimeSeries {
    let mut series = TimeSeries::default();
    samples.iter().for_each(|sample| series.samples.put(*sample));
    let bits = |sample: Sample| (sample.timestamp, sample.value.to_bits());
    for copy in [&series, &decode(&encode(series.clone())).unwrap()] {
        assert!(
            copy.samples
                .iter(0, i64::MAX)
                .map(bits)
                .eq(samples.iter().copied().map(bits))
        );
    }
    series
}

#[test]
fn regular_metrics_take_about_two_bytes_per_sample() {
    const COUNT: i64 = 20_000;
    // Each metric has a name, the jitter of its timestamps in ms, its limit in bytes with the allocator's rounding,
    // and a step from the last value.
    type Step = fn(f64, &mut SmallRng) -> f64;
    let tenths: Step = |last, rng| ((last * 10.0).round() + f64::from(rng.random_range(-3..=3))) / 10.0;
    let metrics: [(&str, i64, f64, Step); 7] = [
        ("constant", 0, 0.5, |_, _| 1.0),
        ("temperature with one decimal place", 0, 2.0, tenths),
        ("the same, with up to 3 ms of jitter", 3, 2.0, tenths),
        ("percentage from 0 to 100", 0, 2.0, |_, rng| {
            rng.random_range(0..=100).into()
        }),
        ("counter that grows by up to 1,000", 0, 2.25, |last, rng| {
            last + f64::from(rng.random_range(0..1000))
        }),
        ("noise from 0.00 to 100.00", 0, 2.75, |_, rng| {
            f64::from(rng.random_range(0..=10_000)) / 100.0
        }),
        ("noise with all 53 bits", 0, 9.0, |_, rng| rng.random()),
    ];
    for (name, jitter_ms, limit, step) in metrics {
        let (rng, mut value) = (&mut SmallRng::seed_from_u64(1), 20.0);
        let sample = |index| {
            value = step(value, rng);
            let timestamp = 1_700_000_000_000 + index * 10_000 + rng.random_range(0..=jitter_ms);
            Sample { timestamp, value }
        };
        let bytes = store(&(0..COUNT).map(sample).collect::<Vec<_>>()).memory_usage() as f64 / COUNT as f64;
        println!("{bytes:.2} bytes per sample: {name}");
        assert!(bytes <= limit, "{name}: {bytes}");
    }
}

#[test]
fn extreme_samples_keep_their_bits() {
    let rng = &mut SmallRng::seed_from_u64(1);
    let special = [
        0.0,
        -0.0,
        f64::NAN,
        f64::INFINITY,
        f64::MIN,
        f64::MAX,
        5e-324,
        1e-9,
        0.1,
        -9.2e18,
        9.3e18,
        1e15,
    ];
    for _ in 0..100 {
        let mut times: Vec<_> = (0..100)
            .map(|_| MAX_TIMESTAMP >> rng.random_range(0..64) >> rng.random_range(0..2))
            .collect();
        times.sort_unstable();
        times.dedup();
        let sample = |timestamp| Sample {
            timestamp,
            value: *[f64::from_bits(rng.random()), *special.choose(rng).unwrap()]
                .choose(rng)
                .unwrap(),
        };
        store(&times.into_iter().map(sample).collect::<Vec<_>>());
    }
}

#[test]
fn retention_frees_chunks_and_backfilling_keeps_them_half_full() {
    let (mut limited, mut backfilled) = (TimeSeries::default(), TimeSeries::default());
    limited.set_retention(1000);
    backfilled.samples.chunk_bytes = 48;
    for timestamp in 0..10_000 {
        limited
            .add(
                Sample {
                    timestamp,
                    value: 1.0,
                },
                None,
            )
            .unwrap();
        limited.free_old_chunks();
    }
    assert!(limited.samples.len() <= 2048);
    (0..1000).rev().for_each(|timestamp| {
        backfilled.samples.put(Sample {
            timestamp,
            value: 1.0,
        })
    });
    assert!(
        backfilled
            .samples
            .chunks()
            .all(|chunk| (20..=48).contains(&chunk.encoded_bytes()))
    );
}
