//! Filters the replication log down to a set of slots. Commands for other slots, keyless commands and heartbeats are
//! dropped, and transactions stay atomic. A command that modifies slots both inside and outside the set cannot be
//! filtered and is an error. The caller must then restart from a snapshot taken after that command.
//!
//! Must not know: where the log comes from, where the output goes.

use holdfast_cluster_state::SlotSet;
use holdfast_commands::spec::{Flags, LogRole};
use holdfast_commands::split::key_names;
use holdfast_engine::registry::{KeyPlan, Registry, Run};
use holdfast_resp::{CommandDecoder, DecodeLimits, DecodeScratch, Frame, encode_command, parse_i64};
use holdfast_storage::slot::key_slot;

/// The reason the log cannot be filtered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoPart {
    /// The data was flushed (FLUSHALL, FLUSHDB) or databases were swapped.
    #[error("{0} changed the whole dataset")]
    Whole(String),
    /// A command touches both migrating and non-migrating slots.
    #[error("{0} changed both migrating and non-migrating slots")]
    Straddles(String),
    /// The log contains an unknown command. This indicates a bug.
    #[error("unknown command in the log: {0}")]
    Unknown(String),
    /// The input is not a valid log. This indicates a bug.
    #[error("the log cannot be read: {0}")]
    Malformed(String),
}

/// A transaction whose EXEC has not been read yet. Holds only the commands that passed the filter.
#[derive(Debug, Default)]
struct FilteredTransaction {
    bytes: Vec<u8>,
    commands: usize,
    /// The database that the receiver will have selected after executing `bytes`.
    selected: Option<u32>,
}

/// A streaming log filter that accepts input in chunks of any size.
#[derive(Debug)]
pub struct SlotFilter {
    slots: SlotSet,
    decoder: CommandDecoder,
    scratch: DecodeScratch,
    limits: DecodeLimits,
    /// The database selected in the input log.
    db: u32,
    /// The database selected in the filtered output.
    selected: Option<u32>,
    transaction: Option<FilteredTransaction>,
}

impl SlotFilter {
    /// Creates a filter for `slots`. `db` is the database selected at the starting offset.
    pub fn new(slots: SlotSet, db: u32) -> Self {
        // Disable the size limits, because the commands were already checked against them before they were logged.
        let limits = DecodeLimits {
            max_bulk_len: usize::MAX,
            max_query_buffer: usize::MAX,
            authenticated: true,
            ..DecodeLimits::default()
        };
        Self {
            slots,
            decoder: CommandDecoder::new(),
            scratch: DecodeScratch::default(),
            limits,
            db,
            selected: None,
            transaction: None,
        }
    }

    /// Returns `true` if the input is at a command boundary outside any transaction.
    pub fn is_between_commands(&self) -> bool {
        self.transaction.is_none() && self.decoder.buffered() == 0
    }

    /// Consumes the next bytes of the log and appends the matching commands to `out`.
    ///
    /// # Errors
    /// See [`NoPart`]. The filter is unusable after an error.
    pub fn take(&mut self, mut input: &[u8], out: &mut Vec<u8>) -> Result<(), NoPart> {
        let mut decoder = std::mem::take(&mut self.decoder);
        let mut scratch = std::mem::take(&mut self.scratch);
        let result = loop {
            match decoder.next(&mut input, &mut scratch, &self.limits) {
                Ok(Some(frame)) => {
                    if let Err(error) = self.command(&frame, out) {
                        break Err(error);
                    }
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(NoPart::Malformed(error.to_string())),
            }
        };
        self.decoder = decoder;
        self.scratch = scratch;
        result
    }

    fn command(&mut self, frame: &Frame<'_>, out: &mut Vec<u8>) -> Result<(), NoPart> {
        let shown = || String::from_utf8_lossy(frame.name()).into_owned();
        let entry = Registry::get()
            .resolve_logged(frame)
            .map_err(|_| NoPart::Unknown(shown()))?;
        match entry.spec.log_role {
            LogRole::Select => {
                let db = frame.get(1).and_then(parse_i64);
                self.db = db
                    .and_then(|db| u32::try_from(db).ok())
                    .ok_or_else(|| NoPart::Malformed("SELECT with an invalid database".to_owned()))?;
                return Ok(());
            }
            LogRole::Multi => {
                self.transaction = Some(FilteredTransaction {
                    selected: self.selected,
                    ..FilteredTransaction::default()
                });
                return Ok(());
            }
            LogRole::Exec => {
                let done = self.transaction.take().unwrap_or_default();
                if done.commands > 0 {
                    encode_command(out, &[b"MULTI"]);
                    out.extend_from_slice(&done.bytes);
                    encode_command(out, &[b"EXEC"]);
                    self.selected = done.selected;
                }
                return Ok(());
            }
            LogRole::Discard => {
                self.transaction = None;
                return Ok(());
            }
            LogRole::Ordinary if matches!((entry.run, entry.keys), (Run::Data(_), KeyPlan::All)) => {
                return Err(NoPart::Whole(shown()));
            }
            LogRole::Ordinary | LogRole::Link => {}
        }
        let (mut inside, mut outside) = (Vec::new(), false);
        for key in key_names(entry.spec, frame) {
            if self.slots.contains(key_slot(key)) {
                inside.push(key);
            } else {
                outside = true;
            }
        }
        if inside.is_empty() {
            return Ok(());
        }
        if !outside {
            self.put(frame, out);
            return Ok(());
        }
        // DEL and UNLINK treat each key independently. It is therefore safe to send a DEL of only the keys that are
        // migrating.
        if entry.is(Flags::DELETES_KEYS) {
            let words: Vec<&[u8]> = [&b"DEL"[..]].into_iter().chain(inside).collect();
            let some = holdfast_resp::OwnedFrame::from_args(words);
            if let Some(some) = some.frame() {
                self.put(&some, out);
            }
            return Ok(());
        }
        Err(NoPart::Straddles(shown()))
    }

    /// Appends a command to the output, preceded by SELECT if the database has changed.
    fn put(&mut self, frame: &Frame<'_>, out: &mut Vec<u8>) {
        let (out, selected) = match &mut self.transaction {
            Some(transaction) => {
                transaction.commands += 1;
                (&mut transaction.bytes, &mut transaction.selected)
            }
            None => (out, &mut self.selected),
        };
        if selected.replace(self.db) != Some(self.db) {
            encode_command(out, &[b"SELECT", self.db.to_string().as_bytes()]);
        }
        match frame.raw() {
            Some(raw) => out.extend_from_slice(raw),
            None => encode_command(out, &frame.iter().collect::<Vec<_>>()),
        }
    }
}
