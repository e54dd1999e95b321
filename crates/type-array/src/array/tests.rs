//! Compares the sparse array with a `BTreeMap`, and checks its memory use.

use holdfast_storage::types::extension::ExtensionValue;
use proptest::prelude::*;

use super::*;

fn index() -> impl Strategy<Value = u64> {
    prop_oneof![8 => 0..700u64, 1 => 0..=MAX_INDEX, 1 => MAX_INDEX - 200..=MAX_INDEX]
}

fn value_size() -> impl Strategy<Value = usize> {
    prop_oneof![12 => 0..10usize, 4 => 10..2500usize, 1 => 4090..4100usize, 1 => Just(70_000)]
}

fn assert_matches_model(array: &SparseArray, model: &BTreeMap<u64, Vec<u8>>) {
    assert!(
        array
            .iter()
            .eq(model.iter().map(|(&index, value)| (index, &value[..])))
    );
    assert_eq!(array.count(), model.len());
    assert_eq!(array.len(), model.keys().next_back().map_or(0, |last| last + 1));
    assert!(array.chunks.iter().all(|(&key, chunk)| key == chunk.first()));
    assert!(
        array
            .chunks()
            .zip(array.chunks().skip(1))
            .all(|(chunk, next)| !chunk.can_append(next))
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn behaves_like_an_ordered_map(
        steps in prop::collection::vec((0..8u8, index(), index(), value_size(), any::<u8>()), 1..120),
    ) {
        let (mut array, mut model) = (SparseArray::default(), BTreeMap::new());
        let mut snapshot = (array.clone(), model.clone());
        for (action, a, b, size, byte) in steps {
            let (low, high) = (a.min(b), a.max(b));
            match action {
                0..=4 => {
                    let run = if action < 2 && size < 500 { byte.into() } else { 0 };
                    for index in a..=a.saturating_add(run).min(MAX_INDEX) {
                        let value = vec![byte ^ index as u8; size];
                        assert_eq!(array.set(index, &value), model.insert(index, value).is_none());
                    }
                }
                5 | 6 => {
                    let range = if action == 5 { a..=a } else { low..=high };
                    let before = model.len();
                    model.retain(|index, _| !range.contains(index));
                    assert_eq!(array.remove(range), before - model.len());
                }
                _ => {
                    assert_matches_model(&snapshot.0, &snapshot.1);
                    snapshot = (array.clone(), model.clone());
                }
            }
            assert_matches_model(&array, &model);
            assert_eq!(array.get(b), model.get(&b).map(Vec::as_slice));
            let backward = model.range(low..=high).rev().map(|(&index, value)| (index, &value[..]));
            assert!(array.scan(high, low).eq(backward));
        }
    }
}

fn filled(indexes: impl Iterator<Item = u64>) -> SparseArray {
    let mut array = SparseArray::default();
    for index in indexes {
        array.set(index, b"12345678");
    }
    array
}

#[test]
fn overhead_is_small_for_any_insertion_order() {
    let overhead = |array: SparseArray| array.memory_usage() / array.count() - 8;
    assert!(overhead(filled(0..5000)) <= 3);
    assert!(overhead(filled((0..5000).rev())) <= 3);
    assert!(
        overhead(filled(
            (0..5000u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15))
        )) <= 13
    );
}

#[test]
fn a_write_copies_only_one_shared_chunk() {
    let original = filled(0..5000);
    let mut copy = original.clone();
    copy.set(2500, b"changed");
    assert_eq!(
        original
            .chunks
            .values()
            .filter(|chunk| Arc::strong_count(chunk) == 1)
            .count(),
        1
    );
}
