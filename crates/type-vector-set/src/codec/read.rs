//! Reads a vector set from untrusted RDB data. The reader never preallocates memory based on a count in the input.

use std::collections::HashMap;
use std::fmt::Display;
use std::ops::RangeInclusive;

use holdfast_base_hnsw::{EncodedVector, Graph, MAX_LEVEL, NodeLinks, VectorFormat};
use holdfast_rdb::RdbError;
use holdfast_rdb::input::RdbInput;
use holdfast_rdb::module::ModuleReader;
use holdfast_storage::types::extension::Extension;

use super::{FLAG_ATTRIBUTES, FLAG_PROJECTION, QUANTIZATIONS};
use crate::projection::Projection;
use crate::set::{DEFAULT_M, DIMENSIONS, M_RANGE, VectorSet, floats};

/// The IDs of a node's neighbors in each layer, as they appear in the input.
type StoredLayers = Vec<Box<[u64]>>;

pub(super) fn read(input: &mut dyn RdbInput, version: u16) -> Result<Extension, RdbError> {
    require(version == 0, "unknown encoding version")?;
    let input = &mut ModuleReader(input);
    let dimensions = bounded(input, DIMENSIONS, "invalid number of dimensions")?;
    let count = bounded(input, 0..=u32::MAX as usize, "too many elements")?;
    let (options, flags) = (input.unsigned()? as usize, input.unsigned()?);
    let &quantization = QUANTIZATIONS
        .get(options & 0xff)
        .ok_or_else(|| damaged("unknown quantization"))?;
    let m = if options >> 8 == 0 {
        DEFAULT_M
    } else {
        options >> 8
    };
    require(M_RANGE.contains(&m), "invalid M")?;
    require(flags & !(FLAG_PROJECTION | FLAG_ATTRIBUTES) == 0, "unknown flags")?;
    let projection = (flags & FLAG_PROJECTION != 0)
        .then(|| read_projection(input, dimensions))
        .transpose()?;

    let mut set = VectorSet::new(
        VectorFormat {
            dimensions,
            quantization,
        },
        m,
        projection,
    );
    let (mut ids, mut nodes) = (HashMap::new(), Vec::new());
    for id in 0..count as u32 {
        let (stored_id, layers) = read_element(input, &mut set, flags & FLAG_ATTRIBUTES != 0)?;
        require(ids.insert(stored_id, id).is_none(), "a node ID occurs twice")?;
        nodes.push(layers);
    }
    input.end()?;
    if count == 0 {
        return Err(RdbError::Empty);
    }
    set.graph =
        Graph::from_links(m, nodes.into_iter().map(|layers| renumber(&layers, &ids))).map_err(damaged)?;
    set.insertions = count as u64;
    Ok(Extension::new(set))
}

/// Translates stored IDs to the graph's IDs. An unknown ID becomes `u32::MAX`, which fails validation later.
fn renumber(layers: &StoredLayers, ids: &HashMap<u64, u32>) -> NodeLinks {
    let translate = |stored: &u64| ids.get(stored).copied().unwrap_or(u32::MAX);
    let mut layers = layers.iter().map(|links| links.iter().map(translate).collect());
    NodeLinks {
        base: layers.next().unwrap_or_default(),
        upper: layers.collect(),
    }
}

fn read_projection(input: &mut ModuleReader<'_>, output_dimensions: usize) -> Result<Projection, RdbError> {
    let input_dimensions = bounded(input, DIMENSIONS, "invalid number of input dimensions")?;
    let matrix = floats(&input.string()?).unwrap_or_default();
    require(
        matrix.len() == input_dimensions * output_dimensions,
        "the matrix has the wrong size",
    )?;
    Ok(Projection {
        input_dimensions,
        matrix: matrix.into(),
    })
}

/// Adds the next name and vector to `set`, and returns the element's stored ID and links.
fn read_element(
    input: &mut ModuleReader<'_>,
    set: &mut VectorSet,
    has_attributes: bool,
) -> Result<(u64, StoredLayers), RdbError> {
    let name = input.string()?;
    require(set.members.find(&name).is_none(), "a name occurs twice")?;
    let attributes = if has_attributes {
        input.string()?
    } else {
        Vec::new()
    };
    let bytes = input.string()?;
    require(
        bytes.len() == set.format().encoded_len(),
        "a vector has the wrong size",
    )?;
    let fields: Vec<u64> = (0..input.unsigned()?)
        .map(|_| input.unsigned())
        .collect::<Result<_, _>>()?;
    let &[id, header, ref links @ .., scale] = &fields[..] else {
        return Err(damaged("a node is incomplete"));
    };
    let layers = split_layers(header, links).ok_or_else(|| damaged("a node has invalid layers"))?;
    let (range, norm) = (f32::from_bits((scale >> 32) as u32), f32::from_bits(scale as u32));
    set.members.push(&name, &attributes);
    set.vectors.push(&EncodedVector {
        bytes: bytes.into(),
        norm,
        range,
    });
    Ok((id, layers))
}

fn bounded(
    input: &mut ModuleReader<'_>,
    range: RangeInclusive<usize>,
    problem: &str,
) -> Result<usize, RdbError> {
    usize::try_from(input.unsigned()?)
        .ok()
        .filter(|n| range.contains(n))
        .ok_or_else(|| damaged(problem))
}

/// Extracts the links of each layer. Returns `None` if `fields` does not match the version and level in `header`.
fn split_layers(header: u64, mut fields: &[u64]) -> Option<StoredLayers> {
    let (version, level) = (header >> 24, (header & 0xff_ffff) as usize);
    if version > 1 || level > MAX_LEVEL {
        return None;
    }
    let mut layers = Vec::with_capacity(level + 1);
    for _ in 0..=level {
        let (&[count, capacity], rest) = fields.split_first_chunk()?;
        // The number of links must not exceed the capacity in the file. Do not derive the limit from the HNSW parameter
        // M, because after VREM a node can have more links than M allows.
        if count > capacity {
            return None;
        }
        let (links, rest) = rest.split_at_checked(count as usize)?;
        layers.push(links.into());
        fields = if version == 1 { rest.get(1..)? } else { rest };
    }
    fields.is_empty().then_some(layers)
}

fn require(condition: bool, problem: &str) -> Result<(), RdbError> {
    if condition { Ok(()) } else { Err(damaged(problem)) }
}

fn damaged(problem: impl Display) -> RdbError {
    RdbError::ModuleValue(format!("damaged vector set: {problem}"))
}
