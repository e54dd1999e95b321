//! Trimming removes entries from the front, by count or by id. Approximate trimming removes only whole nodes, which is
//! cheap. Exact trimming also marks entries in the next node as deleted.

use super::cold::info;
use super::id::StreamId;
use super::refs::References;
use super::{Stream, StreamData, node};
use crate::cold::NeededNodes;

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
    /// True if trimming removes only whole nodes (the `~` option). Ignored unless `references` is [`References::Keep`].
    pub approximate: bool,
    /// Maximum number of entries to remove, or `None` for no limit.
    pub limit: Option<u64>,
    /// What to do with an entry that is due to be trimmed but is still pending in a consumer group.
    pub references: References,
}

impl Stream {
    /// Trims the stream and returns the number of entries removed.
    pub fn trim(&mut self, trim: &Trim) -> u64 {
        self.trim_with(trim, |_| {})
    }

    /// Trims like [`Stream::trim`]. With [`References::Acknowledged`], passes each removed id to `on_removed`, in order.
    pub fn trim_with(&mut self, trim: &Trim, on_removed: impl FnMut(StreamId)) -> u64 {
        let removed = match trim.references {
            References::Keep => self.trim_nodes(trim, |_| {}),
            References::Delete => {
                let mut gone = Vec::new();
                let removed = self.trim_nodes(trim, |id| gone.push(id));
                for id in gone {
                    self.remove_from_all_pending(id, |_| {});
                }
                removed
            }
            References::Acknowledged => self.trim_acknowledged(trim, on_removed),
        };
        if removed > 0 && self.0.first_id <= self.0.last_id {
            self.find_first();
        }
        removed
    }

    /// Names the nodes for a trim that follows the addition of `added` entries. Whole nodes are dropped unread, unless
    /// their ids matter to the groups.
    pub fn need_trim(&self, trim: &Trim, added: u64, needed: &mut NeededNodes<'_>) {
        let len = self.0.len + added;
        if matches!(trim.bound, Bound::MaxLen(max) if len <= max)
            && trim.references != References::Acknowledged
        {
            return;
        }
        let pending = self.groups().map(|(_, group)| group.pending_len() as u64).sum();
        let (limit, last_read) = (trim.limit.unwrap_or(u64::MAX), self.last_read());
        let mut nodes = self.0.nodes.iter().peekable();
        let mut passed = 0_u64;
        let is_passed = |(first, node): (StreamId, &node::StreamNode), passed: u64| {
            if trim.references != References::Acknowledged {
                return passed + node.counts().live <= limit
                    && self.0.is_excess((first, node), len - passed, trim.bound);
            }
            let removed = passed.saturating_sub(pending);
            let may_remove = match trim.bound {
                Bound::MaxLen(max) => len - removed > max,
                Bound::MinId(id) => first < id,
            };
            may_remove && first <= last_read && removed <= limit
        };
        while let Some((first, node)) = nodes.next_if(|node| is_passed(*node, passed)) {
            passed += node.counts().live;
            if trim.references != References::Keep {
                needed.add(info((first, node)));
            }
        }
        // The node in which the trim ends, and the one that may then have the first entry.
        let rest = nodes.filter(|(_, node)| node.counts().live > 0);
        rest.take(2).for_each(|node| needed.add(info(node)));
    }

    /// Returns the id up to which the slowest group has read.
    fn last_read(&self) -> StreamId {
        let ids = self.groups().map(|(_, group)| group.last_id);
        ids.min().unwrap_or(StreamId::MAX)
    }

    fn trim_nodes(&mut self, trim: &Trim, mut on_removed: impl FnMut(StreamId)) -> u64 {
        let want_ids = trim.references == References::Delete;
        let inner = &mut *self.0;
        let mut removed = 0_u64;
        while let Some((first, node)) = inner.nodes.iter().next() {
            if let Bound::MaxLen(max) = trim.bound
                && inner.len <= max
            {
                break;
            }
            let live = node.counts().live;
            if trim
                .limit
                .is_some_and(|limit| removed.saturating_add(live) > limit)
            {
                break;
            }
            if inner.is_excess((first, node), inner.len, trim.bound) {
                if want_ids {
                    node::StreamNodeIter::new(first, node)
                        .filter(|raw| !raw.deleted)
                        .for_each(|raw| on_removed(raw.entry.id));
                }
                inner.nodes.remove(&first);
                inner.len -= live;
                removed += live;
                continue;
            }
            if !trim.approximate || trim.references == References::Delete {
                removed += trim_inside(inner, first, trim.bound, &mut on_removed);
            }
            break;
        }
        removed
    }

    /// Trims the stream, but keeps each entry that some group has not yet read and acknowledged. As in Redis, trimming
    /// stops after the node in which the MAXLEN or MINID limit is reached.
    fn trim_acknowledged(&mut self, trim: &Trim, mut on_removed: impl FnMut(StreamId)) -> u64 {
        let last_read = self.last_read();
        let is_excess = |id: StreamId, removed: u64| match trim.bound {
            Bound::MaxLen(max) => self.0.len.saturating_sub(removed) > max,
            Bound::MinId(min) => id < min,
        };
        let mut ids: Vec<StreamId> = Vec::new();
        for (first, node) in self.0.nodes.iter().take_while(|(first, _)| *first <= last_read) {
            let with_node = ids.len() as u64 + node.counts().live;
            if trim.limit.is_some_and(|limit| with_node > limit) {
                break;
            }
            let mut last = first;
            for raw in node::StreamNodeIter::new(first, node).filter(|raw| !raw.deleted) {
                last = raw.entry.id;
                if is_excess(last, ids.len() as u64) && self.is_acknowledged(last) {
                    ids.push(last);
                }
            }
            if !is_excess(last, with_node.saturating_sub(1)) {
                break;
            }
        }
        for &id in &ids {
            self.unlink(id);
            on_removed(id);
        }
        ids.len() as u64
    }
}

impl StreamData {
    /// Returns `true` if `bound` certainly removes all of a node, when it is the first of a stream with `len` entries.
    fn is_excess(&self, (first, node): (StreamId, &node::StreamNode), len: u64, bound: Bound) -> bool {
        match bound {
            Bound::MaxLen(max) => len.saturating_sub(node.counts().live) >= max,
            Bound::MinId(id) if node.is_cold() => self.nodes.range(first..=id).nth(1).is_some(),
            Bound::MinId(id) => node::StreamNodeIter::new(first, node)
                .next_back()
                .is_none_or(|last| last.entry.id < id),
        }
    }
}

/// Partially trims the node that starts at `first` by marking its leading entries as deleted.
fn trim_inside(
    inner: &mut StreamData,
    first: StreamId,
    bound: Bound,
    on_removed: &mut impl FnMut(StreamId),
) -> u64 {
    let surplus = match bound {
        Bound::MaxLen(max) => inner.len.saturating_sub(max),
        Bound::MinId(_) => u64::MAX,
    };
    let Some(mut node) = inner.nodes.get_mut(&first) else {
        return 0;
    };
    let mut marks = Vec::new();
    for raw in node::StreamNodeIter::new(first, &node).filter(|raw| !raw.deleted) {
        let stays = match bound {
            Bound::MaxLen(_) => marks.len() as u64 >= surplus,
            Bound::MinId(id) => raw.entry.id >= id,
        };
        if stays {
            break;
        }
        on_removed(raw.entry.id);
        marks.push(raw.position);
    }
    for position in &marks {
        node.mark_deleted(*position);
    }
    let marked = marks.len() as u64;
    // All entries of the node may now be marked as deleted. This happens if its last entry was deleted before this
    // trim. As in Redis, the node stays until a later trim removes it.
    inner.len -= marked;
    marked
}
