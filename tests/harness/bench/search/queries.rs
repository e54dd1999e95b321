//! Measures indexing rate, memory and query latency, and checks each answer against a scan.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use super::products::{self, DEFINITION, DESCRIPTION, FIELDS, INDEX, KVROCKS_DEFINITION, ProductHash};
use super::traffic::{
    CommandFlow, RequestWords, build_index, checked, elements, latencies, property, run, scalar, scan,
    used_memory,
};
use super::{NO_VALUE, SearchBenchmark, table};
use crate::bench::samples::number;
use crate::client::Client;
use crate::reply::Reply;
use crate::server::Role;

const PAGE: usize = 10;

struct TypicalQuery {
    name: &'static str,
    text: &'static str,
    output: QueryOutput,
    /// Returns `true` if a product matches the query `text`. The scan uses this to compute the expected answer.
    matches: fn(&ProductHash) -> bool,
}

#[derive(Clone, Copy)]
enum QueryOutput {
    /// The number of matches, and one page of the highest-scoring products.
    Best,
    /// The number of matches, and one page of the cheapest products.
    Cheapest,
    CountPerCategory,
    /// One page of the brands with the highest total price.
    TopBrands,
}

const QUERIES: [TypicalQuery; 10] = [
    TypicalQuery {
        name: "rare word",
        text: "word2000",
        output: QueryOutput::Best,
        matches: |p| p.has_word("word2000"),
    },
    TypicalQuery {
        name: "frequent word",
        text: "word10",
        output: QueryOutput::Best,
        matches: |p| p.has_word("word10"),
    },
    TypicalQuery {
        name: "two words",
        text: "word10 word20",
        output: QueryOutput::Best,
        matches: |p| p.has_word("word10") && p.has_word("word20"),
    },
    TypicalQuery {
        name: "phrase",
        text: "\"word5 word6\"",
        output: QueryOutput::Best,
        matches: |p| {
            p.words()
                .zip(p.words().skip(1))
                .any(|pair| pair == ("word5", "word6"))
        },
    },
    TypicalQuery {
        name: "prefix",
        text: "word123*",
        output: QueryOutput::Best,
        matches: |p| p.words().any(|word| word.starts_with("word123")),
    },
    TypicalQuery {
        name: "tag",
        text: "@brand:{brand7}",
        output: QueryOutput::Best,
        matches: |p| p.brand == "brand7",
    },
    TypicalQuery {
        name: "numeric range",
        text: "@price:[5000 5999]",
        output: QueryOutput::Best,
        matches: |p| (5000..6000).contains(&p.price),
    },
    TypicalQuery {
        name: "tag and range, sorted",
        text: "@category:{category3} @stock:[0 99]",
        output: QueryOutput::Cheapest,
        matches: |p| p.category == "category3" && p.stock < 100,
    },
    TypicalQuery {
        name: "aggregation: count per category",
        text: "*",
        output: QueryOutput::CountPerCategory,
        matches: |_| true,
    },
    TypicalQuery {
        name: "aggregation: top brands",
        text: "@category:{category3}",
        output: QueryOutput::TopBrands,
        matches: |p| p.category == "category3",
    },
];

pub(super) fn measure(benchmark: &SearchBenchmark, with_kvrocks: bool) -> Result<String> {
    let (holdfast, mut rows) = measure_holdfast(benchmark)?;
    let mut builds = vec![holdfast];
    if with_kvrocks {
        builds.push(measure_kvrocks(benchmark, &mut rows)?);
    }
    let build_headings = [
        "",
        "hashes",
        "indexed per second",
        "data, MB",
        "index, MB",
        "resident, MB",
    ];
    let query_headings = [
        "query",
        "matches",
        "Holdfast median",
        "p99",
        "scan",
        "Kvrocks median",
        "p99",
    ];
    Ok(format!(
        "### Indexing and queries\n\n{DESCRIPTION} Holdfast indexes existing keys. Kvrocks indexes them while they \
         are written, until a time limit, and stores them on disk.\n\n{}\n\
         Latencies are in ms, with one client. Each query is repeated for a limited time, so the p99 of a slow query is \
         its maximum. A search returns {PAGE} hashes. Holdfast also counts all matches, and \
         Kvrocks does not. The tags are in lowercase, so the aggregations read no keys. The scan reads all hashes from \
         Holdfast with SCAN and pipelined HMGET, and includes the time of the client.\n\n{}",
        table(&build_headings, &builds),
        table(&query_headings, &rows)
    ))
}

/// Returns Holdfast's row for the indexing table, and one row per query for the latency table.
fn measure_holdfast(benchmark: &SearchBenchmark) -> Result<(Vec<String>, Vec<Vec<String>>)> {
    let keys = benchmark.documents;
    eprintln!("Loading and indexing {keys} hashes in Holdfast");
    let server = benchmark.start(Role::Subject)?;
    let client = &mut server.connect()?;
    let empty_bytes = used_memory(client)?;
    CommandFlow::BULK.send(&server, keys, |n| products::write(n, n))?;
    let data_bytes = used_memory(client)?.saturating_sub(empty_bytes);
    let build = build_index(client, INDEX, DEFINITION, keys)?;
    let mut summary = vec![
        "Holdfast".into(),
        keys.to_string(),
        number(build.step.per_second()),
    ];
    summary.extend([data_bytes, build.bytes, server.resident_bytes()?].map(megabytes));
    let rows = QUERIES
        .iter()
        .map(|query| query.compare_with_scan(benchmark, client).context(query.name));
    Ok((summary, rows.collect::<Result<_>>()?))
}

/// Returns Kvrocks's row for the indexing table. Appends its latencies to `rows` for the queries that it supports.
fn measure_kvrocks(benchmark: &SearchBenchmark, rows: &mut [Vec<String>]) -> Result<Vec<String>> {
    eprintln!("Loading and indexing hashes in Kvrocks");
    let server = benchmark.start(Role::Kvrocks)?;
    let client = &mut server.connect()?;
    // Create the index before loading the keys, so that the time limit can stop the load. With existing keys, FT.CREATE
    // would block until all of them were indexed.
    run(client, &format!("FT.CREATE {INDEX} {KVROCKS_DEFINITION}"))?;
    let flow = CommandFlow {
        limit: benchmark.step_limit(),
        ..CommandFlow::BULK
    };
    let load = flow.send(&server, benchmark.documents, |n| products::write(n, n))?;
    for (query, row) in QUERIES
        .iter()
        .zip(rows)
        .filter(|(query, _)| query.runs_on_kvrocks())
    {
        row.extend(query.latency_cells(benchmark, client)?);
    }
    Ok(vec![
        "Kvrocks".into(),
        load.items.to_string(),
        number(load.per_second()),
        NO_VALUE.into(),
        NO_VALUE.into(),
        megabytes(server.resident_bytes()?),
    ])
}

fn megabytes(bytes: u64) -> String {
    number(bytes as f64 / 1e6)
}

impl TypicalQuery {
    fn runs_on_kvrocks(&self) -> bool {
        self.text.starts_with('@') && matches!(self.output, QueryOutput::Best | QueryOutput::Cheapest)
    }

    fn command(&self) -> RequestWords {
        let (name, options) = match self.output {
            QueryOutput::Best => ("FT.SEARCH", format!("LIMIT 0 {PAGE}")),
            QueryOutput::Cheapest => ("FT.SEARCH", format!("SORTBY price ASC LIMIT 0 {PAGE}")),
            QueryOutput::CountPerCategory => (
                "FT.AGGREGATE",
                "GROUPBY 1 @category REDUCE COUNT 0 AS total SORTBY 2 @category ASC MAX 100".into(),
            ),
            QueryOutput::TopBrands => (
                "FT.AGGREGATE",
                format!(
                    "GROUPBY 1 @brand REDUCE SUM 1 @price AS total SORTBY 4 @total DESC @brand ASC MAX {PAGE}"
                ),
            ),
        };
        let words = [name, INDEX, self.text].into_iter().chain(options.split(' '));
        words.chain(["DIALECT", "2"]).map(Vec::from).collect()
    }

    /// Returns the median and the 99th percentile.
    fn latency_cells(&self, benchmark: &SearchBenchmark, client: &mut Client) -> Result<[String; 2]> {
        eprintln!("  {}", self.name);
        let samples = latencies(client, benchmark.documents, benchmark.series_limit(), |_| {
            self.command()
        })?;
        Ok([500, 990].map(|per_mille| number(samples.quantile_ms(per_mille))))
    }

    fn compare_with_scan(&self, benchmark: &SearchBenchmark, client: &mut Client) -> Result<Vec<String>> {
        let [median, p99] = self.latency_cells(benchmark, client)?;
        let mut matching = Vec::new();
        let pass = scan(client, &FIELDS, benchmark.step_limit(), |_, values| {
            let product = ProductHash::parse(|field| scalar(values[field]))?;
            matching.extend(Some(product).filter(self.matches));
            Ok(())
        })?;
        let (mut count, mut scan_ms) = (
            matching.len().to_string(),
            number(pass.elapsed.as_secs_f64() * 1000.0),
        );
        if pass.items < benchmark.documents {
            count = NO_VALUE.into();
            scan_ms += &format!(" for {} hashes", pass.items);
        } else {
            let found = self.answer_of_index(&checked(client.call(&self.command())?)?)?;
            let expected = self.answer_of_scan(matching);
            ensure!(
                found == expected,
                "the index answers {found:?}, and the scan {expected:?}"
            );
        }
        Ok(vec![self.name.into(), count, median, p99, scan_ms])
    }

    /// Returns the parts of a reply that a scan can reproduce. Fails if a returned hash does not match.
    fn answer_of_index(&self, reply: &Reply) -> Result<Vec<(String, u64)>> {
        let items = elements(reply)?;
        let (total, rows) = items.split_first().context("the reply is empty")?;
        let groups = |key| {
            let group = |row: &&Reply| Ok((property(row, key)?, property(row, "total")?.parse()?));
            rows.iter().map(group).collect()
        };
        match self.output {
            QueryOutput::CountPerCategory => groups("category"),
            QueryOutput::TopBrands => groups("brand"),
            QueryOutput::Best | QueryOutput::Cheapest => {
                let hashes = rows.iter().skip(1).step_by(2);
                let page = hashes.map(|hash| ProductHash::parse(|field| property(hash, FIELDS[field])));
                let page = page.collect::<Result<Vec<_>>>()?;
                ensure!(page.iter().all(self.matches), "a hash does not match: {reply:?}");
                Ok(self.page_summary(scalar(total)?.parse()?, &page))
            }
        }
    }

    fn answer_of_scan(&self, mut matching: Vec<ProductHash>) -> Vec<(String, u64)> {
        match self.output {
            QueryOutput::CountPerCategory => sums(matching.into_iter().map(|p| (p.category, 1))),
            QueryOutput::TopBrands => {
                let mut brands = sums(matching.into_iter().map(|p| (p.brand, p.price)));
                brands.sort_by_key(|&(_, total)| Reverse(total));
                brands.truncate(PAGE);
                brands
            }
            QueryOutput::Best | QueryOutput::Cheapest => {
                matching.sort_by_key(|p| p.price);
                self.page_summary(matching.len() as u64, &matching[..PAGE.min(matching.len())])
            }
        }
    }

    /// Summarizes a page of results for comparison. Prices are included only if the page is sorted by price, because a
    /// scan cannot reproduce an order by score.
    fn page_summary(&self, total: u64, page: &[ProductHash]) -> Vec<(String, u64)> {
        let mut summary = vec![("matches".into(), total), ("returned".into(), page.len() as u64)];
        if matches!(self.output, QueryOutput::Cheapest) {
            summary.extend(page.iter().map(|p| ("price".into(), p.price)));
        }
        summary
    }
}

/// Returns the sum for each key, ordered by key.
fn sums(values: impl Iterator<Item = (String, u64)>) -> Vec<(String, u64)> {
    let mut sums = BTreeMap::new();
    values.for_each(|(key, value)| *sums.entry(key).or_default() += value);
    sums.into_iter().collect()
}
