//! A fixture that runs the commands without a server, and the tests that use it.

mod hostile;
mod limits;
mod model;
mod retention;
mod size;

use std::io::Write;

use holdfast_commands::args::Args;
use holdfast_commands::ctx::{Ctx, Propagation};
use holdfast_commands::error::CmdError;
use holdfast_commands::key_positions::{KeyRefs, find_keys};
use holdfast_commands::limits::Limits;
use holdfast_commands::working_memory::WorkingMemory;
use holdfast_rdb::write::RdbWriter;
use holdfast_resp::{OwnedFrame, Proto, Reply, RespValue, decode_value};
use holdfast_storage::data::{Data, OnExpired};
use holdfast_storage::digest::{DigestType, ValueDigest};
use holdfast_storage::effects::Effects;
use holdfast_storage::keyspace::{Keyspace, StripeSet};
use holdfast_storage::slot::key_slot;
use holdfast_storage::types::extension::{Extension, ExtensionValue};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::query::find_series;
use crate::series::TimeSeries;
use crate::{CODEC, COMMANDS, ScanScope, SeriesQuery};

const MEMORY_LIMIT_BYTES: usize = 1 << 20;

/// A primary, and a replica that applies its log.
struct Fixture {
    primary: Keyspace,
    replica: Keyspace,
    now_ms: i64,
}

impl Fixture {
    fn new() -> Self {
        Self {
            primary: Keyspace::new(1, 16),
            replica: Keyspace::new(1, 16),
            now_ms: 1000,
        }
    }

    /// Runs a command whose words are separated by spaces. Its name is in lower case.
    fn run(&mut self, line: &str) -> RespValue {
        let command = OwnedFrame::from_args(line.split(' ').map(str::as_bytes));
        let (reply, log) = execute(&self.primary, &command, Some(self.now_ms));
        for logged in log {
            let (replayed, _) = execute(&self.replica, &logged, None);
            assert!(!matches!(replayed, RespValue::Error(_)), "{line}: {replayed}");
        }
        reply
    }

    /// Checks that the replica has the same series, and that it survives its RDB encoding.
    fn check_copies(&self, key: &str) {
        let [original, replicated] = [&self.primary, &self.replica].map(|keyspace| series(keyspace, key));
        let reloaded = original.clone().map(|series| decode(&encode(series)).unwrap());
        let digests = [original, replicated, reloaded].map(|series| {
            let mut digest = ValueDigest::new(DigestType::Module);
            series.inspect(|series| series.digest(&mut digest));
            digest.finish(false)
        });
        assert!(digests[0] == digests[1], "the replica's {key} differs");
        assert!(digests[0] == digests[2], "the reloaded {key} differs");
    }
}

/// Returns the reply and the commands for the log. Without `now_ms`, the command is replayed.
fn execute(keyspace: &Keyspace, command: &OwnedFrame, now_ms: Option<i64>) -> (RespValue, Vec<OwnedFrame>) {
    let frame = command.frame().unwrap();
    let (args, mut reply) = (Args::new(&frame), Reply::new(Vec::new(), Proto::Resp2));
    let (mut effects, mut log) = (Effects::default(), Propagation::default());
    let result = match COMMANDS.iter().find(|command| args.is(0, command.spec.name)) {
        None => query(keyspace, args, &mut reply),
        Some(command) if !command.spec.arity_ok(args.len()) => Err(CmdError::Arity(command.spec.name)),
        Some(command) => {
            // The engine locks linked keys only if the command declares that it uses them, and never for a replay.
            let mut keys = KeyRefs::new();
            let _malformed = find_keys(command.spec, &frame, &mut keys);
            let stripes = keys
                .iter()
                .map(|key| keyspace.stripe_of(key_slot(args.get(key.index as usize))));
            let mut locked = keyspace.lock(
                &match now_ms.is_some() && command.spec.links.applies(frame.iter()) {
                    true => StripeSet::All,
                    false => StripeSet::of(stripes),
                },
            );
            let rng = &mut SmallRng::seed_from_u64(1);
            let mut data = Data::new(&mut locked, 0, now_ms.unwrap_or(0), &mut effects, rng);
            data.on_expired = now_ms.map_or(OnExpired::Ignore, |_| OnExpired::Remove);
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
                definitions: &(),
            };
            (command.run)(&mut ctx, args).map(drop)
        }
    };
    if let Err(error) = result {
        assert_eq!(effects.dirty, 0, "a failed command has changed data: {error}");
        reply.clear();
        reply.error(&error.to_string());
    }
    let (value, len) = decode_value(reply.as_bytes()).unwrap().unwrap();
    assert_eq!(len, reply.len(), "a command writes one reply");
    let logged = match log.rewritten() {
        _ if effects.dirty == 0 => Vec::new(),
        Some((bytes, _)) => split_commands(bytes),
        None => vec![frame.to_owned()],
    };
    (value, logged)
}

fn query(keyspace: &Keyspace, args: Args<'_>, reply: &mut Reply) -> Result<(), CmdError> {
    let query = SeriesQuery::parse(&String::from_utf8_lossy(args.get(0)), args)?;
    let scope = ScanScope {
        keyspace,
        locked: None,
        lock: &|stripes| Ok(keyspace.lock(stripes)),
        db: 0,
        now_ms: 0,
        excludes: &|_| false,
        may_read: &|_| true,
        needs_one_slot: false,
        max_bytes: MEMORY_LIMIT_BYTES,
    };
    let memory = &WorkingMemory::new(MEMORY_LIMIT_BYTES);
    query.write_reply(query.scan(&scope, memory)?, memory, reply)
}

fn split_commands(mut bytes: &[u8]) -> Vec<OwnedFrame> {
    let mut commands = Vec::new();
    while !bytes.is_empty() {
        let (command, len) = decode_value(bytes).unwrap().unwrap();
        let words = elements(&command).iter().map(|word| match word {
            RespValue::Bulk(bytes) => &bytes[..],
            other => panic!("{other} is no string"),
        });
        commands.push(OwnedFrame::from_args(words));
        bytes = &bytes[len..];
    }
    commands
}

fn series(keyspace: &Keyspace, key: &str) -> Option<TimeSeries> {
    find_series(&keyspace.lock(&StripeSet::All), 0, key.as_bytes(), 0).cloned()
}

fn encode(series: TimeSeries) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut out = RdbWriter::new(&mut bytes as &mut dyn Write, false);
    (CODEC.write)(&mut out, &Extension::new(series)).unwrap();
    drop(out);
    bytes
}

fn decode(mut bytes: &[u8]) -> Option<TimeSeries> {
    (CODEC.read)(&mut bytes, 1).ok()?.downcast()
}

#[track_caller]
fn elements(reply: &RespValue) -> &[RespValue] {
    let RespValue::Array(elements) = reply else {
        panic!("{reply} is no array");
    };
    elements
}

fn text(reply: &RespValue) -> String {
    match reply {
        RespValue::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        RespValue::Int(number) => number.to_string(),
        other => panic!("{other} is no string"),
    }
}
