//! BF.SCANDUMP and BF.LOADCHUNK, which copy a filter in pieces.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::Spec;
use holdfast_sketch_support::SizeLimit;
use holdfast_sketch_support::chunks::{self, Chunk};
use holdfast_storage::effects::{Class, Event};

use super::{NOT_FOUND, READ, WRITE};
use crate::codec;
use crate::filter::BloomFilter;
use crate::layer::{BloomLayer, LAYER_HEADER_BYTES};

const LOADED: Event = Event(Class::Generic, "bloom.loadchunk");

pub(super) const SCANDUMP: Command = Command {
    spec: &Spec {
        name: "bf.scandump",
        arity: 3,
        summary: "Returns the next chunk of a Bloom filter, for BF.LOADCHUNK.",
        args: chunks::SCANDUMP_ARGS,
        ..READ
    },
    cost: Cost::Constant,
    run: |ctx, args| {
        let filter: &BloomFilter = ctx.data.read(args.get(1))?.ok_or(CmdError::msg(NOT_FOUND))?;
        let bitmaps = filter
            .layers
            .iter()
            .map(|layer| (&layer.table, LAYER_HEADER_BYTES));
        chunks::dump(ctx.reply, args, || codec::header_chunk(filter), bitmaps)?;
        Ok(Outcome::Done)
    },
};

pub(super) const LOADCHUNK: Command = Command {
    spec: &Spec {
        name: "bf.loadchunk",
        arity: 4,
        summary: "Restores a chunk that BF.SCANDUMP returned.",
        args: chunks::LOADCHUNK_ARGS,
        ..WRITE
    },
    cost: Cost::Arguments,
    run: load_chunk,
};

fn load_chunk(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    match Chunk::parse(args)? {
        Chunk::Header(header) => {
            let empty = codec::from_header_chunk(header, SizeLimit::of(ctx))?;
            let mut filter = ctx.data.edit_or_create::<BloomFilter>(args.get(1))?;
            *filter = empty;
            filter.finish(LOADED, 1);
        }
        Chunk::Piece(piece) => {
            let mut filter = ctx
                .data
                .edit::<BloomFilter>(args.get(1))?
                .ok_or(CmdError::msg(NOT_FOUND))?;
            match piece.locate(filter.layers.iter().map(BloomLayer::bit_bytes)) {
                Ok((layer, offset)) => {
                    filter.overwrite(layer, offset, piece.bytes);
                    filter.finish(LOADED, 1);
                }
                Err(error) => {
                    filter.unchanged();
                    return Err(error);
                }
            }
        }
    }
    ctx.done_ok()
}
