//! The check of the fuzz target `newer_commands`.

use std::sync::{Arc, LazyLock};

use holdfast_commands::args::Args;
use holdfast_commands::ctx::{Ctx, Propagation};
use holdfast_commands::error::CmdError;
use holdfast_commands::limits::Limits;
use holdfast_commands::spec::Flags;
use holdfast_commands::working_memory::WorkingMemory;
use holdfast_config::Invocation;
use holdfast_engine::definitions::DefinitionLoad;
use holdfast_engine::registry::{Registry, Run};
use holdfast_resp::{OwnedFrame, Reply, RespValue, decode_value, encode_command, split_args};
use holdfast_server::{Server, parse_command_line};
use holdfast_storage::data::{Data, OnExpired};
use holdfast_storage::effects::Effects;
use holdfast_storage::keyspace::{Keyspace, StripeSet};
use holdfast_type_time_series::{ScanScope, SeriesQuery};
use rand::SeedableRng;
use rand::rngs::SmallRng;

/// Valid calls of the fuzzed commands. Other commands are skipped.
pub const SEEDS: &str = "TS.CREATE ts RETENTION 50 CHUNK_SIZE 48 DUPLICATE_POLICY last IGNORE 1 1 LABELS l v
TS.ADD sum 3 1.5 ON_DUPLICATE sum LABELS l w
TS.CREATERULE ts sum AGGREGATION twa 10 3
TS.DELETERULE ts sum
TS.CREATERULE ts sum AGGREGATION sum 100
TS.MADD ts 1 1 ts 25 2 ts 7 nan ts 90 4 ts 110 5
TS.INCRBY ts 1 TIMESTAMP 120
TS.DECRBY ts 1 TIMESTAMP 130
TS.DEL ts 125 255
TS.ALTER ts RETENTION 500
TS.GET sum LATEST
TS.INFO ts DEBUG
TS.READ ts 0 MAX_COUNT 3
TS.RANGE sum 0 99 LATEST FILTER_BY_VALUE 0 9 ALIGN 1 AGGREGATION twa,last 3 EMPTY
TS.REVRANGE ts - + FILTER_BY_TS 1 90 COUNT 2 AGGREGATION min 5 EMPTY
TS.NRANGE 2 ts sum - +
TS.NREVRANGE 2 ts sum 0 50 COUNT 3 AGGREGATION avg,max countnan 10
TS.MRANGE 0 + LATEST SELECTED_LABELS l FILTER l=(v,w) m!=x GROUPBY l REDUCE std.p
TS.MREVRANGE - + COUNT 1 FILTER l=v
TS.MGET LATEST WITHLABELS FILTER l=w
TS.QUERYLABELS VALUES l FILTER l=v
TS.QUERYINDEX l=v m=
FT.SUGADD sug hello 1 INCR PAYLOAD p
FT.SUGADD sug help 2
FT.SUGGET sug hal FUZZY MAX 2 WITHSCORES WITHPAYLOADS
FT.SUGDEL sug help
FT.SUGLEN sug
FT.ADD index doc 0.5 REPLACE LANGUAGE english PAYLOAD p FIELDS t x
BLESS SET doc NO-EVICT
FT.ADD index doc 1 REPLACE PARTIAL FIELDS u y
FT.GET index doc
FT.MGET index doc new
FT.DEL index new DD
HIMPORT SET doc (fields) t y
SADDEX set PX 500 MEMBERS 3 a b 1
BLESS SET set NO-EVICT
SEXPIRE set 5 GT MEMBERS 1 a
SPEXPIREAT set 1 MEMBERS 1 b
SPERSIST set MEMBERS 1 1
STTL set MEMBERS 2 a b
SMOVE set new a
ZADD from 1 a 2 b 3 c 4 d 5 e
BLESS SET from NO-EVICT
ZMOVE from to MAX COUNT 2
ZMOVE from to BYSCORE 2 2
ZMOVEMEMBER from to NX MEMBERS 2 a q
BZMOVE to from MIN 1
COPY set new REPLACE
RENAME new set
BLESS CLEAR to NO-EVICT
BLESS GET set
BLESS SCAN 0 NO-EVICT COUNT 1";

/// The keys of [`SEEDS`].
pub const KEYS: [&str; 8] = ["ts", "sum", "sug", "doc", "set", "from", "to", "new"];
/// These commands show the state of the key `K`. DUMP would also show the order of a hash table.
const READS: [&str; 8] = [
    "BLESS GET K",
    "TS.RANGE K - +",
    "FT.SUGLEN K",
    "FT.SUGGET K h WITHSCORES WITHPAYLOADS",
    "HMGET K t u __score",
    "SCARD K",
    "SPEXPIRETIME K MEMBERS 3 a b 1",
    "ZRANGE K 0 -1 WITHSCORES",
];
const MEMORY_LIMIT_BYTES: usize = 1 << 16;
const NOW_MS: i64 = 1000;

/// Provides the commands, the codecs and the definition of an index.
static SERVER: LazyLock<Arc<Server>> = LazyLock::new(|| {
    let Ok(Invocation::Run { config }) = parse_command_line(&[], &mut std::io::empty()) else {
        panic!("an empty command line starts a server");
    };
    let ((server, _), mut create) = (Server::new(*config, 1, Default::default()), Vec::new());
    encode_command(&mut create, &[b"FT.CREATE", b"index", b"SCHEMA", b"t", b"TEXT"]);
    server
        .engine
        .definitions
        .load(&create, Vec::new(), DefinitionLoad::Replace)
        .expect("the definition is valid");
    server
});

type Words = Vec<Vec<u8>>;

/// Runs the lines of `data` after [`SEEDS`]. Checks that a replica has the same keys, even after it has reloaded them.
pub fn commands(data: &[u8]) {
    let (primary, replica) = (Keyspace::new(1, 1), Keyspace::new(1, 1));
    let replay = |words: &Words| {
        let (reply, _) = run(&replica, words, OnExpired::Ignore);
        assert!(
            !matches!(reply, RespValue::Error(_)),
            "{reply}: {}",
            data.escape_ascii()
        );
    };
    let seeds = SEEDS.lines().map(|line| (split(line), true));
    let lines = data.split(|byte| *byte == b'\n').map(split).filter(is_fuzzed);
    for (words, is_seed) in seeds.chain(lines.map(|words| (words, false))) {
        let (reply, log) = run(&primary, &words, OnExpired::Remove);
        assert!(!is_seed || !matches!(reply, RespValue::Error(_)), "{reply}");
        log.iter().for_each(replay);
    }
    let read = |keyspace, line: &str| run(keyspace, &split(line), OnExpired::Hide).0;
    for key in KEYS {
        if let RespValue::Bulk(payload) = read(&replica, &format!("DUMP {key}")) {
            replay(&vec![
                "RESTORE".into(),
                key.into(),
                "0".into(),
                payload,
                "REPLACE".into(),
            ]);
        }
        for line in READS.map(|line| line.replace('K', key)) {
            assert_eq!(
                read(&primary, &line),
                read(&replica, &line),
                "{line}: {}",
                data.escape_ascii()
            );
        }
    }
}

fn split(line: impl AsRef<[u8]>) -> Words {
    split_args(line.as_ref()).unwrap_or_default()
}

fn is_fuzzed(words: &Words) -> bool {
    let mut names = SEEDS.lines().filter_map(|line| line.split(' ').next());
    words
        .first()
        .is_some_and(|word| names.any(|name| word == name.as_bytes()))
}

/// Returns the reply, and the commands to log.
fn run(keyspace: &Keyspace, words: &Words, on_expired: OnExpired) -> (RespValue, Vec<Words>) {
    let definitions = &SERVER.engine.definitions;
    let owned = OwnedFrame::from_args(words.iter().map(Vec::as_slice));
    let frame = owned.frame().expect("a command has a name");
    let (mut reply, mut log, mut effects) = (Reply::default(), Propagation::default(), Effects::default());
    let entry = Registry::get()
        .resolve(&frame)
        .ok()
        .filter(|entry| entry.spec.arity_ok(words.len()));
    let result = entry.ok_or(CmdError::Syntax).and_then(|entry| {
        let Run::Data(handler) = entry.run else {
            return query(keyspace, entry.spec.name, Args::new(&frame), &mut reply);
        };
        let (locked, rng) = (
            &mut keyspace.lock(&StripeSet::All),
            &mut SmallRng::seed_from_u64(1),
        );
        let mut data = Data::new(locked, 0, NOW_MS, &mut effects, rng);
        (data.on_expired, data.is_write) = (on_expired, entry.is(Flags::WRITE));
        let mut ctx = Ctx {
            port: Default::default(),
            data,
            reply: &mut reply,
            log: &mut log,
            limits: &Limits {
                command_memory_bytes: MEMORY_LIMIT_BYTES,
                ..Limits::default()
            },
            may_block: false,
            in_script: false,
            memory: Default::default(),
            definitions,
        };
        handler(&mut ctx, Args::new(&frame)).map(drop)
    });
    if let Err(error) = result {
        reply.clear();
        reply.error(&error.to_string());
    }
    let [reply] = decode(reply.as_bytes())
        .try_into()
        .expect("a command has one reply");
    let logged = match log.rewritten() {
        _ if effects.dirty == 0 => Vec::new(),
        Some((bytes, _)) => decode(bytes).into_iter().map(strings).collect(),
        None => vec![words.clone()],
    };
    (reply, logged)
}

fn query(keyspace: &Keyspace, name: &str, args: Args<'_>, reply: &mut Reply) -> Result<(), CmdError> {
    let (query, memory) = (
        SeriesQuery::parse(name, args)?,
        &WorkingMemory::new(MEMORY_LIMIT_BYTES),
    );
    let scope = ScanScope {
        keyspace,
        locked: None,
        lock: &|stripes| Ok(keyspace.lock(stripes)),
        db: 0,
        now_ms: NOW_MS,
        excludes: &|_| false,
        may_read: &|_| true,
        needs_one_slot: false,
        max_bytes: MEMORY_LIMIT_BYTES,
    };
    query.write_reply(query.scan(&scope, memory)?, memory, reply)
}

fn decode(mut bytes: &[u8]) -> Vec<RespValue> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        let (value, length) = decode_value(bytes).expect("valid RESP").expect("a whole value");
        values.push(value);
        bytes = &bytes[length..];
    }
    values
}

fn strings(value: RespValue) -> Words {
    match value {
        RespValue::Array(values) => values.into_iter().flat_map(strings).collect(),
        RespValue::Bulk(bytes) => vec![bytes],
        other => panic!("{other} is not a string"),
    }
}
