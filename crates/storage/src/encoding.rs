//! The in-memory byte layouts of values. This is the only directory where `unsafe` code is allowed.
//!
//! Must not know: commands, replies.

pub mod allocator;
pub mod big_zset;
pub mod block_map;
mod chunked;
pub mod entry;
pub mod integer;
pub mod intset;
pub mod listpack;
pub mod measured;
mod member_index;
mod member_slab;
mod packed_str;
pub mod packed_table;
pub(crate) mod prefetch;
pub mod quicklist;
pub mod relocate;
pub mod sample;
mod score_tree;
pub mod size_class;
pub mod table;
pub mod tagged;
mod thin;
pub(crate) mod undo;
pub(crate) mod walked_str;
