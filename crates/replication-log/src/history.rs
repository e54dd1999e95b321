//! Replication IDs and offsets. They identify the stream in the log and decide whether a reconnecting replica can
//! resume.
//!
//! A history is a byte stream identified by a replication ID. A promoted server switches to a new ID, because other
//! servers may continue the old history. The old ID stays valid up to the offset of the promotion:
//!
//! ```text
//!   offsets    0 ................. second offset ............ end
//!   id2        <---- valid ------>|
//!   id         <----------------- valid -------------------->
//! ```
//!
//! Log offsets are 0-based: they count the bytes before a position. In the Redis protocol, a replica instead sends the
//! 1-based number of the first byte that it needs. Only this file converts between the two conventions.
//!
//! Sources: <https://redis.io/docs/latest/operate/oss_and_stack/management/replication/> and the replies of Redis
//! 7.0.15.
//!
//! Must not know: sockets, replies, what the bytes mean.

use std::fmt;

/// A replication ID: 40 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ReplId([u8; 40]);

impl ReplId {
    /// Creates an ID from random bytes.
    pub fn new(random: [u8; 20]) -> Self {
        let mut id = [0; 40];
        hex::encode_to_slice(random, &mut id).expect("each byte has two digits");
        Self(id)
    }

    /// Parses an ID. Returns `None` unless the text is 40 hex digits.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let id: [u8; 40] = text.to_ascii_lowercase().try_into().ok()?;
        id.iter().all(u8::is_ascii_hexdigit).then_some(Self(id))
    }

    /// Returns the first 64 bits of the ID, but never 0.
    pub fn fingerprint(&self) -> u64 {
        u64::from_str_radix(&self.as_str()[..16], 16).map_or(1, |bits| bits.max(1))
    }

    /// Returns the hex digits.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("hex digits are text")
    }
}

impl fmt::Display for ReplId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for ReplId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The previous replication ID, and the offset at which the current ID replaced it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreviousReplId {
    /// The previous replication ID.
    pub id: ReplId,
    /// The log offset at which the ID changed. The old and new histories are identical up to this offset.
    pub end: u64,
}

/// A server's current and previous replication IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    id: ReplId,
    second: Option<PreviousReplId>,
    /// True if the data had changes beyond those of the previous history when that history ended.
    differs_from_second: bool,
}

/// A replica's request: `PSYNC <id> <offset>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PsyncRequest {
    /// A full synchronization: `PSYNC ? -1`, or SYNC.
    Everything,
    /// A partial resynchronization.
    Rest {
        /// The replica's replication ID, or `None` if it is malformed.
        id: Option<ReplId>,
        /// The first byte requested, counted from 1.
        offset: i64,
    },
}

/// The primary's response to a PSYNC request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PsyncAnswer {
    /// A partial resynchronization: the primary sends the log, starting at this offset.
    Continue(u64),
    /// A full synchronization: the primary sends a snapshot, followed by the log.
    Full(FullSyncReason),
}

/// The reason a replica needs a full synchronization. Offsets are 1-based, as in the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FullSyncReason {
    /// The replica requested a full synchronization.
    Asked,
    /// The replica has an unknown replication ID.
    OtherHistory,
    /// The replica uses this server's previous replication ID, but its offset is past the point at which this server
    /// switched IDs.
    PastPreviousId {
        /// The offset that the replica sent in PSYNC.
        wanted: i64,
        /// The last offset for which the previous replication ID is valid.
        end: u64,
    },
    /// The requested bytes are no longer in the backlog.
    NotKept {
        /// The offset that the replica sent in PSYNC.
        wanted: i64,
    },
    /// The requested bytes do not exist yet.
    NotYet {
        /// The offset that the replica sent in PSYNC.
        wanted: i64,
    },
}

impl History {
    /// Starts a new history.
    pub fn new(id: ReplId) -> Self {
        Self::restored(id, None)
    }

    /// Restores a history read from a file.
    pub fn restored(id: ReplId, second: Option<PreviousReplId>) -> Self {
        Self {
            id,
            second,
            differs_from_second: false,
        }
    }

    /// Returns the current replication ID.
    pub fn id(&self) -> ReplId {
        self.id
    }

    /// Returns the previous history, if any.
    pub fn second(&self) -> Option<PreviousReplId> {
        self.second
    }

    /// Switches to the replication ID `id` because this replica has become a primary. The old ID stays valid up to the
    /// log offset `end`.
    pub fn promoted(&mut self, id: ReplId, end: u64) {
        *self = Self::restored(id, Some(PreviousReplId { id: self.id, end }));
    }

    /// Refuses partial resynchronizations with the previous ID, because the data has changes that were never in the log.
    /// The ID is still reported, because it proves to the source of a FAILOVER that none of its writes is missing.
    pub fn close_second(&mut self) {
        self.differs_from_second = true;
    }

    /// Adopts the primary's new replication ID after a failover. The old ID stays valid up to the log offset `end`.
    pub fn renamed(&mut self, id: ReplId, end: u64) {
        if id != self.id {
            self.promoted(id, end);
        }
    }

    /// Switches to `id` and forgets all earlier IDs. Call this after loading a data set that has a different
    /// replication ID, or to invalidate everything sent to replicas so far.
    pub fn replaced(&mut self, id: ReplId) {
        *self = Self::new(id);
    }

    /// Chooses between partial and full resynchronization, given that the log holds the bytes from `first` to `end`.
    pub fn answer(&self, ask: PsyncRequest, first: u64, end: u64) -> PsyncAnswer {
        let PsyncRequest::Rest { id, offset: wanted } = ask else {
            return PsyncAnswer::Full(FullSyncReason::Asked);
        };
        // Convert the 1-based protocol offset to a 0-based log offset.
        let place = wanted.checked_sub(1).and_then(|at| u64::try_from(at).ok());
        if id != Some(self.id) {
            match self.second {
                Some(second) if id == Some(second.id) && !self.differs_from_second => {
                    if place.is_some_and(|place| place > second.end) {
                        let end = second.end + 1;
                        return PsyncAnswer::Full(FullSyncReason::PastPreviousId { wanted, end });
                    }
                }
                Some(_) | None => return PsyncAnswer::Full(FullSyncReason::OtherHistory),
            }
        }
        match place {
            Some(place) if place > end => PsyncAnswer::Full(FullSyncReason::NotYet { wanted }),
            Some(place) if place >= first => PsyncAnswer::Continue(place),
            Some(_) | None => PsyncAnswer::Full(FullSyncReason::NotKept { wanted }),
        }
    }
}

/// Converts a log offset to a `PSYNC` offset: the 1-based number of the next byte.
pub fn to_psync_offset(offset: u64) -> u64 {
    offset + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> ReplId {
        ReplId::new([n; 20])
    }

    fn rest(n: u8, offset: i64) -> PsyncRequest {
        PsyncRequest::Rest {
            id: Some(id(n)),
            offset,
        }
    }

    #[test]
    fn ids_are_forty_hex_digits() {
        assert_eq!(id(0xa7).as_str(), "a7".repeat(20));
        assert_eq!(ReplId::parse("A7".repeat(20).as_bytes()), Some(id(0xa7)));
        for wrong in ["", "?", "a7", &"g".repeat(40), &"a".repeat(41)] {
            assert_eq!(ReplId::parse(wrong.as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn retained_offsets_allow_partial_resync() {
        let history = History::new(id(1));
        for (offset, answer) in [
            (101, PsyncAnswer::Continue(100)),
            (201, PsyncAnswer::Continue(200)),
            (100, PsyncAnswer::Full(FullSyncReason::NotKept { wanted: 100 })),
            (0, PsyncAnswer::Full(FullSyncReason::NotKept { wanted: 0 })),
            (-1, PsyncAnswer::Full(FullSyncReason::NotKept { wanted: -1 })),
            (
                i64::MIN,
                PsyncAnswer::Full(FullSyncReason::NotKept { wanted: i64::MIN }),
            ),
            (202, PsyncAnswer::Full(FullSyncReason::NotYet { wanted: 202 })),
        ] {
            assert_eq!(history.answer(rest(1, offset), 100, 200), answer, "{offset}");
        }
        let other = PsyncAnswer::Full(FullSyncReason::OtherHistory);
        assert_eq!(history.answer(rest(2, 150), 100, 200), other);
        assert_eq!(
            history.answer(
                PsyncRequest::Rest {
                    id: None,
                    offset: 150
                },
                100,
                200
            ),
            other
        );
        assert_eq!(
            history.answer(PsyncRequest::Everything, 100, 200),
            PsyncAnswer::Full(FullSyncReason::Asked)
        );
    }

    #[test]
    fn the_older_history_counts_up_to_the_promotion() {
        let mut history = History::new(id(1));
        history.promoted(id(2), 150);
        assert_eq!(history.answer(rest(2, 201), 100, 200), PsyncAnswer::Continue(200));
        assert_eq!(history.answer(rest(1, 151), 100, 200), PsyncAnswer::Continue(150));
        assert_eq!(
            history.answer(rest(1, 152), 100, 200),
            PsyncAnswer::Full(FullSyncReason::PastPreviousId {
                wanted: 152,
                end: 151
            })
        );
        history.renamed(id(2), 170);
        assert_eq!(history.second(), Some(PreviousReplId { id: id(1), end: 150 }));
        history.renamed(id(3), 180);
        assert_eq!(history.second(), Some(PreviousReplId { id: id(2), end: 180 }));
        assert_eq!(
            history.answer(rest(1, 151), 100, 200),
            PsyncAnswer::Full(FullSyncReason::OtherHistory)
        );
        history.replaced(id(4));
        assert_eq!(history, History::new(id(4)));
    }
}
