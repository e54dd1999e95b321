//! The chunks of SCANDUMP and LOADCHUNK. The first chunk is a header, from which LOADCHUNK creates an empty filter.
//! Each other chunk is a piece of one layer.
//!
//! ```text
//! cursor 1                           "HFCK", header
//! cursor 1 + end offset of the piece "HFCK", piece      offsets count through all layers
//! cursor 0                           nothing            ends a dump
//! ```
//!
//! Must not know: what a header or a layer holds.

use holdfast_commands::args::Args;
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::Arg;
use holdfast_resp::Reply;

use crate::Table;
use crate::syntax::{self, KEY};

/// The arguments of SCANDUMP.
pub const SCANDUMP_ARGS: &[Arg] = &[KEY, Arg::integer("iterator")];
/// The arguments of LOADCHUNK.
pub const LOADCHUNK_ARGS: &[Arg] = &[KEY, Arg::integer("iterator"), Arg::string("data")];

/// Starts each chunk, so that Redis's chunks are refused instead of corrupting a filter.
const MAGIC: &[u8] = b"HFCK";
/// Maximum size of a piece, in bytes. It is below the lowest `proto-max-bulk-len`.
const MAX_PIECE_BYTES: usize = 512 << 10;
const HEADER_CURSOR: usize = 1;

/// The untrusted arguments of LOADCHUNK.
#[derive(Debug)]
pub enum Chunk<'a> {
    /// The parameters of the filter.
    Header(&'a [u8]),
    /// A piece of a layer.
    Piece(Piece<'a>),
}

/// A piece of a layer.
#[derive(Debug)]
pub struct Piece<'a> {
    offset: usize,
    /// The content.
    pub bytes: &'a [u8],
}

/// Writes the reply of SCANDUMP. Each of `layers` is a table and the offset at which the layer starts in it.
pub fn dump<'a>(
    reply: &mut Reply,
    args: Args<'_>,
    header: impl FnOnce() -> Vec<u8>,
    mut layers: impl Iterator<Item = (&'a Table, usize)>,
) -> Result<(), CmdError> {
    let cursor = syntax::integer(args.get(2), "iterator", 0..=usize::MAX)?;
    let (next, chunk) = match cursor.checked_sub(HEADER_CURSOR) {
        None => (HEADER_CURSOR, [MAGIC, &header()].concat()),
        Some(mut offset) => {
            let piece = layers.find_map(|(table, first)| {
                let start = offset.saturating_add(first);
                offset = offset.saturating_sub(table.size() - first);
                (start < table.size()).then(|| table.slice(start..table.size().min(start + MAX_PIECE_BYTES)))
            });
            piece.map_or((0, Vec::new()), |piece| {
                (cursor + piece.len(), [MAGIC, &piece].concat())
            })
        }
    };
    reply.array(2);
    reply.int(next as i64);
    reply.bulk(&chunk);
    Ok(())
}

/// Returns the error for a chunk that does not fit its filter, or has invalid parameters.
pub fn invalid() -> CmdError {
    CmdError::msg("ERR received bad data")
}

impl<'a> Chunk<'a> {
    /// Parses the arguments of LOADCHUNK.
    pub fn parse(args: Args<'a>) -> Result<Self, CmdError> {
        let cursor = syntax::integer(args.get(2), "iterator", HEADER_CURSOR..=usize::MAX)?;
        let foreign =
            CmdError::msg("ERR received bad data: only chunks from Holdfast's SCANDUMP can be loaded");
        let bytes = args.get(3).strip_prefix(MAGIC).ok_or(foreign)?;
        if cursor == HEADER_CURSOR {
            return Ok(Self::Header(bytes));
        }
        let offset = cursor
            .checked_sub(HEADER_CURSOR + bytes.len())
            .ok_or_else(invalid)?;
        Ok(Self::Piece(Piece { offset, bytes }))
    }
}

impl Piece<'_> {
    /// Returns the index of the piece's layer and its offset there, given the layers' sizes in bytes. Fails unless the
    /// piece lies within one layer.
    pub fn locate(&self, layer_bytes: impl Iterator<Item = usize>) -> Result<(usize, usize), CmdError> {
        let mut offset = self.offset;
        for (index, bytes) in layer_bytes.enumerate() {
            if offset + self.bytes.len() <= bytes {
                return Ok((index, offset));
            }
            offset = offset.checked_sub(bytes).ok_or_else(invalid)?;
        }
        Err(invalid())
    }
}
