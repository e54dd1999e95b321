//! Commands whose cost could be the product of two sizes, such as many clauses times many documents. They run on a server
//! with `maxmemory`, which must answer or refuse each of them within its budgets.
//!
//! The templates have the syntax of [`super::lines`]. The data's name says how it grows with [`Plan::value_bytes`]:
//!
//! | name | data |
//! |---|---|
//! | `index:many` | an index of hashes, one per 100 bytes |
//! | `index:long` | an index of one hash that repeats the word `x` |
//! | `index:json` | an index of `key:deep` |
//! | `index:wide` | an index with 500 fields that all read the field `t` of the key `wide` |
//! | `key:deep`, `key:text` | a JSON document of deeply nested arrays; one with a single string |
//! | `key:array` | an array with one long element |
//! | `key:vectors` | a vector set with one element per 1,000 bytes, each with attributes |
//! | `key:bloom` | a Bloom filter with 100 layers |
//! | `key:suggestions` | a suggestion dictionary with one string per 100 bytes |
//! | `index:shapes` | an index of one triangle per 100 bytes |
//! | `key:cuckoo` | a full cuckoo filter that cannot grow, with the most iterations |
//! | `key:cms`, `key:topk`, `key:tdigest` | a wide count-min sketch; a crowded Top-K list; a t-digest with a full buffer |
//! | `key:series` | a time series with one sample per 100 bytes, and a rule with one bucket for all of them |
//! | `kind=many` | one time series per 100 bytes, each with its own label `id` |

use anyhow::{Result, ensure};

use super::measure::Plan;
use crate::client::Client;

/// The `maxmemory` of the server, in MB.
pub const PRODUCTS_MAXMEMORY_MB: usize = 64;

pub(super) const LINES: &[&str] = &[
    "FT.SEARCH index:long '\"<<x >>\"' NOCONTENT",
    "FT.SEARCH index:long '<<x >>' SLOP 5 NOCONTENT",
    "FT.SEARCH index:long '<<x >>' SCORER TFIDF WITHSCORES NOCONTENT",
    "FT.SEARCH index:long '<<x|>>x' HIGHLIGHT TAGS <<a>> b",
    "FT.SEARCH index:long * RETURN {3n} [t AS t{i}]",
    "FT.SEARCH index:many '<<wo*|>>red' LIMIT 0 100000",
    "FT.SEARCH index:many '<<%%word{i}%%|>>red'",
    "FT.SEARCH index:many '<<~red >>' WITHSCORES EXPLAINSCORE LIMIT 0 100000",
    "FT.SEARCH index:many '<<-@n:[{i} {i}] >>' LIMIT 0 100000",
    "FT.SEARCH index:many '@g:{<<ta*|>>t}'",
    "FT.SEARCH index:many '<<@v:[VECTOR_RANGE 99999 $v]=>{$YIELD_DISTANCE_AS: d{i}} >>' PARAMS 2 v AA",
    "FT.SEARCH index:many * RETURN {3n} [t AS t{i}] LIMIT 0 100000",
    "FT.SEARCH index:wide '<<x{i} >>'",
    "FT.SEARCH index:json * RETURN 3 $..*..* AS all DIALECT 3",
    "FT.SEARCH index:json * RETURN {3n} [$..* AS p{i}] DIALECT 3",
    "FT.PROFILE index:many SEARCH QUERY '<<wo*|>>red'",
    "FT.EXPLAIN index:wide '<<x{i} >>'",
    "FT.SPELLCHECK index:many '<<wordx{i} >>' DISTANCE 4",
    "FT.AGGREGATE index:many * LOAD {3n} [@t AS t{i}]",
    "FT.AGGREGATE index:many * LOAD 1 @t APPLY 'format(\"<<%s%%%%%%%%>>\"<<,@t>>)' AS s",
    "FT.AGGREGATE index:many * LOAD 1 @t APPLY 'format(\"<<%s%%%%%%%%>>\"<<,@t>>)' AS s WITHCURSOR COUNT 1",
    "FT.AGGREGATE index:many * GROUPBY 1 @n [REDUCE TOLIST 1 @g AS r{i}]",
    "FT.AGGREGATE index:many * APPLY 'split(\"<<{i},>>\")' AS a GROUPBY 2 @a @n",
    "FT.AGGREGATE index:long * LOAD 1 @t APPLY 'split(@t,\" \")' AS a GROUPBY 0 [REDUCE FIRST_VALUE 1 @a AS r{i}]",
    "FT.AGGREGATE index:long * LOAD 1 @t FILTER '<<contains(@t,\"x\")+>>1'",
    "FT.HYBRID index:many SEARCH '<<wo*|>>red' VSIM @v $v KNN 2 K {n} PARAMS 2 v AA",
    "FT.SEARCH index:shapes '<<@s:[INTERSECTS $p] >>' PARAMS 2 p 'POLYGON((0 0,0 9,9 0,0 0))' NOCONTENT",
    "FT.SEARCH index:shapes '@s:[WITHIN $p]' PARAMS 2 p 'POLYGON((0 -1,<<{i} 0,{i}.5 9,>>9999999 -1,0 -1))'",
    "FT.ADD index:shapes new 1 FIELDS s 'POLYGON((0 -1,<<{i} 0,9999{i} 99999,>>0 -1))'",
    "FT.ADD index:long long 1 REPLACE FIELDS [f{i} v]",
    "FT.MGET index:long [long]",
    "FT.SUGGET key:suggestions word FUZZY WITHPAYLOADS MAX {n}0000",
    "FT.SUGADD key:suggestions <<x>> 1",
    "HSET wide t '<<word{i} >>' index:wide 1",
    "JSON.DEL key:deep $..*",
    "JSON.CLEAR key:deep $..*",
    "JSON.SET key:deep $..* 1",
    "JSON.MERGE key:deep $..* {}",
    "JSON.ARRAPPEND key:deep $..* [{i}]",
    "JSON.ARRPOP key:deep $..*",
    "JSON.SET key:deep $[*] '[<<[],>>0]'",
    "JSON.MSET [key:deep $[*] {i}]",
    "JSON.TYPE key:deep $..*..*",
    "JSON.GET key:deep $..*",
    "JSON.GET key:deep [$[0:1{i}]..*]",
    "JSON.GET key:deep INDENT <<....>> $",
    "JSON.RESP key:deep $[<<*,>>0]",
    "JSON.MGET [key:deep] $..missing",
    "JSON.MGET [key:text] $",
    "JSON.GET key:text [$[0:1{i}]]",
    "JSON.STRAPPEND key:text $[<<0,>>0] '\"<<x>>\"'",
    "ARMGET key:array [0]",
    "ARGREP key:array - + GLOB *<<x>>y",
    "ARGREP key:array - + RE (x{200}){20}y",
    "VSIM key:vectors ELE 0 COUNT {n} TRUTH WITHATTRIBS FILTER '.n in [<<\"{i}\",>>1]'",
    "VSIM key:vectors ELE 0 COUNT {n} FILTER '<<.n+>>1'",
    "VRANDMEMBER key:vectors -{n}0000",
    "VADD new REDUCE {n} VALUES {3n} [1 2 3] element",
    "BF.MEXISTS key:bloom [{i}]",
    "BF.MADD key:bloom [new{i}]",
    "BF.RESERVE new 0.01 {n}00000",
    "BF.INSERT new CAPACITY 1 EXPANSION {n}00000 ITEMS [{i}]",
    "CF.RESERVE new {n}00000",
    "CF.INSERT new CAPACITY {n}00000 ITEMS [{i}]",
    "CF.INSERT new ITEMS [same]",
    "CF.INSERT key:cuckoo ITEMS [new{i}]",
    "CF.INSERTNX key:cuckoo ITEMS [new{i}]",
    "CF.MEXISTS key:cuckoo [{i}]",
    "CMS.INITBYDIM new {n}000 100",
    "CMS.INCRBY key:cms [{i} 9223372036854775807]",
    "CMS.QUERY key:cms [{i}]",
    "CMS.MERGE key:cms {n} [key:cms]",
    "TOPK.RESERVE new {n} {n}000 32 0.9",
    "TOPK.ADD key:topk [{i}]",
    "TOPK.INCRBY key:topk [{i} 100000]",
    "TOPK.QUERY key:topk [{i}]",
    "TOPK.COUNT key:topk [{i}]",
    "TDIGEST.ADD key:tdigest [{i}]",
    "TDIGEST.MERGE new {n} [key:tdigest]",
    "TDIGEST.QUANTILE key:tdigest [0.{i}]",
    "TDIGEST.CDF key:tdigest [{i}]",
    "TDIGEST.RANK key:tdigest [{i}]",
    "TDIGEST.REVRANK key:tdigest [{i}]",
    "TDIGEST.BYRANK key:tdigest [{i}]",
    "TDIGEST.BYREVRANK key:tdigest [{i}]",
    "TS.CREATE new LABELS [label{i} value]",
    "TS.MADD [key:series 0 {i}]",
    "TS.RANGE key:series 0 {n}0000 AGGREGATION sum 1 EMPTY",
    "TS.RANGE key:series - + FILTER_BY_TS [{i}]",
    "TS.NRANGE {n} [key:series] - +",
    "TS.MRANGE - + FILTER kind=(<<x,>>raw) GROUPBY kind REDUCE sum",
    "TS.QUERYINDEX [kind=raw]",
    "TS.MGET WITHLABELS FILTER kind=many id=(<<{i},>>x)",
    "TS.MGET SELECTED_LABELS <<0123456789>> FILTER kind=many",
    "TS.MRANGE - + SELECTED_LABELS <<0123456789>> FILTER kind=many GROUPBY id REDUCE sum",
    "TS.MRANGE - + SELECTED_LABELS [__source__] FILTER kind=many GROUPBY kind REDUCE sum",
    "BF.LOADCHUNK key:bloom {n+1} HFCK<<x>>",
    "CF.LOADCHUNK key:cuckoo {n+1} HFCK<<x>>",
];

/// Creates the data that a template refers to.
pub(super) fn fill(client: &mut Client, line: &str, Plan { value_bytes, .. }: Plan) -> Result<()> {
    let mut commands = Vec::new();
    let mut add = |words: &str, last: &[&str]| {
        let words = words.split(' ').chain(last.iter().copied());
        commands.push(words.map(str::to_owned).collect::<Vec<_>>());
    };
    if line.contains("index:many") {
        let vector = "VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";
        add(
            &format!("FT.CREATE index:many SCHEMA t TEXT g TAG n NUMERIC v {vector}"),
            &[],
        );
        for i in 0..value_bytes / 100 {
            add(
                &format!("HSET {i} g tag{i} n {i} v AB t"),
                &[&format!("red word{i}")],
            );
        }
    }
    if line.contains("index:long") {
        add("FT.CREATE index:long SCHEMA t TEXT", &[]);
        add("HSET long t", &[&"x ".repeat(value_bytes / 2)]);
    }
    if line.contains("index:shapes") {
        add("FT.CREATE index:shapes SCHEMA s GEOSHAPE FLAT", &[]);
        for i in 1..=value_bytes / 100 {
            add(
                &format!("HSET {i} s"),
                &[&format!("POLYGON((0 0,0 {i},{i} 0,0 0))")],
            );
        }
    }
    if line.contains("key:suggestions") {
        for i in 0..value_bytes / 100 {
            add(
                &format!("FT.SUGADD key:suggestions word{i} {i} PAYLOAD"),
                &[&"x".repeat(50)],
            );
        }
    }
    if line.contains("index:wide") {
        let fields: String = (0..500).map(|i| format!(" t AS t{i} TEXT")).collect();
        add(&format!("FT.CREATE index:wide SCHEMA{fields}"), &[]);
    }
    if line.contains("index:json") {
        add("FT.CREATE index:json ON JSON SCHEMA $.n NUMERIC", &[]);
    }
    if line.contains("key:deep") || line.contains("index:json") {
        let nested = "[".repeat(100) + &"]".repeat(100);
        let document = format!("[{}]", vec![nested; value_bytes.div_ceil(200)].join(","));
        add("JSON.SET key:deep $", &[&document]);
    }
    if line.contains("key:text") {
        add(
            "JSON.SET key:text $",
            &[&format!("[\"{}\"]", "x".repeat(value_bytes))],
        );
    }
    if line.contains("key:array") {
        add("ARSET key:array 0", &[&"x".repeat(value_bytes)]);
    }
    if line.contains("key:vectors") {
        for i in 0..value_bytes.div_ceil(1000) {
            let attributes = format!("{{\"text\":\"{}\",\"n\":{i}}}", "x".repeat(900));
            add(
                &format!("VADD key:vectors VALUES 2 1 {i} {i} SETATTR"),
                &[&attributes],
            );
        }
    }
    if line.contains("key:bloom") {
        let items: String = (0..10_000).map(|i| format!(" {i}")).collect();
        add(
            &format!("BF.INSERT key:bloom CAPACITY 100 EXPANSION 1 ITEMS{items}"),
            &[],
        );
    }
    let numbers = |count: usize| (0..count).map(|i| format!(" {i}")).collect::<String>();
    if line.contains("key:cuckoo") {
        add("CF.RESERVE key:cuckoo 1000 MAXITERATIONS 65535 EXPANSION 0", &[]);
        add(&format!("CF.INSERT key:cuckoo ITEMS{}", numbers(2000)), &[]);
    }
    if line.contains("key:cms") {
        add(&format!("CMS.INITBYDIM key:cms {} 5", value_bytes / 2), &[]);
    }
    if line.contains("key:topk") {
        add("TOPK.RESERVE key:topk 1000 8 7 0.999999", &[]);
    }
    if line.contains("key:tdigest") {
        add("TDIGEST.CREATE key:tdigest COMPRESSION 10000", &[]);
        add(
            &format!("TDIGEST.ADD key:tdigest{}", numbers(value_bytes / 4)),
            &[],
        );
    }
    if line.contains("kind=many") {
        for i in 0..value_bytes / 100 {
            add(&format!("TS.ADD series:{i} 1 1 LABELS kind many id {i}"), &[]);
        }
    } else if line.starts_with("TS.") {
        add(
            "TS.CREATE key:series CHUNK_SIZE 48 DUPLICATE_POLICY LAST LABELS kind raw",
            &[],
        );
        add("TS.CREATE {key:series}sums", &[]);
        add(
            "TS.CREATERULE key:series {key:series}sums AGGREGATION twa 1000000000",
            &[],
        );
        let samples: String = (0..value_bytes / 100)
            .map(|i| format!(" key:series {i} {i}"))
            .collect();
        add(&format!("TS.MADD{samples} key:series 1000000000 0"), &[]);
    }
    for chunk in commands.chunks(1000) {
        let refusal = client.pipeline(chunk)?.into_iter().find(|reply| reply.is_error());
        ensure!(refusal.is_none(), "creating the data failed: {refusal:?}");
    }
    Ok(())
}
