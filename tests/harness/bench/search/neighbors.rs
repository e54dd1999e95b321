//! Measures build time, recall and speed of vector indexes. The benchmark computes the exact neighbors itself.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::traffic::{
    CommandFlow, RequestWords, StepResult, build_index, checked, elements, latencies, run, scan,
};
use super::{NO_VALUE, SearchBenchmark, table};
use crate::bench::samples::number;
use crate::server::{Role, Server};
use crate::vectors::Embeddings;

const DIMENSIONS: usize = 128;
/// Number of dimensions of the subspace that the vectors lie near. It mimics the SIFT data set, whose local intrinsic
/// dimension is about 20 (Aumüller and Ceccarello, arXiv:1907.07387).
const SUBSPACE: usize = 24;
const K: usize = 10;
const MAX_QUERIES: u64 = 200;
const CONNECTIONS: usize = 8;
const EF_RUNTIMES: [usize; 5] = [10, 20, 50, 200, 400];

/// Number of values of the `bucket` field, which the filters test. A vector's bucket is independent of its position.
const BUCKETS: u64 = 100;
/// For each filter, the number of buckets that it accepts. The first filter accepts all vectors.
const FILTERS: [u64; 3] = [BUCKETS, 10, 1];

/// The vectors in one server, and the queries with their exact answers.
struct VectorData<'a> {
    benchmark: &'a SearchBenchmark,
    embeddings: Embeddings,
    /// True for Kvrocks, which supports only FLOAT64 vectors.
    is_float64: bool,
    queries: Vec<Vec<f32>>,
    /// For each filter, the neighbors of each query.
    exact: [Vec<ExactNeighbors>; FILTERS.len()],
}

/// The nearest vectors found so far, as (distance, vector number) pairs with the nearest first.
#[derive(Clone, Default)]
struct ExactNeighbors(Vec<(f32, u64)>);

pub(super) fn measure(benchmark: &SearchBenchmark, with_kvrocks: bool) -> Result<String> {
    let (mut builds, mut searches) = (Vec::new(), Vec::new());
    measure_holdfast(benchmark, &mut builds, &mut searches)?;
    if with_kvrocks {
        measure_kvrocks(benchmark, &mut builds, &mut searches)?;
    }
    Ok(format!(
        "### Vectors\n\nThe vectors are synthetic and have {DIMENSIONS} dimensions. Like those of the SIFT data set, \
         they have a low intrinsic dimension: they form overlapping clusters near a subspace of {SUBSPACE} dimensions. \
         The metric is L2, M is 16 and EF_CONSTRUCTION is 200. Holdfast indexes existing keys with FLOAT32. Kvrocks \
         has only FLOAT64, and indexes the keys while they are written, until a time limit.\n\n{}\n\
         The latency is measured with one client, and the rate with {CONNECTIONS}.\n\n{}",
        table(
            &[
                "index",
                "vectors",
                "build time, s",
                "vectors per second",
                "bytes per vector"
            ],
            &builds
        ),
        table(
            &["search", "recall@10", "median, ms", "queries per second"],
            &searches
        )
    ))
}

fn measure_holdfast(
    benchmark: &SearchBenchmark,
    builds: &mut Vec<Vec<String>>,
    searches: &mut Vec<Vec<String>>,
) -> Result<()> {
    let count = benchmark.vectors;
    eprintln!("Loading and indexing {count} vectors in Holdfast");
    let server = benchmark.start(Role::Subject)?;
    let mut data = VectorData::new(benchmark, false);
    CommandFlow::BULK.send(&server, count, |n| data.write(n))?;
    for algorithm in ["HNSW", "FLAT"] {
        let definition = definition(&format!("{algorithm} 6 TYPE FLOAT32"));
        let build = build_index(&mut server.connect()?, algorithm, &definition, count)?;
        let bytes = (build.bytes / count).to_string();
        builds.push(build_row(&format!("Holdfast {algorithm}"), build.step, bytes));
    }
    data.find_exact_neighbors(count);
    searches.push(data.search_row(&server, "HNSW, default EF_RUNTIME", "HNSW", 0, "")?);
    for ef in EF_RUNTIMES {
        let option = format!(" EF_RUNTIME {ef}");
        searches.push(data.search_row(&server, &format!("HNSW,{option}"), "HNSW", 0, &option)?);
    }
    for (filter, buckets) in FILTERS.into_iter().enumerate().skip(1) {
        let name = format!("HNSW, filter that accepts {} %", 100 * buckets / BUCKETS);
        searches.push(data.search_row(&server, &name, "HNSW", filter, "")?);
    }
    searches.push(data.search_row(&server, "FLAT", "FLAT", 0, "")?);
    searches.push(data.scan_row(&server)?);
    Ok(())
}

fn measure_kvrocks(
    benchmark: &SearchBenchmark,
    builds: &mut Vec<Vec<String>>,
    searches: &mut Vec<Vec<String>>,
) -> Result<()> {
    eprintln!("Loading and indexing vectors in Kvrocks");
    let server = benchmark.start(Role::Kvrocks)?;
    let mut data = VectorData::new(benchmark, true);
    let definition = definition("HNSW 12 M 16 EF_CONSTRUCTION 200 EF_RUNTIME 100 TYPE FLOAT64");
    run(&mut server.connect()?, &format!("FT.CREATE HNSW {definition}"))?;
    let flow = CommandFlow {
        connections: 1,
        pipeline: 1,
        limit: benchmark.step_limit(),
    };
    let load = flow.send(&server, benchmark.vectors, |n| data.write(n))?;
    builds.push(build_row("Kvrocks HNSW", load, NO_VALUE.into()));
    data.find_exact_neighbors(load.items);
    let name = format!("Kvrocks with {} vectors, EF_RUNTIME 100", load.items);
    searches.push(data.search_row(&server, &name, "HNSW", 0, "")?);
    Ok(())
}

fn definition(algorithm: &str) -> String {
    format!(
        "ON HASH PREFIX 1 v: SCHEMA bucket NUMERIC vector VECTOR {algorithm} DIM {DIMENSIONS} DISTANCE_METRIC L2"
    )
}

fn build_row(name: &str, step: StepResult, bytes: String) -> Vec<String> {
    let seconds = number(step.elapsed.as_secs_f64());
    vec![
        name.into(),
        step.items.to_string(),
        seconds,
        number(step.per_second()),
        bytes,
    ]
}

fn bucket(number: u64) -> u64 {
    SmallRng::seed_from_u64(!number).random_range(0..BUCKETS)
}

fn key_number(key: &str) -> Result<u64> {
    Ok(key.trim_start_matches("v:").parse()?)
}

impl<'a> VectorData<'a> {
    fn new(benchmark: &'a SearchBenchmark, is_float64: bool) -> Self {
        let embeddings = Embeddings::new(DIMENSIONS).subspace(SUBSPACE);
        let numbers = 0..MAX_QUERIES.min(benchmark.vectors / 100);
        Self {
            benchmark,
            queries: numbers
                .map(|n| embeddings.vector(benchmark.vectors + n))
                .collect(),
            embeddings,
            is_float64,
            exact: Default::default(),
        }
    }

    fn blob(&self, vector: &[f32]) -> Vec<u8> {
        if self.is_float64 {
            vector.iter().flat_map(|&x| f64::from(x).to_le_bytes()).collect()
        } else {
            vector.iter().flat_map(|x| x.to_le_bytes()).collect()
        }
    }

    fn write(&self, n: u64) -> RequestWords {
        let line = format!("HSET v:{n} bucket {} vector", bucket(n));
        line.split(' ')
            .map(Vec::from)
            .chain([self.blob(&self.embeddings.vector(n))])
            .collect()
    }

    fn find_exact_neighbors(&mut self, count: u64) {
        eprintln!("  computing the exact neighbors");
        self.exact = FILTERS.map(|_| vec![ExactNeighbors::default(); self.queries.len()]);
        for n in 0..count {
            let (vector, bucket) = (self.embeddings.vector(n), bucket(n));
            for (exact, _) in self
                .exact
                .iter_mut()
                .zip(FILTERS)
                .filter(|(_, buckets)| bucket < *buckets)
            {
                for (neighbors, query) in exact.iter_mut().zip(&self.queries) {
                    neighbors.offer(query, &vector, n);
                }
            }
        }
    }

    /// Measures the recall, latency and throughput of one kind of search, and returns them as a table row. `filter` is
    /// an index into [`FILTERS`]. `options` is appended to the KNN clause.
    fn search_row(
        &self,
        server: &Server,
        name: &str,
        index: &str,
        filter: usize,
        options: &str,
    ) -> Result<Vec<String>> {
        eprintln!("  {name}");
        let query = match FILTERS[filter] {
            BUCKETS => format!("*=>[KNN {K} @vector $q{options}]"),
            buckets => format!("(@bucket:[0 ({buckets}])=>[KNN {K} @vector $q{options}]"),
        };
        let command = |n: u64| {
            let words = [
                "FT.SEARCH",
                index,
                &query,
                "RETURN",
                "1",
                "bucket",
                "DIALECT",
                "2",
                "PARAMS",
                "2",
                "q",
            ];
            let vector = &self.queries[n as usize % self.queries.len()];
            words
                .into_iter()
                .map(Vec::from)
                .chain([self.blob(vector)])
                .collect()
        };
        let (limit, client) = (self.benchmark.series_limit(), &mut server.connect()?);
        let (start, mut hits, mut expected) = (Instant::now(), 0, 0);
        for (n, exact) in (0..).zip(&self.exact[filter]) {
            let words: RequestWords = command(n);
            let reply = checked(client.call(&words)?)?;
            for key in elements(&reply)?.into_iter().skip(1).step_by(2) {
                hits += usize::from(exact.contains(key_number(key.text().context("a key")?)?));
            }
            expected += exact.0.len();
            if start.elapsed() > self.benchmark.step_limit() / 2 {
                break;
            }
        }
        let median_ms = latencies(client, self.benchmark.vectors, limit, command)?.quantile_ms(500);
        let flow = CommandFlow {
            connections: CONNECTIONS,
            pipeline: 1,
            limit,
        };
        let rate = flow
            .send(server, self.benchmark.vectors.div_ceil(20), command)?
            .per_second();
        let recall = format!("{:.3}", hits as f64 / expected as f64);
        Ok(vec![name.into(), recall, number(median_ms), number(rate)])
    }

    /// Answers the first query by reading all vectors from the server.
    fn scan_row(&self, server: &Server) -> Result<Vec<String>> {
        let mut nearest = ExactNeighbors::default();
        let pass = scan(
            &mut server.connect()?,
            &["vector"],
            self.benchmark.step_limit(),
            |key, values| {
                let components = values[0].bytes().context("a vector")?.as_chunks().0;
                let vector: Vec<_> = components.iter().copied().map(f32::from_le_bytes).collect();
                nearest.offer(&self.queries[0], &vector, key_number(key)?);
                Ok(())
            },
        )?;
        let hits = nearest
            .0
            .iter()
            .filter(|(_, n)| self.exact[0][0].contains(*n))
            .count();
        ensure!(
            hits == K || pass.items < self.benchmark.vectors,
            "the scan found {hits} of {K} neighbors"
        );
        let seconds = pass.elapsed.as_secs_f64();
        let name = format!("SCAN and HMGET of {} vectors", pass.items);
        Ok(vec![
            name,
            format!("{:.3}", hits as f64 / K as f64),
            number(seconds * 1000.0),
        ])
    }
}

impl ExactNeighbors {
    fn offer(&mut self, query: &[f32], vector: &[f32], number: u64) {
        let farthest = self.0.get(K - 1).map_or(f32::INFINITY, |last| last.0);
        let mut distance = 0.0;
        for (a, b) in query.iter().zip(vector) {
            distance += (a - b) * (a - b);
            if distance >= farthest {
                return;
            }
        }
        self.0.insert(
            self.0.partition_point(|other| other.0 <= distance),
            (distance, number),
        );
        self.0.truncate(K);
    }

    fn contains(&self, number: u64) -> bool {
        self.0.iter().any(|&(_, other)| other == number)
    }
}
