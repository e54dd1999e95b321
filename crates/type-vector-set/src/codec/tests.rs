//! Checks that vector sets survive encoding and decoding, and tests how the decoder handles corrupt data.

use std::io::Write;
use std::ops::Range;

use holdfast_base_hnsw::VectorFormat;
use holdfast_rdb::write::RdbWriter;
use holdfast_storage::types::extension::ExtensionValue;

use super::*;
use crate::projection::Projection;
use crate::set::VectorSet;

fn sample(quantization: Quantization, insertions: u32) -> VectorSet {
    let mut set = VectorSet::new(
        VectorFormat {
            dimensions: 3,
            quantization,
        },
        4,
        Projection::hadamard(4, 3, usize::MAX).ok(),
    );
    fill(&mut set, 0..insertions);
    set
}

/// Inserts one vector for each number in `steps`. The element's name is that number modulo 200.
fn fill(set: &mut VectorSet, steps: Range<u32>) {
    for step in steps {
        let vector = [1.0, 2.3, 3.7, 5.1].map(|x| (x * step as f32).sin());
        set.insert(
            (step % 200).to_string().as_bytes(),
            &vector,
            (step % 3 == 0).then_some(b"{}"),
            20,
        );
    }
}

fn encode(set: &VectorSet) -> Vec<u8> {
    let mut bytes = Vec::new();
    write::write(
        &mut RdbWriter::new(&mut bytes as &mut dyn Write, false),
        &set.duplicate(),
    )
    .unwrap();
    bytes
}

fn decode(mut bytes: &[u8]) -> Option<VectorSet> {
    read::read(&mut bytes, 0).ok()?.downcast()
}

#[test]
fn a_loaded_set_changes_exactly_like_the_original() {
    for quantization in QUANTIZATIONS {
        let mut set = sample(quantization, 300);
        let (snapshot, saved) = (set.clone(), encode(&set));
        let mut loaded = decode(&saved).unwrap();
        fill(&mut set, 300..600);
        fill(&mut loaded, 300..600);
        assert_eq!(encode(&set), encode(&loaded));
        assert_eq!(encode(&snapshot), saved);
    }
}

#[test]
fn a_damaged_payload_is_rejected_or_usable() {
    for quantization in QUANTIZATIONS {
        let intact = encode(&sample(quantization, 8));
        for at in 0..intact.len() {
            assert!(decode(&intact[..at]).is_none());
            for byte in [0, 0x7f, 0x80, 0x81, 0xff, intact[at] ^ 1, intact[at] ^ 2] {
                let mut bytes = intact.clone();
                bytes[at] = byte;
                if let Some(mut set) = decode(&bytes) {
                    fill(&mut set, 6..10);
                    assert!(decode(&encode(&set)).is_some());
                    (0..set.elements()).for_each(|_| set.remove(0));
                }
            }
        }
    }
}
