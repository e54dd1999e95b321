//! The checks of the fuzz targets `sketch_commands` and `sketch_values`.

use holdfast_commands::args::Args;
use holdfast_commands::ctx::{Command, Ctx, Propagation};
use holdfast_commands::limits::Limits;
use holdfast_rdb::extension::ExtensionCodec;
use holdfast_rdb::{Dialect, EncodingLimits, payload};
use holdfast_resp::{OwnedFrame, Proto, Reply, RespValue, decode_value, split_args};
use holdfast_storage::data::{Data, OnExpired};
use holdfast_storage::effects::Effects;
use holdfast_storage::keyspace::{Keyspace, StripeSet};
use rand::SeedableRng;
use rand::rngs::SmallRng;

/// Creates one key of each type. The size limit stops the growth of `cf`.
pub const SETUP: &str = "BF.INSERT bf CAPACITY 2 ITEMS a b c
CF.RESERVE cf 4 EXPANSION 64
CF.INSERT cf ITEMS a a b c d e
CMS.INITBYDIM cms 4 2 CELL_SIZE 1
CMS.INCRBY cms a 100 b 1
TOPK.RESERVE topk 3 2 2 0.9
TOPK.ADD topk a b a
TDIGEST.CREATE td COMPRESSION 1
TDIGEST.ADD td 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 -1e308 1e308";

/// Uses each key of [`SETUP`] with every command.
pub const USES: &str = "BF.MADD bf d e f g
BF.INFO bf MAXSCALEDCAPACITY
BF.DEBUG bf
BF.SCANDUMP bf 1
CF.ADD cf a
CF.ADDNX cf f
CF.INSERT cf CAPACITY 8 NOCREATE ITEMS a a a a a a a a g h
CF.INSERTNX cf ITEMS a i
CF.DEL cf b
CF.COUNT cf a
CF.EXISTS cf a
CF.MEXISTS cf a b
CF.INFO cf
CF.SCANDUMP cf 1
CMS.INITBYPROB new 0.5 0.25 CELL_SIZE 8
CMS.MERGE new 2 cms cms WEIGHTS 3 -1
CMS.MERGE cms 1 cms
CMS.INCRBY cms a 200 c 1
CMS.QUERY cms a
CMS.INFO cms
TOPK.INCRBY topk c 100000 d 5 a 1
TOPK.QUERY topk a
TOPK.COUNT topk a
TOPK.LIST topk WITHCOUNT
TOPK.INFO topk
TDIGEST.QUANTILE td 0 0.3 0.5 1
TDIGEST.CDF td -inf 1 2.5
TDIGEST.RANK td 1 2.5
TDIGEST.REVRANK td 1 2.5
TDIGEST.BYRANK td 0 7 99
TDIGEST.BYREVRANK td 0 7 99
TDIGEST.TRIMMED_MEAN td 0.1 1
TDIGEST.MIN td
TDIGEST.MAX td
TDIGEST.ADD td 0 5
TDIGEST.MERGE td 2 td td COMPRESSION 5 OVERRIDE
TDIGEST.INFO td
TDIGEST.RESET td";

const KEYS: [&str; 6] = ["bf", "cf", "cms", "topk", "td", "new"];
const MAX_VALUE_BYTES: usize = 4096;

static CODECS: &[&ExtensionCodec] = &[
    &holdfast_type_bloom::CODEC,
    &holdfast_type_count_min::CODEC,
    &holdfast_type_cuckoo::CODEC,
    &holdfast_type_t_digest::CODEC,
    &holdfast_type_top_k::CODEC,
];

/// Runs the lines of `data` after [`SETUP`]. Checks that a replica without a size limit gets the same values, although
/// it reloads them after each line.
pub fn commands(data: &[u8]) {
    let (primary, replica) = (Node::new(false), Node::new(true));
    for line in [SETUP.as_bytes(), data]
        .into_iter()
        .flat_map(|text| text.split(|byte| *byte == b'\n'))
    {
        let (_, log) = primary.run(&split_args(line).unwrap_or_default());
        if let Some(words) = log {
            let (reply, _) = replica.run(&words);
            assert!(
                !matches!(reply, Some(RespValue::Error(_))),
                "{}",
                line.escape_ascii()
            );
        }
        let key = line.split(|byte| *byte == b' ').nth(1).unwrap_or_default();
        assert_eq!(primary.dump(key), replica.dump(key), "{}", line.escape_ascii());
        assert!(
            replica
                .dump(key)
                .is_none_or(|payload| replica.restore(key, &payload))
        );
    }
}

/// Restores `data` as the body of a DUMP payload. Checks that an accepted value can be used, saved and loaded again.
pub fn value(data: &[u8]) {
    let (node, mut sealed) = (Node::new(false), data.to_vec());
    payload::seal(&mut sealed, 10);
    if !KEYS.iter().all(|key| node.restore(key.as_bytes(), &sealed)) {
        return;
    }
    for line in USES.lines() {
        node.run(&split_args(line.as_bytes()).expect("the quotes are balanced"));
    }
    for key in KEYS.map(str::as_bytes) {
        assert!(node.restore(key, &node.dump(key).expect("the key exists")));
    }
}

/// Returns every command of the fuzzed types.
pub fn all_commands() -> impl Iterator<Item = &'static Command> {
    [
        holdfast_type_bloom::COMMANDS,
        holdfast_type_count_min::COMMANDS,
        holdfast_type_cuckoo::COMMANDS,
        holdfast_type_t_digest::COMMANDS,
        holdfast_type_top_k::COMMANDS,
    ]
    .into_iter()
    .flatten()
    .copied()
}

/// A keyspace that runs commands without a server.
pub struct Node {
    keyspace: Keyspace,
    is_replica: bool,
}

impl Node {
    /// Creates an empty keyspace.
    pub fn new(is_replica: bool) -> Self {
        holdfast_rdb::extension::install(CODECS);
        Self {
            keyspace: Keyspace::new(1, 1),
            is_replica,
        }
    }

    /// Returns the reply, or `None` if the command is unknown or has the wrong arity, and the command to log.
    pub fn run(&self, words: &[Vec<u8>]) -> (Option<RespValue>, Option<Vec<Vec<u8>>>) {
        let is_called = |command: &&Command| {
            command.spec.arity_ok(words.len()) && words[0].eq_ignore_ascii_case(command.spec.name.as_bytes())
        };
        let Some(command) = all_commands().find(is_called) else {
            return (None, None);
        };
        let owned = OwnedFrame::from_args(words.iter().map(Vec::as_slice));
        let frame = owned.frame().expect("a command has a name");
        let (mut reply, mut log) = (Reply::new(Vec::new(), Proto::Resp2), Propagation::default());
        let limits = Limits {
            max_string: MAX_VALUE_BYTES,
            ..Limits::default()
        };
        let (mut locked, mut effects) = (self.keyspace.lock(&StripeSet::All), Effects::default());
        let mut rng = SmallRng::seed_from_u64(self.is_replica.into());
        let mut data = Data::new(&mut locked, 0, 0, &mut effects, &mut rng);
        if self.is_replica {
            data.on_expired = OnExpired::Ignore;
        }
        let mut ctx = Ctx {
            port: Default::default(),
            data,
            reply: &mut reply,
            log: &mut log,
            limits: &limits,
            may_block: false,
            in_script: false,
            memory: Default::default(),
            definitions: &(),
        };
        if let Err(error) = (command.run)(&mut ctx, Args::new(&frame)) {
            reply.clear();
            reply.error(&error.to_string());
        }
        let logged =
            (effects.dirty > 0).then(|| match log.rewritten().map(|(bytes, _)| decode_whole(bytes)) {
                Some(RespValue::Array(rewritten)) => rewritten.iter().map(bytes_of).collect(),
                _ => words.to_vec(),
            });
        (Some(decode_whole(reply.as_bytes())), logged)
    }

    /// Returns the DUMP payload of a key.
    pub fn dump(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.with_data(|data| Some(payload::dump(data.get(key)?, false, Dialect::Redis)))
    }

    fn restore(&self, key: &[u8], payload: &[u8]) -> bool {
        let value = payload::restore(payload, true, &EncodingLimits::default());
        value
            .map(|value| self.with_data(|data| data.put(0, key, value, None)))
            .is_ok()
    }

    fn with_data<R>(&self, work: impl FnOnce(&mut Data<'_, '_>) -> R) -> R {
        let (mut locked, mut effects) = (self.keyspace.lock(&StripeSet::All), Effects::default());
        work(&mut Data::new(
            &mut locked,
            0,
            0,
            &mut effects,
            &mut SmallRng::seed_from_u64(0),
        ))
    }
}

/// Returns the content of a string reply.
pub fn bytes_of(value: &RespValue) -> Vec<u8> {
    match value {
        RespValue::Bulk(bytes) => bytes.to_vec(),
        other => panic!("{other:?} is not a string"),
    }
}

fn decode_whole(bytes: &[u8]) -> RespValue {
    let (value, length) = decode_value(bytes).expect("valid RESP").expect("a whole value");
    assert_eq!(length, bytes.len(), "exactly one value");
    value
}
