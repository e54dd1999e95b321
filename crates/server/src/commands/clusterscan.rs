//! CLUSTERSCAN: <https://valkey.io/commands/clusterscan/>. Scans the keys of the whole cluster, even during slot
//! migrations and failovers. The cursor contains a hash tag, which routes the client to the right node.
//!
//! ```text
//! cursor:   fingerprint-{tag}-within.step.last      0-{tag}-0: start a new range at the tag's slot
//! ```
//!
//! The scan proceeds in ranges of consecutive slots that belong to one node. A range starts at the tag's slot and ends
//! at slot `last`. The stripes that hold these slots are scanned in order, and `step` counts the finished stripes.
//!
//! If a slot moves to another node during the scan, the current range ends just before that slot. The next range starts
//! at that slot, on the new owner.
//!
//! The fingerprint identifies the process that issued the cursor. If a different process receives the cursor, it scans
//! the current range again from the start. A key may therefore be returned twice, but a key that exists throughout the
//! scan is never missed.
//!
//! Must not know: how Raft commits changes.

use std::sync::{Arc, OnceLock};

use holdfast_cluster_state::SLOTS;
use holdfast_cluster_state::state::{Route, View};
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::spec::{Arg, CommandGroup, KeySpec, Spec};
use holdfast_commands::{ScanOptions, flags};
use holdfast_engine::admission::slots;
use holdfast_engine::session::Flow;
use holdfast_resp::Reply;
use holdfast_storage::keyspace::{Keyspace, Locked};
use holdfast_storage::slot::key_slot;

use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&CLUSTERSCAN];

const CLUSTERSCAN: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "clusterscan",
        arity: -2,
        flags: flags!(Flags: READONLY, SLOT_CURSOR),
        acl: flags!(Acl: KEYSPACE),
        keys: &[KeySpec::one(1, flags!(KeyFlags: NOT_KEY))],
        group: CommandGroup::Cluster,
        since: "9.1.0",
        summary: "Iterates over the names of the keys of all nodes, using a cursor.",
        complexity: "O(1) per call, O(N) for a full scan of N keys",
        tips: &[
            "nondeterministic_output",
            "request_policy:special",
            "response_policy:special",
        ],
        args: &[
            Arg::string("cursor"),
            Arg::pattern("pattern").token("MATCH").opt(),
            Arg::integer("count").token("COUNT").opt(),
            Arg::string("type").token("TYPE").opt(),
            Arg::integer("slot").token("SLOT").opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(scan),
};

/// The position of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cursor {
    /// Identifies the server process that issued the cursor. 0 at the start of a slot range.
    fingerprint: u64,
    /// The first slot of the range being scanned. The cursor's text contains a hash tag for this slot, so that clients
    /// send the next call to the slot's owner.
    slot: u16,
    /// The cursor within the current stripe's table.
    within: u64,
    /// Number of stripes already scanned for this range.
    step: u16,
    /// The last slot of the range.
    last: u16,
}

impl Cursor {
    /// Returns a cursor that starts scanning a new range of slots at `slot`.
    fn begin(slot: u16) -> Self {
        Self {
            fingerprint: 0,
            slot,
            within: 0,
            step: 0,
            last: slot,
        }
    }

    fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let (fingerprint, rest) = text.split_once("-{")?;
        let (tag, local) = rest.split_once("}-")?;
        if tag.is_empty() {
            return None;
        }
        let slot = key_slot(tag.as_bytes());
        let fingerprint = u64::from_str_radix(fingerprint, 16).ok()?;
        if local == "0" {
            return (fingerprint == 0).then(|| Self::begin(slot));
        }
        let mut parts = local.split('.');
        let cursor = Self {
            fingerprint,
            slot,
            within: parts.next()?.parse().ok()?,
            step: parts.next()?.parse().ok()?,
            last: parts.next()?.parse().ok()?,
        };
        let fits = (slot..SLOTS).contains(&cursor.last)
            && cursor.step <= cursor.last - slot
            && parts.next().is_none();
        fits.then_some(cursor)
    }

    fn print(&self) -> String {
        let tag = &tags()[usize::from(self.slot)];
        match self.fingerprint {
            0 => format!("0-{{{tag}}}-0"),
            fingerprint => format!(
                "{fingerprint:x}-{{{tag}}}-{}.{}.{}",
                self.within, self.step, self.last
            ),
        }
    }
}

/// Returns a short hash tag for each slot.
fn tags() -> &'static [String] {
    static TAGS: OnceLock<Vec<String>> = OnceLock::new();
    TAGS.get_or_init(|| {
        const LETTERS: &[u8] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
        let mut tags = vec![String::new(); usize::from(SLOTS)];
        let mut missing = tags.len();
        let mut length = 1;
        // Try hash tags of increasing length until every slot has a tag. A test verifies that three characters are
        // enough.
        while missing > 0 && length <= 4 {
            for mut n in 0..LETTERS.len().pow(length) {
                let mut word = vec![0; length as usize];
                for letter in word.iter_mut().rev() {
                    *letter = LETTERS[n % LETTERS.len()];
                    n /= LETTERS.len();
                }
                let tag = &mut tags[usize::from(key_slot(&word))];
                if tag.is_empty() {
                    *tag = String::from_utf8_lossy(&word).into_owned();
                    missing -= 1;
                }
            }
            length += 1;
        }
        tags
    })
}

/// Returns the fingerprint that identifies this process in cursors. Each process hashes keys differently, so a table
/// position is valid only in the process that issued it.
fn fingerprint(keyspace: &Keyspace) -> u64 {
    (keyspace.table_hash(b"whose cursor is it?") & 0xff_ffff).max(1)
}

fn scan(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let server = Arc::clone(call.server);
    let Some(cluster) = call.visible_cluster() else {
        return Err(ServerError::new("ERR This instance has cluster support disabled"));
    };
    let (options, slot) = ScanOptions::parse_with_slot(args.cursor(2))?;
    let slot = slot
        .map(|slot| {
            u16::try_from(slot)
                .ok()
                .filter(|slot| *slot < SLOTS)
                .ok_or_else(|| ServerError::new("ERR Invalid or out of range slot"))
        })
        .transpose()?;
    if args.get(1) == b"0" {
        let slot_or_first = slot.unwrap_or(0);
        answer(call, &Cursor::begin(slot_or_first).print(), 0, &[]);
        return Ok(Flow::Continue);
    }
    let cursor = Cursor::parse(args.get(1)).ok_or_else(|| ServerError::new("ERR invalid cursor"))?;
    if slot.is_some_and(|slot| slot != cursor.slot) {
        return Err(ServerError::new("ERR the cursor belongs to another slot"));
    }
    let (entry, frame) = (call.entry, args.frame());
    let mut keys = Reply::new(Vec::new(), call.w.reply.proto());
    let mut walk = Walk {
        keyspace: &server.engine.keyspace,
        options: &options,
        db: call.session.db as usize,
        now_ms: call.w.now_ms,
        is_single_slot: slot.is_some(),
        own_fingerprint: fingerprint(&server.engine.keyspace),
        at: cursor,
        found: 0,
        steps: options.count.saturating_mul(10),
    };
    let (session, w) = (&*call.session, &mut *call.w);
    let mut visit = |walk: &mut Walk<'_>, locked: &mut Locked<'_>| {
        // Check the routing again with the stripe locked. The slot cannot be removed from this node while the lock is
        // held.
        slots::locked_command(session, w, entry, &frame, locked)
            .map_err(|redirect| ServerError(redirect.text()))?;
        walk.visit(&cluster.view(), locked, &mut keys)
    };
    let next = loop {
        let stripe = server.engine.keyspace.stripe_of(walk.at.slot + walk.at.step);
        let visited = match call.locked.as_deref_mut() {
            Some(locked) => visit(&mut walk, locked),
            None => visit(&mut walk, &mut server.engine.keyspace.lock_one(stripe)),
        };
        match visited {
            Ok(Visited::More) => {}
            Ok(Visited::Enough(next)) => break next,
            // Reply with the keys found so far. The client gets the error when it continues the scan.
            Err(_) if walk.found > 0 => break Some(walk.at),
            Err(error) => return Err(error),
        }
    };
    let next = next.map_or_else(|| "0".to_owned(), |next| next.print());
    let found = walk.found;
    call.w
        .record_read_dependency(server.engine.log.last_change_offset());
    answer(call, &next, found, keys.as_bytes());
    Ok(Flow::Continue)
}

fn answer(call: &mut Call<'_, '_>, cursor: &str, found: usize, keys: &[u8]) {
    let reply = &mut call.w.reply;
    reply.array(2);
    reply.bulk(cursor.as_bytes());
    reply.array(found);
    reply.raw(keys);
}

struct Walk<'a> {
    keyspace: &'a Keyspace,
    options: &'a ScanOptions<'a>,
    db: usize,
    now_ms: i64,
    /// True if the SLOT option limits the range to one slot.
    is_single_slot: bool,
    /// The number that identifies this server process in cursors.
    own_fingerprint: u64,
    at: Cursor,
    found: usize,
    /// Number of hash table buckets that this call may still visit.
    steps: usize,
}

/// What CLUSTERSCAN does after it has scanned a stripe.
enum Visited {
    /// Continue with the next stripe.
    More,
    /// Reply with this cursor, which is `None` if the scan is complete.
    Enough(Option<Cursor>),
}

impl Walk<'_> {
    /// Scans the stripe that the cursor points to. The caller must lock that stripe, and check that this node owns the
    /// first slot being scanned.
    fn visit(
        &mut self,
        view: &View,
        locked: &mut Locked<'_>,
        keys: &mut Reply,
    ) -> Result<Visited, ServerError> {
        if !has_all_slot_keys(view, self.at.slot) {
            // Refuse to scan a migrating slot, because the scan would miss the keys that have already moved.
            return Err(ServerError::new(
                "TRYAGAIN Keys of the slot are migrating to another node",
            ));
        }
        if self.at.fingerprint != self.own_fingerprint {
            let first = self.at.slot;
            self.at = Cursor {
                fingerprint: self.own_fingerprint,
                last: if self.is_single_slot { first } else { SLOTS - 1 },
                ..Cursor::begin(first)
            };
        }
        let served = (self.at.slot..=self.at.last).take_while(|slot| has_all_slot_keys(view, *slot));
        self.at.last = served.last().unwrap_or(self.at.slot);
        let stripes = (self.at.last - self.at.slot + 1).min(self.keyspace.stripe_count() as u16);
        while self.at.step < stripes {
            let stripe = self.keyspace.stripe_of(self.at.slot + self.at.step);
            if !locked.holds(stripe) {
                return Ok(Visited::More);
            }
            self.scan_stripe(stripe, locked, keys);
            if self.at.within != 0 || self.found >= self.options.count || self.steps == 0 {
                break;
            }
        }
        if self.at.step < stripes {
            return Ok(Visited::Enough(Some(self.at)));
        }
        let next = self.at.last + 1;
        let ends = self.is_single_slot || next == SLOTS;
        Ok(Visited::Enough((!ends).then(|| Cursor::begin(next))))
    }

    /// Continues scanning a stripe. Stops at the end of the stripe, or when this call reaches its key or bucket limit.
    fn scan_stripe(&mut self, stripe: u16, locked: &Locked<'_>, keys: &mut Reply) {
        let table = &locked.stripe_ref(stripe).dbs[self.db].table;
        let (options, now_ms, row) = (self.options, self.now_ms, self.at.slot..=self.at.last);
        while !table.is_empty() && self.steps > 0 && self.found < options.count {
            let found = &mut self.found;
            self.at.within = table.scan(self.at.within, |entry| {
                let live = entry.expire_at_ms().is_none_or(|at| at > now_ms);
                let right_kind = |name: &[u8]| name.eq_ignore_ascii_case(entry.kind().name().as_bytes());
                if row.contains(&key_slot(entry.key()))
                    && live
                    && options.kind().is_none_or(right_kind)
                    && options.matches(entry.key())
                {
                    keys.bulk(entry.key());
                    *found += 1;
                }
            });
            self.steps -= 1;
            if self.at.within == 0 {
                break;
            }
        }
        if self.at.within == 0 || table.is_empty() {
            self.at.within = 0;
            self.at.step += 1;
        }
    }
}

/// Returns `true` if all keys of the slot are on this node.
fn has_all_slot_keys(view: &View, slot: u16) -> bool {
    let here = matches!(view.route(slot), Route::Mine { migrating_to: None });
    here && !(view.is_primary() && view.holds && view.held.contains(slot))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_tag_of_its_own_slot() {
        for (slot, tag) in tags().iter().enumerate() {
            assert!((1..=3).contains(&tag.len()), "slot {slot}: {tag:?}");
            assert_eq!(usize::from(key_slot(tag.as_bytes())), slot);
            assert_eq!(usize::from(key_slot(format!("0-{{{tag}}}-0").as_bytes())), slot);
        }
    }

    #[test]
    fn cursors_round_trip_and_invalid_ones_are_rejected() {
        let on_its_way = Cursor {
            fingerprint: 0xabc,
            slot: 5,
            within: u64::MAX,
            step: 511,
            last: 16_383,
        };
        for cursor in [Cursor::begin(0), Cursor::begin(16_383), on_its_way] {
            let text = cursor.print();
            assert_eq!(Cursor::parse(text.as_bytes()), Some(cursor), "{text}");
        }
        for text in [
            "",
            "1",
            "-1",
            "0-{}-0",
            "0-{a}",
            "0-{a}-",
            "x-{a}-0",
            "1-{a}-0",
            "0-{a}-0.1",
            "0-{a}-0.1.2",
            "0-{a}--1",
            "1-{06S}-0.0.16384",
            "1-{06S}-0.0.1.1",
            "1-{06S}-0.70000.1",
            "1-{06S}-0.16384.1",
        ] {
            assert_eq!(Cursor::parse(text.as_bytes()), None, "{text}");
        }
    }
}
