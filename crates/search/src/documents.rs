//! FT.ADD, FT.DEL, FT.GET and FT.MGET, which address the documents of an index by their keys (ADR 0080).
//!
//! They are data commands. The writes are logged as DEL and HSET, so a replay needs no index.
//!
//! Must not know: sessions, how an index is updated.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Acl, Arg, CommandGroup, Deprecated, KeySpec, Spec, Split};
use holdfast_engine::definitions::SavedDefinitions;
use holdfast_search_query::analysis::Language;
use holdfast_search_query::schema::IndexedType;
use holdfast_storage::data::Collection;
use holdfast_storage::effects::{Class, Event};
use holdfast_storage::types::hash::Hash;

use crate::keeper::CatalogKeeper;
use crate::live::{INDEXED_DB, LiveIndex};
use crate::reader::has_indexed_type;

/// The FT commands that are data commands.
pub const DOCUMENT_COMMANDS: &[&Command] = &[&ADD, &DEL, &GET, &MGET];

const INDEX: Arg = Arg::string("index");
const KEY: Arg = Arg::key("key", 0);

const READ: Spec = Spec {
    flags: flags!(Flags: READONLY, MODULE),
    acl: Acl::SEARCH,
    keys: &[KeySpec::one(2, flags!(KeyFlags: RO, ACCESS))],
    group: CommandGroup::Search,
    complexity: "O(N), N: fields",
    deprecated: replaced_by("`HGETALL`"),
    ..Spec::DEFAULT
};

const ADD: Command = Command {
    spec: &Spec {
        name: "ft.add",
        arity: -7,
        flags: flags!(Flags: WRITE, DENYOOM, MODULE),
        keys: &[KeySpec::one(2, flags!(KeyFlags: RW, UPDATE))],
        summary: "Writes a hash that an index covers.",
        args: &[
            INDEX,
            KEY,
            Arg::double("score"),
            Arg::word("replace", "REPLACE").opt(),
            Arg::word("partial", "PARTIAL").opt(),
            Arg::word("nocreate", "NOCREATE").opt(),
            Arg::string("language").token("LANGUAGE").opt(),
            Arg::string("payload").token("PAYLOAD").opt(),
            Arg::block("fields", &[Arg::string("field"), Arg::string("value")])
                .token("FIELDS")
                .multi(),
        ],
        deprecated: replaced_by("`HSET`"),
        ..READ
    },
    cost: Cost::Arguments,
    run: add,
};

const DEL: Command = Command {
    spec: &Spec {
        name: "ft.del",
        arity: -3,
        flags: flags!(Flags: WRITE, MODULE),
        keys: &[KeySpec::one(2, flags!(KeyFlags: RM, DELETE))],
        summary: "Deletes a key that an index covers.",
        args: &[INDEX, KEY, Arg::word("dd", "DD").opt()],
        deprecated: replaced_by("`DEL`"),
        ..READ
    },
    cost: Cost::Value,
    run: delete,
};

const GET: Command = Command {
    spec: &Spec {
        name: "ft.get",
        arity: 3,
        summary: "Returns the fields of a hash that an index covers.",
        args: &[INDEX, KEY],
        ..READ
    },
    cost: Cost::Value,
    run: get,
};

const MGET: Command = Command {
    spec: &Spec {
        name: "ft.mget",
        arity: -3,
        keys: &[KeySpec::range(2, -1, 1, flags!(KeyFlags: RO, ACCESS))],
        split: Split::PerKey,
        summary: "Returns the fields of several hashes that an index covers.",
        args: &[INDEX, KEY.multi()],
        ..READ
    },
    cost: Cost::Value,
    run: |ctx, args| {
        ctx.reply.array(args.len() - 2);
        get(ctx, args)
    },
};

const fn replaced_by(command: &'static str) -> Option<Deprecated> {
    Some(Deprecated {
        since: "2.0.0",
        replaced_by: command,
    })
}

/// The arguments of FT.ADD between the key and the fields.
#[derive(Default)]
struct AddOptions<'a> {
    score: f32,
    replaces: bool,
    is_partial: bool,
    must_exist: bool,
    language: Option<&'a [u8]>,
    payload: Option<&'a [u8]>,
    /// The position of the first field.
    fields_at: usize,
}

fn add(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (options, index, key) = (AddOptions::parse(args)?, open_hash_index(ctx, args)?, args.get(2));
    if !index.has_prefix_of(key) {
        return Err(CmdError::msg("ERR The key has none of the prefixes of the index"));
    }
    let definition = &index.definition;
    let old = ctx
        .data
        .get_for_write(key)
        .map(|value| Hash::of(value).ok_or(CmdError::WrongType))
        .transpose()?;
    match old {
        Some(_) if !options.replaces => return Err(CmdError::msg("Document already exists")),
        None if options.must_exist => return Err(CmdError::msg("Document does not exist")),
        Some(_) | None => {}
    }
    let keeps_old_score = options.is_partial
        && old
            .zip(definition.score_location())
            .is_some_and(|(hash, field)| hash.contains(field.as_bytes()));
    let score = (options.score != definition.score || keeps_old_score).then_some(args.get(3));
    let properties = [
        definition.score_location().zip(score),
        definition.language_location().zip(options.language),
        definition.payload_location().zip(options.payload),
    ];
    // The given fields come last, so that one of them can set the score.
    let properties = properties
        .into_iter()
        .flatten()
        .map(|(field, value)| (field.as_bytes(), value));
    let pairs: Vec<_> = properties.chain(args.pairs(options.fields_at)).collect();

    if !options.is_partial && ctx.data.delete(key) {
        ctx.log.rewrite(&[b"DEL", key]);
    }
    let limits = &ctx.limits.hash;
    let mut hash = ctx.data.edit_or_create::<Hash>(key)?;
    hash.expect(pairs.len(), limits);
    pairs
        .iter()
        .for_each(|(field, value)| _ = hash.set(field, value, limits));
    hash.note_fields(pairs.iter().map(|(field, _)| *field));
    hash.finish(Event(Class::Hash, "hset"), pairs.len() as u64);
    let words = pairs.iter().flat_map(|&(field, value)| [field, value]);
    ctx.log
        .rewrite(&[b"HSET", key].into_iter().chain(words).collect::<Vec<_>>());
    ctx.done_ok()
}

fn delete(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    // A document is its key, so the key is deleted with or without DD.
    let mut cursor = args.cursor(3);
    cursor.accept("DD");
    cursor.end()?;
    let (index, key) = (open_index(ctx, args)?, args.get(2));
    let is_document = |entry| index.has_prefix_of(key) && has_indexed_type(&index.definition, entry);
    let was_deleted = ctx.data.peek_entry(key).is_some_and(is_document) && ctx.data.delete(key);
    if was_deleted {
        ctx.log.rewrite(&[b"DEL", key]);
    }
    ctx.done_int(was_deleted.into())
}

fn get(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (index, now_ms, memory_limit) = (open_hash_index(ctx, args)?, ctx.data.now_ms, ctx.memory_limit());
    let start = ctx.reply.len();
    for key in args.from(2) {
        // A short command can name a large hash many times.
        if ctx.reply.len() - start > memory_limit {
            return Err(CmdError::MemoryLimit);
        }
        let entry = ctx.data.peek_entry(key).filter(|_| index.has_prefix_of(key));
        let is_covered = entry.is_some_and(|entry| index.with_document(entry, now_ms, |_| ()).is_some());
        let Some(hash) = ctx.data.get(key).and_then(Hash::of).filter(|_| is_covered) else {
            ctx.reply.null();
            continue;
        };
        ctx.reply.array(2 * hash.len());
        for item in hash.iter().flat_map(|(field, value)| [field, value]) {
            item.with_bytes(|bytes| ctx.reply.bulk(bytes));
        }
    }
    Ok(Outcome::Done)
}

/// Finds the index that argument 1 names. The command holds a stripe, so no other transaction is changing the catalog.
fn open_index(ctx: &Ctx<'_, '_>, args: Args<'_>) -> Result<Arc<LiveIndex>, CmdError> {
    if ctx.data.db != INDEXED_DB {
        return Err(CmdError::msg("ERR Indexes cover only database 0"));
    }
    let keeper = ctx
        .definitions
        .downcast_ref()
        .and_then(SavedDefinitions::keeper::<CatalogKeeper>);
    let index = keeper.and_then(|keeper| keeper.catalog().index(args.get(1)).cloned());
    index
        .inspect(|index| index.reset_idle_time())
        .ok_or(CmdError::msg("Unknown index name"))
}

fn open_hash_index(ctx: &Ctx<'_, '_>, args: Args<'_>) -> Result<Arc<LiveIndex>, CmdError> {
    let index = open_index(ctx, args)?;
    match index.definition.key_type {
        IndexedType::Hash => Ok(index),
        IndexedType::Json => Err(CmdError::msg(
            "ERR The index is on JSON documents. Use the JSON commands",
        )),
    }
}

impl<'a> AddOptions<'a> {
    fn parse(args: Args<'a>) -> Result<Self, CmdError> {
        let score = args.float(3).ok().filter(|score| (0.0..=1.0).contains(score));
        let score = score.ok_or(CmdError::msg(
            "ERR The score of a document must be a number from 0 to 1",
        ))?;
        let (mut options, mut cursor) = (
            Self {
                score: score as f32,
                ..Self::default()
            },
            args.cursor(4),
        );
        while !cursor.accept("FIELDS") {
            match &cursor.word()?.to_ascii_uppercase()[..] {
                b"REPLACE" => options.replaces = true,
                b"PARTIAL" => options.is_partial = true,
                b"NOCREATE" => options.must_exist = true,
                b"LANGUAGE" => options.language = Some(cursor.word()?),
                b"PAYLOAD" => options.payload = Some(cursor.word()?),
                b"NOSAVE" | b"IF" => return Err(CmdError::msg("ERR FT.ADD does not support NOSAVE and IF")),
                _ => return Err(CmdError::Syntax),
            }
        }
        if options
            .language
            .is_some_and(|name| Language::parse(name).is_err())
        {
            return Err(CmdError::msg("ERR Unsupported language"));
        }
        if cursor.left() == 0 || cursor.left() % 2 != 0 {
            return Err(CmdError::msg(
                "ERR FIELDS must be followed by pairs of a field and a value",
            ));
        }
        options.fields_at = cursor.at();
        Ok(options)
    }
}
