//! Remembers the replies to forwarded writes, so that a repeated request takes effect once (ADR 0070).
//!
//! A *receipt* is logged in the same MULTI block as its write, as the argument of a PING, which Redis ignores. A node
//! therefore has the receipt exactly if it has the write. The scheme follows RIFL (Lee et al., SOSP 2015).
//!
//! ```text
//! receipt:  "receipt" client answered last (number length reply)*       integers are little-endian
//! horizon:  "horizon" age_ms                  the receipts before this record are all those of the last `age_ms`
//! ```
//!
//! A client numbers its requests. `answered` is the lowest number whose reply it still needs. `last` is the number of
//! the write. The replies include those to earlier requests of the pipeline, which must not run again after the write.
//!
//! Must not know: links, which requests are repeated.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use holdfast_resp::{Reply, encode_command};
use parking_lot::{Mutex, MutexGuard};

use crate::worker::Worker;

const RECEIPT: &[u8] = b"receipt";
const HORIZON: &[u8] = b"horizon";

/// How long a client's receipts are kept after its last write, in ms.
const RETENTION_MS: i64 = 60_000;
/// A longer reply is not logged, in bytes. A repeated request then gets an error.
const MAX_REPLY_BYTES: usize = 1 << 20;
/// Number of partitions of the table, each with a lock and an equal share of the budget.
const PARTS: usize = 8;
/// Approximate memory of one client's entry without its replies, in bytes.
const CLIENT_BYTES: usize = 128;

/// Replies with the numbers of their requests, encoded as in a receipt.
#[derive(Clone, Debug, Default)]
pub struct NumberedReplies(Vec<u8>);

/// The receipt for the running request. It is issued if the request writes.
#[derive(Clone, Debug)]
pub struct PendingReceipt {
    /// The id of the client on its entry node.
    pub client: u64,
    /// The lowest request number whose reply the client has not received.
    pub answered: u64,
    /// The number of the running request.
    pub number: u64,
    /// The replies to earlier requests that no receipt contains yet.
    pub earlier: NumberedReplies,
    /// The position in the worker's reply buffer at which the request's reply starts.
    pub reply_start: usize,
}

/// A receipt that has been encoded for the log.
pub(crate) struct IssuedReceipt {
    numbers: [u64; 3],
    replies: NumberedReplies,
}

/// What a node knows about a repeated request.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request has run, with this reply.
    Answered(Vec<u8>),
    /// Neither this request nor a later one has written.
    NoEffect,
    /// The request may have run, but its reply is not known.
    Unknown,
}

/// The receipts of recent writes, by client.
#[derive(Debug, Default)]
pub struct Receipts {
    parts: [Mutex<Part>; PARTS],
    /// Receipts from this time or earlier may be missing, because the data was loaded then. In monotonic ms.
    loaded_ms: AtomicI64,
    /// Receipts from this time or earlier may have expired. In monotonic ms.
    expired_ms: AtomicI64,
    part_budget_bytes: AtomicUsize,
    /// See [`Self::bytes`].
    bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct Part {
    clients: HashMap<u64, ClientReceipts>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct ClientReceipts {
    answered: u64,
    /// The highest number of a request that has written.
    last: u64,
    replies: NumberedReplies,
    updated_ms: i64,
}

impl NumberedReplies {
    /// Returns the encoded size, in bytes.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Adds the reply that starts at position `start` of `reply`.
    pub fn push(&mut self, number: u64, reply: &Reply, start: usize) {
        self.0.extend(number.to_le_bytes());
        self.0.extend(((reply.len() - start) as u64).to_le_bytes());
        reply
            .slices(start..reply.len())
            .for_each(|slice| self.0.extend_from_slice(slice));
    }

    /// Removes the leading replies whose numbers are below `number`.
    pub fn forget_before(&mut self, number: u64) {
        let old = replies(&self.0).take_while(|(own, _)| *own < number);
        let bytes: usize = old.map(|(_, reply)| 2 * size_of::<u64>() + reply.len()).sum();
        self.0.drain(..bytes);
    }
}

fn replies(mut rest: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    std::iter::from_fn(move || {
        let (number, len) = (take_u64(&mut rest)?, take_u64(&mut rest)?);
        Some((number, rest.split_off(..usize::try_from(len).ok()?)?))
    })
}

fn take_u64(rest: &mut &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(
        rest.split_off(..size_of::<u64>())?.try_into().ok()?,
    ))
}

fn encode(out: &mut Vec<u8>, numbers: [u64; 3], replies: &NumberedReplies) {
    encode_command(out, &[b"PING", &record(numbers, replies)]);
}

fn record(numbers: [u64; 3], replies: &NumberedReplies) -> Vec<u8> {
    [RECEIPT, numbers.map(u64::to_le_bytes).as_flattened(), &replies.0].concat()
}

impl PendingReceipt {
    /// Returns the record of the receipt for a request over several nodes, which has the reply `reply`.
    pub fn encode(&self, reply: &[u8]) -> Vec<u8> {
        let mut replies = self.earlier.clone();
        if reply.len() <= MAX_REPLY_BYTES {
            replies.push(self.number, &Reply::new(reply.to_vec(), Default::default()), 0);
        }
        record([self.client, self.answered, self.number], &replies)
    }

    /// Returns a copy for a blocked command, whose reply is built in a buffer of its own.
    pub(crate) fn for_own_buffer(&self) -> Self {
        Self {
            reply_start: 0,
            ..self.clone()
        }
    }
}

/// Returns `true` if the running request needs a receipt and has its reply. A command that writes and then blocks, such
/// as XREADGROUP for a new consumer, has no reply yet, and can safely run again.
#[inline]
pub(crate) fn is_due(w: &Worker) -> bool {
    let receipt = w.command.issuer.receipt.as_ref();
    receipt.is_some_and(|receipt| w.reply.len() > receipt.reply_start)
}

/// Appends the running request's receipt to `w.log_buf`, if one is due.
pub(crate) fn issue(w: &mut Worker) -> Option<IssuedReceipt> {
    if !is_due(w) {
        return None;
    }
    let PendingReceipt {
        client,
        answered,
        number,
        earlier: mut replies,
        reply_start,
    } = w.command.issuer.receipt.take()?;
    if w.reply.len() - reply_start <= MAX_REPLY_BYTES && !w.reply.is_truncated() {
        replies.push(number, &w.reply, reply_start);
    }
    let numbers = [client, answered, number];
    encode(&mut w.log_buf, numbers, &replies);
    Some(IssuedReceipt { numbers, replies })
}

impl IssuedReceipt {
    /// Adds the receipt to the table. Its write must be in the log, because [`Receipts::restate`] could otherwise give a
    /// replica the receipt before the write. The stripes must still be locked.
    pub(crate) fn store(self, w: &Worker) {
        w.engine
            .receipts
            .store(self.numbers, &self.replies.0, w.steady_ms);
    }
}

impl Receipts {
    /// Looks up a repeated request. It cannot have run before `not_before_ms` on this node's monotonic clock.
    pub fn outcome(&self, client: u64, number: u64, not_before_ms: i64) -> Outcome {
        let part = self.part(client);
        if let Some(receipts) = part
            .clients
            .get(&client)
            .filter(|receipts| number <= receipts.last)
        {
            let found = replies(&receipts.replies.0).find(|(own, _)| *own == number);
            return found.map_or(Outcome::Unknown, |(_, reply)| Outcome::Answered(reply.to_vec()));
        }
        match not_before_ms > self.horizon_ms() {
            true => Outcome::NoEffect,
            false => Outcome::Unknown,
        }
    }

    /// Applies the argument of a PING in the primary's stream. Ignores it if it is no record.
    pub(crate) fn apply(&self, record: &[u8], steady_ms: i64) {
        if let Some(mut rest) = record.strip_prefix(RECEIPT) {
            if let [Some(client), Some(answered), Some(last)] = [(); 3].map(|()| take_u64(&mut rest)) {
                self.store([client, answered, last], rest, steady_ms);
            }
        } else if let Some(age_ms) = record
            .strip_prefix(HORIZON)
            .and_then(|mut rest| take_u64(&mut rest))
        {
            self.loaded_ms
                .fetch_min(steady_ms.saturating_sub_unsigned(age_ms), Ordering::SeqCst);
        }
    }

    /// Returns commands for the log that give a replica all receipts. They must be appended at once.
    pub fn restate(&self, steady_ms: i64) -> Vec<u8> {
        let mut out = Vec::new();
        for part in &self.parts {
            for (client, receipts) in &part.lock().clients {
                encode(
                    &mut out,
                    [*client, receipts.answered, receipts.last],
                    &receipts.replies,
                );
            }
        }
        let age_ms = u64::try_from(steady_ms.saturating_sub(self.horizon_ms())).unwrap_or(0);
        encode_command(&mut out, &[b"PING", &[HORIZON, &age_ms.to_le_bytes()].concat()]);
        out
    }

    /// Forgets all receipts, because the data is being replaced.
    pub(crate) fn reset(&self, steady_ms: i64) {
        self.loaded_ms.store(steady_ms, Ordering::SeqCst);
        self.parts.iter().for_each(|part| *part.lock() = Part::default());
    }

    /// Removes old receipts, and younger ones until all fit into half of `budget_bytes`. Call this about once a second.
    pub fn expire(&self, steady_ms: i64, budget_bytes: usize) {
        self.part_budget_bytes
            .store(budget_bytes / PARTS, Ordering::Relaxed);
        let mut total_bytes = 0;
        for part in &self.parts {
            let Part { clients, bytes } = &mut *part.lock();
            let mut retention_ms = RETENTION_MS;
            while retention_ms == RETENTION_MS || (retention_ms > 0 && *bytes > budget_bytes / PARTS / 2) {
                for (_, old) in clients.extract_if(|_, old| old.updated_ms < steady_ms - retention_ms) {
                    self.expired_ms.fetch_max(old.updated_ms, Ordering::SeqCst);
                    *bytes -= CLIENT_BYTES + old.replies.0.capacity();
                }
                retention_ms /= 2;
            }
            clients.shrink_to(2 * clients.len());
            total_bytes += *bytes;
        }
        self.bytes.store(total_bytes, Ordering::Relaxed);
    }

    /// Returns the memory of the receipts at the last call of [`Self::expire`], in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed) as u64
    }

    fn store(&self, [client, answered, last]: [u64; 3], new: &[u8], steady_ms: i64) {
        let Part { clients, bytes } = &mut *self.part(client);
        let receipts = clients.entry(client).or_insert_with(|| {
            *bytes += CLIENT_BYTES;
            ClientReceipts::default()
        });
        let replies = &mut receipts.replies;
        *bytes -= replies.0.capacity();
        if answered > receipts.answered {
            receipts.answered = answered;
            replies.forget_before(answered);
            replies.0.shrink_to(2 * (replies.0.len() + new.len()));
        }
        // A restated receipt may be known already.
        let is_known =
            || self::replies(new).all(|(new, _)| self::replies(&replies.0).any(|(old, _)| old == new));
        let budget_bytes = self
            .part_budget_bytes
            .load(Ordering::Relaxed)
            .max(MAX_REPLY_BYTES);
        if (last > receipts.last || !is_known()) && *bytes + replies.0.len() + new.len() <= budget_bytes {
            replies.0.extend_from_slice(new);
        }
        *bytes += replies.0.capacity();
        (receipts.last, receipts.updated_ms) = (receipts.last.max(last), steady_ms);
    }

    /// Returns the latest time from which a receipt may be missing, in monotonic ms.
    fn horizon_ms(&self) -> i64 {
        self.loaded_ms
            .load(Ordering::SeqCst)
            .max(self.expired_ms.load(Ordering::SeqCst))
    }

    fn part(&self, client: u64) -> MutexGuard<'_, Part> {
        self.parts[client as usize % PARTS].lock()
    }
}

#[cfg(test)]
mod tests {
    use holdfast_resp::{RespValue, decode_value};

    use super::*;

    const CLIENT: u64 = 7;

    fn write(receipts: &Receipts, answered: u64, numbers: &[u64], steady_ms: i64) {
        let mut replies = NumberedReplies::default();
        for number in numbers {
            let mut reply = Reply::default();
            reply.int(*number as i64);
            replies.push(*number, &reply, 0);
        }
        receipts.store(
            [CLIENT, answered, numbers[numbers.len() - 1]],
            &replies.0,
            steady_ms,
        );
    }

    fn answered(number: u64) -> Outcome {
        Outcome::Answered(format!(":{number}\r\n").into_bytes())
    }

    #[test]
    fn a_request_before_a_write_never_runs_again() {
        let receipts = Receipts::default();
        write(&receipts, 1, &[1, 3], 100);
        let outcomes = [1, 2, 3, 4].map(|number| receipts.outcome(CLIENT, number, 50));
        assert_eq!(
            outcomes,
            [answered(1), Outcome::Unknown, answered(3), Outcome::NoEffect]
        );
        write(&receipts, 3, &[4], 101);
        assert_eq!(receipts.outcome(CLIENT, 1, 50), Outcome::Unknown);
        assert_eq!(receipts.outcome(CLIENT, 3, 50), answered(3));
    }

    #[test]
    fn a_missing_receipt_proves_nothing_after_expiry_or_a_load() {
        let receipts = Receipts::default();
        write(&receipts, 1, &[1], 100);
        receipts.expire(101 + RETENTION_MS, 1 << 30);
        assert_eq!(receipts.bytes(), 0);
        assert_eq!(receipts.outcome(CLIENT, 1, 100), Outcome::Unknown);
        assert_eq!(receipts.outcome(CLIENT, 2, 101), Outcome::NoEffect);
        receipts.reset(200);
        assert_eq!(receipts.outcome(CLIENT, 2, 101), Outcome::Unknown);
    }

    #[test]
    fn a_replica_learns_the_receipts_from_before_its_snapshot() {
        let (primary, replica) = (Receipts::default(), Receipts::default());
        primary.reset(1_000);
        write(&primary, 1, &[1], 1_500);
        replica.reset(9_000);
        let log = primary.restate(2_000).repeat(2);
        let mut rest = &log[..];
        while let Some((RespValue::Array(words), len)) = decode_value(rest).unwrap() {
            let RespValue::Bulk(record) = &words[1] else {
                panic!("{words:?}")
            };
            replica.apply(record, 9_000);
            rest = &rest[len..];
        }
        assert_eq!(replica.outcome(CLIENT, 1, 8_400), answered(1));
        assert_eq!(replica.outcome(CLIENT, 2, 8_400), Outcome::NoEffect);
        assert_eq!(replica.outcome(CLIENT, 2, 8_000), Outcome::Unknown);
        assert_eq!(
            replies(&replica.part(CLIENT).clients[&CLIENT].replies.0).count(),
            1
        );
    }

    #[test]
    fn many_short_connections_stay_within_the_budget() {
        let receipts = Receipts::default();
        for client in 0..10_000 {
            receipts.store([client, 1, 1], &[], client as i64);
        }
        receipts.expire(10_000, 100_000);
        assert!(receipts.bytes() <= 50_000);
        assert_eq!(receipts.outcome(5, 1, 5), Outcome::Unknown);
    }
}
