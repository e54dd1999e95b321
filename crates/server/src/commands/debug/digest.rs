//! DEBUG DIGEST and DIGEST-VALUE, which return the same digests as Redis for the same data. This module feeds our types
//! to the algorithm in [`holdfast_storage::digest`].

use holdfast_commands::args::Args;
use holdfast_engine::execute;
use holdfast_storage::cold::{ColdError, PartCursor};
use holdfast_storage::digest::{DatasetDigest, Digest, DigestType, ValueDigest};
use holdfast_storage::encoding::entry::Entry;
use holdfast_storage::keyspace::{Locked, StripeSet};
use holdfast_storage::value::{ExtensionKind, Kind, ValueRef};

use super::DONE;
use crate::commands::{Call, ServerResult};

/// Handles DEBUG DIGEST. As in Redis, expired keys are included until they are removed.
pub(super) fn all(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let digest = call.with_stripes(&StripeSet::Some([0].into_iter().collect()), |locked, _| {
        dataset(locked)
    })?;
    call.w.reply.simple(&digest.to_string());
    DONE
}

pub(super) fn values(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let db = call.session.db;
    let digests = call.with_all(|locked, w| {
        let mut data = execute::data_to_read(w, locked, db);
        args.from(2)
            .map(|key| {
                data.peek_entry(key).map_or(Ok(Digest::default()), |entry| {
                    of(ValueDigest::new(kind(entry.kind())), entry)
                })
            })
            .collect::<Result<Vec<_>, _>>()
    })?;
    call.w.reply.array(digests.len());
    for digest in digests {
        call.w.reply.simple(&digest.to_string());
    }
    DONE
}

/// Returns the digest of all data. Locks one stripe at a time, unless called inside a transaction.
fn dataset(locked: &mut Locked<'_>) -> Result<Digest, ColdError> {
    let mut sum = DatasetDigest::default();
    for db in 0..locked.keyspace().databases() {
        let mut open = false;
        for stripe in 0..locked.keyspace().stripe_count() as u16 {
            locked.switch_stripe(stripe);
            for entry in locked.stripe_ref(stripe).dbs[db as usize].table.iter() {
                if !open {
                    sum.database(db);
                    open = true;
                }
                let start = ValueDigest::with_key(entry.key(), kind(entry.kind()));
                sum.entry(&of(start, entry)?);
            }
        }
    }
    Ok(sum.finish())
}

fn kind(kind: Kind) -> DigestType {
    match kind {
        Kind::String => DigestType::String,
        Kind::List => DigestType::List,
        Kind::Set => DigestType::Set,
        Kind::Zset => DigestType::ZSet,
        Kind::Hash => DigestType::Hash,
        Kind::Stream => DigestType::Stream,
        Kind::Extension(ExtensionKind::Array) => DigestType::Array,
        Kind::Extension(
            ExtensionKind::VectorSet
            | ExtensionKind::Json
            | ExtensionKind::Bloom
            | ExtensionKind::Suggestions
            | ExtensionKind::TimeSeries
            | ExtensionKind::Cuckoo
            | ExtensionKind::CountMin
            | ExtensionKind::TopK
            | ExtensionKind::TDigest,
        ) => DigestType::Module,
    }
}

fn of(mut digest: ValueDigest, entry: &Entry) -> Result<Digest, ColdError> {
    if entry.value().has_cold_nodes() {
        let mut parts = PartCursor::default();
        while let Some(part) = parts.next(entry.value()) {
            add(&mut digest, part.load(entry.key())?.nodes.as_ref());
        }
    } else {
        entry.with_loaded(|entry| add(&mut digest, entry.value()))?;
    }
    Ok(digest.finish(entry.expire_at_ms().is_some()))
}

fn add(digest: &mut ValueDigest, value: ValueRef<'_>) {
    match value {
        ValueRef::Int(i) => digest.item(i.to_string().as_bytes()),
        ValueRef::Str { bytes, .. } => digest.item(bytes),
        ValueRef::Heap(text) => digest.item(text.as_slice()),
        ValueRef::List(list) => list
            .iter()
            .for_each(|item| item.with_bytes(|bytes| digest.item(bytes))),
        ValueRef::Set(set) => set.iter_all().for_each(|(member, at_ms)| match at_ms {
            None => digest.member(&member.to_cow()),
            Some(_) => digest.expiring_field(&member.to_cow(), b""),
        }),
        ValueRef::Hash(hash) => hash.iter_all().for_each(|(field, value, at_ms)| match at_ms {
            None => digest.field(&field.to_cow(), &value.to_cow()),
            Some(_) => digest.expiring_field(&field.to_cow(), &value.to_cow()),
        }),
        ValueRef::Zset(zset) => zset
            .iter()
            .for_each(|(member, score)| member.with_bytes(|bytes| digest.scored(bytes, score))),
        ValueRef::Cold(cold) => cold.unexpected(),
        ValueRef::Extension(value) => value.digest(digest),
        ValueRef::Stream(stream) => stream.iter().for_each(|entry| {
            digest.stream_id(entry.id.ms, entry.id.seq);
            entry.fields.for_each(|(field, value)| {
                digest.item(&field.to_cow());
                digest.item(&value.to_cow());
            });
        }),
    }
}
