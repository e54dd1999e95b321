//! The two encodings of valkey-bloom 1.0: the RDB module type `bloomfltr`, and the argument of BF.LOAD. The first
//! chunk of BF.SCANDUMP is Holdfast's own.
//!
//! ```text
//! RDB:      layer count, expansion, error rate, tightening, whether the seed is random, layer..., end opcode
//!   layer:  capacity, [in the last layer: item count], "bits"
//! BF.LOAD:  version u8, expansion u32, error rate f64, tightening f64, random seed u8, layer count u64, layer...
//!   layer:  length u64, bits, item count u64, capacity u64
//! SCANDUMP: expansion u32, error rate f64, tightening f64, layer...
//!   layer:  bitmap length u64, the header of the bits, item count u64, capacity u64
//! ```
//!
//! The numbers of BF.LOAD and BF.SCANDUMP are little-endian.

use std::io::{self, Write};

use holdfast_commands::error::CmdError;
use holdfast_rdb::extension::ExtensionCodec;
use holdfast_rdb::input::RdbInput;
use holdfast_rdb::module::{self, ModuleReader, ModuleWriter};
use holdfast_rdb::write::RdbWriter;
use holdfast_rdb::{RdbError, Type};
use holdfast_sketch_support::{SizeLimit, chunks};
use holdfast_storage::types::extension::Extension;
use holdfast_storage::value::ExtensionKind;

use crate::filter::{BloomFilter, BloomGrowth, MAX_LAYERS};
use crate::layer::{BloomLayer, LAYER_HEADER_BYTES};

const VERSION: u8 = 1;

/// The RDB encoding of Bloom filters.
pub static CODEC: ExtensionCodec = ExtensionCodec {
    kind: ExtensionKind::Bloom,
    rdb_type: Type::Module2,
    module_id: Some(module::type_id(b"bloomfltr", VERSION as u16)),
    rdb_version: 10,
    read,
    write,
};

/// Decodes the untrusted argument of BF.LOAD. Returns `None` if it is invalid.
pub(crate) fn from_aof_form(mut bytes: &[u8]) -> Option<BloomFilter> {
    let input = &mut bytes;
    let [VERSION] = take(input)? else { return None };
    let growth = take_growth(input)?;
    let [_is_seed_random] = take(input)?;
    let mut layers = Vec::new();
    for _ in 0..number(input).filter(|&count| count <= MAX_LAYERS as u64)? {
        let length = usize::try_from(number(input)?).ok()?;
        let (bits, items, capacity) = (input.split_off(..length)?, number(input)?, number(input)?);
        layers.push(BloomLayer::from_bytes(bits.to_vec(), capacity, items)?);
    }
    BloomFilter::from_parts(growth, layers).filter(|_| input.is_empty())
}

/// Returns the first chunk of BF.SCANDUMP.
pub(crate) fn header_chunk(filter: &BloomFilter) -> Vec<u8> {
    let BloomGrowth {
        expansion,
        error_rate,
        tightening,
    } = filter.growth;
    let mut bytes = expansion.to_le_bytes().to_vec();
    bytes.extend([error_rate, tightening].map(f64::to_le_bytes).as_flattened());
    for layer in &filter.layers {
        bytes.extend((layer.bit_bytes() as u64).to_le_bytes());
        bytes.extend(&*layer.table.slice(0..LAYER_HEADER_BYTES));
        bytes.extend([layer.items, layer.capacity].map(u64::to_le_bytes).as_flattened());
    }
    bytes
}

/// Creates a filter with empty bitmaps from the untrusted first chunk of BF.SCANDUMP.
pub(crate) fn from_header_chunk(mut bytes: &[u8], limit: SizeLimit) -> Result<BloomFilter, CmdError> {
    let input = &mut bytes;
    let growth = take_growth(input).ok_or_else(chunks::invalid)?;
    let (mut layers, mut total_bytes) = (Vec::new(), 0usize);
    while !input.is_empty() && layers.len() < MAX_LAYERS {
        let length = number(input).ok_or_else(chunks::invalid)? as usize;
        total_bytes = total_bytes.saturating_add(length);
        limit.check(total_bytes)?;
        layers.push(take_empty_layer(input, length).ok_or_else(chunks::invalid)?);
    }
    BloomFilter::from_parts(growth, layers)
        .filter(|_| input.is_empty())
        .ok_or_else(chunks::invalid)
}

fn take_empty_layer(input: &mut &[u8], bitmap_bytes: usize) -> Option<BloomLayer> {
    let (header, items, capacity) = (take::<LAYER_HEADER_BYTES>(input)?, number(input)?, number(input)?);
    let mut bits = vec![0; LAYER_HEADER_BYTES + bitmap_bytes];
    bits[..LAYER_HEADER_BYTES].copy_from_slice(&header);
    BloomLayer::from_bytes(bits, capacity, items)
}

fn take_growth(input: &mut &[u8]) -> Option<BloomGrowth> {
    Some(BloomGrowth {
        expansion: u32::from_le_bytes(take(input)?),
        error_rate: f64::from_le_bytes(take(input)?),
        tightening: f64::from_le_bytes(take(input)?),
    })
}

fn number(input: &mut &[u8]) -> Option<u64> {
    take(input).map(u64::from_le_bytes)
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

fn read(input: &mut dyn RdbInput, version: u16) -> Result<Extension, RdbError> {
    let mut fields = ModuleReader(input);
    let count = fields.unsigned()?;
    if version != VERSION.into() || count > MAX_LAYERS as u64 {
        return Err(invalid());
    }
    let growth = BloomGrowth {
        expansion: fields.unsigned()?.try_into().map_err(|_| invalid())?,
        error_rate: fields.double()?,
        tightening: fields.double()?,
    };
    let _is_seed_random = fields.unsigned()?;
    let mut layers = Vec::new();
    for position in 1..=count {
        let capacity = fields.unsigned()?;
        let items = if position == count {
            fields.unsigned()?
        } else {
            capacity
        };
        layers.push(BloomLayer::from_bytes(fields.string()?, capacity, items).ok_or_else(invalid)?);
    }
    fields.end()?;
    BloomFilter::from_parts(growth, layers)
        .map(Extension::new)
        .ok_or_else(invalid)
}

fn write(out: &mut RdbWriter<&mut dyn Write>, value: &Extension) -> io::Result<()> {
    let filter: &BloomFilter = value
        .downcast_ref()
        .expect("the codec is chosen by the value's type");
    let mut fields = ModuleWriter(out);
    fields.unsigned(filter.layers.len() as u64)?;
    fields.unsigned(filter.growth.expansion.into())?;
    fields.double(filter.growth.error_rate)?;
    fields.double(filter.growth.tightening)?;
    // Mark the seed as random, because Valkey then accepts any seed value.
    fields.unsigned(1)?;
    for (position, layer) in (1..).zip(&filter.layers) {
        fields.unsigned(layer.capacity)?;
        if position == filter.layers.len() {
            fields.unsigned(layer.items)?;
        }
        layer.table.save(&mut fields)?;
    }
    fields.end()
}

fn invalid() -> RdbError {
    RdbError::ModuleValue("damaged Bloom filter".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> BloomFilter {
        let mut filter = BloomFilter::new(BloomGrowth::default(), 3, &[7; 32], usize::MAX).unwrap();
        for item in 0..15 {
            filter.add(&[item], usize::MAX).unwrap();
        }
        filter
    }

    fn encode(filter: BloomFilter) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(
            &mut RdbWriter::new(&mut bytes as &mut dyn Write, false),
            &Extension::new(filter),
        )
        .unwrap();
        bytes
    }

    fn decode(mut bytes: &[u8]) -> Option<BloomFilter> {
        read(&mut bytes, VERSION.into()).ok()?.downcast()
    }

    fn aof_form(filter: &BloomFilter) -> Vec<u8> {
        let mut bytes = vec![VERSION, 2, 0, 0, 0];
        bytes.extend([0.01f64, 0.5].map(f64::to_le_bytes).as_flattened());
        bytes.push(1);
        bytes.extend((filter.layers.len() as u64).to_le_bytes());
        for layer in &filter.layers {
            bytes.extend((layer.table.size() as u64).to_le_bytes());
            bytes.extend(&*layer.table.slice(0..layer.table.size()));
            bytes.extend([layer.items, layer.capacity].map(u64::to_le_bytes).as_flattened());
        }
        bytes
    }

    #[test]
    fn both_encodings_restore_the_filter() {
        for restored in [decode(&encode(sample())), from_aof_form(&aof_form(&sample()))] {
            let restored = restored.unwrap();
            assert!((0..15).all(|item| restored.may_contain(&[item])));
            assert_eq!(
                (restored.items(), encode(restored)),
                (sample().items(), encode(sample()))
            );
        }
    }

    #[test]
    fn a_damaged_encoding_is_refused_or_gives_a_filter_that_can_be_used_and_saved() {
        type Decoder = fn(&[u8]) -> Option<BloomFilter>;
        let forms: [(_, Decoder); 2] = [(encode(sample()), decode), (aof_form(&sample()), from_aof_form)];
        for (bytes, decoder) in forms {
            for position in 0..bytes.len() {
                assert!(decoder(&bytes[..position]).is_none());
                for byte in [0, 1, 0x7f, 0xff] {
                    let mut damaged = bytes.clone();
                    damaged[position] = byte;
                    let Some(mut filter) = decoder(&damaged) else {
                        continue;
                    };
                    let _ = (20..30).try_for_each(|item| filter.add(&[item], 1 << 16).map(drop));
                    assert_eq!(decode(&encode(filter.clone())).unwrap().items(), filter.items());
                }
            }
        }
    }
}
