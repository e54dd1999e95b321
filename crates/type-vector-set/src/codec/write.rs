//! Writes a vector set. Elements are written in the order of their IDs, so that loading restores the same IDs.

use std::io::{self, Write};

use holdfast_rdb::module::ModuleWriter;
use holdfast_rdb::write::RdbWriter;
use holdfast_storage::types::extension::Extension;

use super::{FLAG_ATTRIBUTES, FLAG_PROJECTION, QUANTIZATIONS};
use crate::set::VectorSet;

pub(super) fn write(out: &mut RdbWriter<&mut dyn Write>, value: &Extension) -> io::Result<()> {
    let mut out = ModuleWriter(out);
    let set: &VectorSet = value
        .downcast_ref()
        .expect("the codec is chosen by the value's type");
    let has_attributes = set.members.with_attributes() > 0;
    let quantization = QUANTIZATIONS
        .iter()
        .position(|&q| q == set.format().quantization)
        .expect("each quantization has a code");
    let flags = (u64::from(set.projection.is_some()) * FLAG_PROJECTION)
        | (u64::from(has_attributes) * FLAG_ATTRIBUTES);
    out.unsigned(set.format().dimensions as u64)?;
    out.unsigned(set.members.len().into())?;
    out.unsigned(((set.m << 8) | quantization) as u64)?;
    out.unsigned(flags)?;
    if let Some(projection) = &set.projection {
        let matrix: Vec<u8> = projection.matrix.iter().flat_map(|x| x.to_le_bytes()).collect();
        out.unsigned(projection.input_dimensions as u64)?;
        out.string(&matrix)?;
    }
    for id in 0..set.members.len() {
        out.string(set.members.name(id))?;
        if has_attributes {
            out.string(set.members.attributes(id).unwrap_or_default())?;
        }
        out.string(&set.vectors.get(id).bytes)?;
        let fields = node_fields(set, id);
        out.unsigned(fields.len() as u64)?;
        fields.into_iter().try_for_each(|field| out.unsigned(field))?;
    }
    out.end()
}

fn node_fields(set: &VectorSet, id: u32) -> Vec<u64> {
    let stored_id = |id: u32| u64::from(id) + 1;
    let (level, vector) = (set.graph.level(id), set.vectors.get(id));
    let mut fields = vec![stored_id(id), level as u64];
    for layer in 0..=level {
        let links = set.graph.links(id, layer);
        let capacity = if layer == 0 { 2 * set.m } else { set.m };
        fields.extend([links.len() as u64, capacity.max(links.len()) as u64]);
        fields.extend(links.iter().copied().map(stored_id));
    }
    fields.push((u64::from(vector.range.to_bits()) << 32) | u64::from(vector.norm.to_bits()));
    fields
}
