//! Trimming removes entries from the front, by count or by id. Approximate trimming removes only whole nodes, which is
//! cheap. Exact trimming also marks entries in the next node as deleted.

use super::id::StreamId;
use super::refs::References;
use super::{Stream, StreamData, node};

/// The entries to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// Keep at most this many entries.
    MaxLen(u64),
    /// Keep entries with this id or greater.
    MinId(StreamId),
}

/// The parameters of a trim operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    /// The entries to keep.
    pub bound: Bound,
    /// True to remove only whole nodes.
    pub approximate: bool,
    /// Maximum number of entries to remove, or `None` for no limit.
    pub limit: Option<u64>,
    /// The policy for trimming entries that are still pending in a consumer group.
    pub references: References,
}

impl Stream {
    /// Trims the stream and returns the number of entries removed.
    pub fn trim(&mut self, trim: &Trim) -> u64 {
        let removed = match trim.references {
            References::Keep => self.trim_nodes(trim, |_| {}),
            References::Delete => {
                let mut gone = Vec::new();
                let removed = self.trim_nodes(trim, |id| gone.push(id));
                for id in gone {
                    self.forget_everywhere(id, |_| {});
                }
                removed
            }
            References::Acknowledged => self.trim_acknowledged(trim),
        };
        if removed > 0 && self.0.first_id <= self.0.last_id {
            self.find_first();
        }
        removed
    }

    fn trim_nodes(&mut self, trim: &Trim, mut leaves: impl FnMut(StreamId)) -> u64 {
        let want_ids = trim.references == References::Delete;
        let inner = &mut *self.0;
        let mut removed = 0_u64;
        while let Some((first, pack)) = inner.nodes.iter().next() {
            if let Bound::MaxLen(max) = trim.bound
                && inner.len <= max
            {
                break;
            }
            let live = node::counts(pack).live;
            if trim
                .limit
                .is_some_and(|limit| removed.saturating_add(live) > limit)
            {
                break;
            }
            let whole = match trim.bound {
                Bound::MaxLen(max) => inner.len.saturating_sub(live) >= max,
                Bound::MinId(id) => node::StreamNodeIter::new(first, pack)
                    .next_back()
                    .is_none_or(|last| last.entry.id < id),
            };
            if whole {
                if want_ids {
                    node::StreamNodeIter::new(first, pack)
                        .filter(|raw| !raw.deleted)
                        .for_each(|raw| leaves(raw.entry.id));
                }
                inner.nodes.remove(&first);
                inner.len -= live;
                removed += live;
                continue;
            }
            if !trim.approximate {
                removed += trim_inside(inner, first, trim.bound, &mut leaves);
            }
            break;
        }
        removed
    }

    /// Trims only the entries that every group has read and acknowledged. Any other entry is kept, and trimming
    /// continues after it.
    fn trim_acknowledged(&mut self, trim: &Trim) -> u64 {
        let surplus = match trim.bound {
            Bound::MaxLen(max) => self.0.len.saturating_sub(max),
            Bound::MinId(_) => u64::MAX,
        };
        let mut most = surplus.min(trim.limit.unwrap_or(u64::MAX));
        let mut going: Vec<StreamId> = Vec::new();
        let mut looked_at = 0_u64;
        for (first, pack) in self.nodes() {
            let live = node::counts(pack).live;
            looked_at = looked_at.saturating_add(live);
            let whole = match trim.bound {
                Bound::MaxLen(_) => looked_at <= surplus,
                Bound::MinId(id) => node::StreamNodeIter::new(first, pack)
                    .next_back()
                    .is_none_or(|last| last.entry.id < id),
            };
            if most == 0 || (trim.approximate && (!whole || live > most)) {
                break;
            }
            for raw in node::StreamNodeIter::new(first, pack).filter(|raw| !raw.deleted) {
                let out = match trim.bound {
                    Bound::MaxLen(_) => false,
                    Bound::MinId(id) => raw.entry.id >= id,
                };
                if out || most == 0 {
                    break;
                }
                if self.is_acknowledged(raw.entry.id) {
                    going.push(raw.entry.id);
                    most -= 1;
                }
            }
            if !whole && matches!(trim.bound, Bound::MinId(_)) {
                break;
            }
        }
        for id in &going {
            self.unlink(*id);
        }
        going.len() as u64
    }
}

/// Partially trims the node that starts at `first` by marking its leading entries as deleted.
fn trim_inside(
    inner: &mut StreamData,
    first: StreamId,
    bound: Bound,
    leaves: &mut impl FnMut(StreamId),
) -> u64 {
    let surplus = match bound {
        Bound::MaxLen(max) => inner.len.saturating_sub(max),
        Bound::MinId(_) => u64::MAX,
    };
    let Some(pack) = inner.nodes.get_mut(&first) else {
        return 0;
    };
    let mut marks = Vec::new();
    for raw in node::StreamNodeIter::new(first, pack).filter(|raw| !raw.deleted) {
        let stays = match bound {
            Bound::MaxLen(_) => marks.len() as u64 >= surplus,
            Bound::MinId(id) => raw.entry.id >= id,
        };
        if stays {
            break;
        }
        leaves(raw.entry.id);
        marks.push(raw.position);
    }
    for position in &marks {
        node::mark(pack, *position);
    }
    let marked = marks.len() as u64;
    // The node can end up with no live entries if its last entry was already deleted. As in Redis, a later trim removes
    // such a node.
    if marked > 0 {
        node::count_deleted(pack, marked);
    }
    inner.len -= marked;
    marked
}
