//! Tests defragmentation by forcing it to move every allocation. Each key and element must end up at a new address,
//! with its bytes unchanged.

use super::*;
use crate::encoding::listpack::Item;
use crate::types::stream::{Stream, StreamId};
use crate::types::{hash::Hash, list::List, set::Set, zset::Zset};
use crate::value::{Value, ValueRef};

#[global_allocator]
static ALLOCATOR: crate::Allocator = crate::Allocator;

/// Returns a value of each core type, with `count` elements of `len` bytes.
fn values(count: u64, len: usize) -> [Value; 6] {
    let (mut list, mut set, mut hash) = (List::new(), Set::new(), Hash::new());
    let (mut zset, mut stream) = (Zset::new(), Stream::new());
    for n in 1..=count {
        let text = format!("{n:x>len$}").into_bytes();
        list.push_back(&text, &Default::default());
        set.insert(&text, &Default::default());
        hash.set(&text, &text, &Default::default());
        zset.insert(&text, n as f64, &Default::default());
        let fields = std::iter::once((&b"f"[..], &text[..]));
        stream
            .append(StreamId::new(n, 0), fields, &Default::default())
            .unwrap();
    }
    [
        Value::Str(vec![b'x'; len].into()),
        Value::List(list),
        Value::Set(set),
        Value::Hash(hash),
        Value::Zset(zset),
        Value::Stream(stream),
    ]
}

fn store(keyspace: &Keyspace, db: usize, value: Value) {
    let mut table = KeyTable::default();
    let hash = |key: &[u8]| keyspace.table_hash(key);
    table.insert(hash(b"key"), Entry::new(b"key", value, Some(7)), hash);
    keyspace.lock_one(0).stripe(0).dbs[db].table = table;
}

/// Returns `(memory address, contents)` for every key name and every element.
fn contents(keyspace: &Keyspace) -> Vec<(usize, Vec<u8>)> {
    let mut locked = keyspace.lock_one(0);
    let mut items = Vec::new();
    for entry in locked.stripe(0).dbs.iter().flat_map(|db| db.table.iter()) {
        items.push(Item::Bytes(entry.key()));
        match entry.value() {
            ValueRef::Str { bytes, .. } => items.push(Item::Bytes(bytes)),
            ValueRef::Heap(text) => items.push(Item::Bytes(text.as_slice())),
            ValueRef::List(list) => items.extend(list.iter()),
            ValueRef::Set(set) => items.extend(set.iter()),
            ValueRef::Hash(hash) => items.extend(hash.iter().map(|(_, value)| value)),
            ValueRef::Zset(zset) => items.extend(zset.iter().map(|(member, _)| member)),
            ValueRef::Stream(stream) => items.extend(
                stream
                    .iter()
                    .flat_map(|entry| entry.fields)
                    .map(|(_, value)| value),
            ),
            ValueRef::Int(_) | ValueRef::Extension(_) | ValueRef::Cold(_) => unreachable!(),
        }
    }
    items
        .iter()
        .map(|item| item.with_bytes(|bytes| (bytes.as_ptr().addr(), bytes.to_vec())))
        .collect()
}

fn forced_pass() -> DefragPass {
    let mut pass = DefragPass::new().unwrap();
    pass.relocator.moves_all = true;
    pass
}

#[test]
fn a_pass_moves_every_element_in_small_steps() {
    for (count, len) in [(3, 10), (10_000, 10), (50, 1020), (50, 3000), (5, 5000)] {
        let keyspace = Keyspace::new(6, 1);
        for (db, value) in values(count, len).into_iter().enumerate() {
            store(&keyspace, db, value);
        }
        let before = contents(&keyspace);
        let (mut pass, mut keys) = (forced_pass(), 0);
        while !pass.is_complete(&keyspace) {
            let counts = pass.advance(&keyspace, 4, || true).unwrap();
            assert!(counts.hits < 80, "{counts:?}");
            keys += counts.key_hits;
        }
        let after = contents(&keyspace);
        assert_eq!((keys, after.len()), (6, before.len()));
        assert!(
            before
                .iter()
                .zip(after)
                .all(|(old, new)| old.0 != new.0 && old.1 == new.1)
        );
    }
}

#[test]
fn an_unfinished_key_may_be_replaced_by_any_smaller_value() {
    for replacement in values(600, 20) {
        let keyspace = Keyspace::new(1, 1);
        let [_, _, set, ..] = values(3000, 10);
        store(&keyspace, 0, set);
        let mut pass = forced_pass();
        pass.advance(&keyspace, 200, || true);
        assert_eq!(pass.large_keys.len(), 1);
        store(&keyspace, 0, replacement);
        let before = contents(&keyspace);
        pass.advance(&keyspace, 200, || false);
        assert!(pass.is_complete(&keyspace));
        assert!(
            before
                .iter()
                .zip(contents(&keyspace))
                .all(|(old, new)| old.1 == new.1)
        );
    }
}

#[test]
fn a_pass_does_not_wait_for_a_locked_stripe() {
    let keyspace = Keyspace::new(1, 1);
    let mut pass = forced_pass();
    let locked = keyspace.lock_one(0);
    assert!(pass.advance(&keyspace, 200, || false).is_none());
    assert!(!pass.is_complete(&keyspace));
    drop(locked);
    assert!(pass.advance(&keyspace, 200, || false).is_some());
}
