//! Reads and writes lists in the RDB format.

use std::io::{self, Write};

use holdfast_storage::cold::CoolNode;
use holdfast_storage::encoding::listpack::Listpack;
use holdfast_storage::types::list::{List, ListLimits, ListNode, NodeRef};

use crate::error::RdbError;
use crate::input::RdbInput;
use crate::read;
use crate::types::Type;
use crate::value::{count, pack, packed_bytes};
use crate::write::RdbWriter;
use crate::ziplist::Ziplist;

/// A node that is one large element.
const PLAIN: u64 = 1;
/// A node that is a listpack.
const PACKED: u64 = 2;

pub(crate) fn write<W: Write>(w: &mut RdbWriter<W>, list: &List) -> io::Result<()> {
    w.len(list.node_count() as u64)?;
    write_nodes(w, list)
}

/// Writes the nodes of a list without their number.
pub(crate) fn write_nodes<W: Write>(w: &mut RdbWriter<W>, list: &List) -> io::Result<()> {
    for node in list.nodes() {
        match node {
            NodeRef::Packed(pack) => write_node(w, pack.as_bytes())?,
            NodeRef::Plain(element) => {
                w.len(PLAIN)?;
                w.string(element)?;
            }
        }
    }
    Ok(())
}

fn write_node<W: Write>(w: &mut RdbWriter<W>, pack: &[u8]) -> io::Result<()> {
    w.len(PACKED)?;
    w.string(pack)
}

/// Writes a list whose elements are all in a single listpack.
pub(crate) fn write_packed<W: Write>(w: &mut RdbWriter<W>, pack: &[u8]) -> io::Result<()> {
    w.len(1)?;
    write_node(w, pack)
}

pub(crate) fn read(
    input: &mut impl RdbInput,
    ty: Type,
    limits: &ListLimits,
    cool: Option<&mut CoolNode<'_>>,
) -> Result<List, RdbError> {
    let list = match ty {
        Type::ListQuicklist => read_nodes(input, limits, cool, ziplist_node)?,
        Type::ListQuicklist2 => read_nodes(input, limits, cool, node)?,
        Type::ListZiplist => {
            let bytes = read::string(input)?;
            let mut list = List::new();
            for item in Ziplist::new(&bytes)? {
                item.with_bytes(|element| list.push_back(element, limits));
            }
            list
        }
        _ => {
            debug_assert_eq!(ty, Type::List);
            let (mut list, mut element) = (List::new(), Vec::new());
            for _ in 0..count(input)? {
                read::string_into(input, &mut element)?;
                list.push_back(&element, limits);
            }
            list
        }
    };
    if list.is_empty() {
        return Err(RdbError::Empty);
    }
    Ok(list)
}

fn read_nodes<I: RdbInput>(
    input: &mut I,
    limits: &ListLimits,
    mut cool: Option<&mut CoolNode<'_>>,
    read: impl Fn(&mut I) -> Result<Option<ListNode>, RdbError>,
) -> Result<List, RdbError> {
    let mut nodes = Vec::new();
    for _ in 0..count(input)? {
        let node = read(input)?.map(|node| match &mut cool {
            Some(cool) if !nodes.is_empty() => node.cooled(cool),
            Some(_) | None => node,
        });
        nodes.extend(node);
    }
    Ok(List::from_nodes(nodes, limits))
}

/// Reads a ziplist node. Returns `None` for an empty node, which Redis skips.
fn ziplist_node(input: &mut impl RdbInput) -> Result<Option<ListNode>, RdbError> {
    let bytes = read::string(input)?;
    match pack(Ziplist::new(&bytes)?) {
        Ok(pack) => Ok(Some(ListNode::packed(pack))),
        Err(RdbError::Empty) => Ok(None),
        Err(error) => Err(error),
    }
}

fn node(input: &mut impl RdbInput) -> Result<Option<ListNode>, RdbError> {
    match read::len(input)? {
        PLAIN => {
            let element = read::string(input)?;
            if !element.is_empty() {
                return Ok(Some(ListNode::plain(element)));
            }
            // Redis rejects a plain node that is empty. Put the empty string into a packed node, so that Redis can load
            // the list after Holdfast has saved it.
            let mut pack = Listpack::new();
            pack.push_back(&element);
            Ok(Some(ListNode::packed(pack)))
        }
        PACKED => {
            let pack = Listpack::from_bytes(&packed_bytes(input)?)?;
            Ok((!pack.is_empty()).then(|| ListNode::packed(pack)))
        }
        other => Err(RdbError::Container(other)),
    }
}
