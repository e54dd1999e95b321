//! The part of the replication log that is about some slots: commands about other slots, about no key, and signs of life are
//! left out; a transaction stays one. Commands that change slots of both kinds at once have no such part, and are an error:
//! whoever reads begins anew, with a snapshot that has them behind it.
//!
//! Must not know: where the log comes from, where the part goes.

use holdfast_commands::key_positions::{KeyRefs, find_keys};
use holdfast_commands::spec::KeyFlags;
use holdfast_consensus::SlotSet;
use holdfast_engine::registry::Registry;
use holdfast_resp::{CommandDecoder, DecodeLimits, DecodeScratch, Frame, encode_command, parse_i64};
use holdfast_storage::slot::key_slot;

/// Why a part of the log cannot be told.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoPart {
    /// Everything has gone at once (FLUSHALL, FLUSHDB), or databases have changed places.
    #[error("{0} changed the data as a whole")]
    Whole(String),
    /// A command about slots that travel and others that do not.
    #[error("{0} changed slots that migrate together with others")]
    Straddles(String),
    /// A command that this server does not know: a mistake of this program.
    #[error("the log has a command that is not known: {0}")]
    Unknown(String),
    /// What is read is no log: a mistake of this program.
    #[error("the log cannot be read: {0}")]
    Malformed(String),
}

/// A transaction that has begun, as far as it belongs to the part.
#[derive(Debug, Default)]
struct Transaction {
    bytes: Vec<u8>,
    commands: usize,
    /// The database that is selected for the reader, should the transaction come to be sent.
    selected: Option<u32>,
}

/// Reads the log from a place on, in pieces of any size.
#[derive(Debug)]
pub struct Filter {
    slots: SlotSet,
    decoder: CommandDecoder,
    scratch: DecodeScratch,
    limits: DecodeLimits,
    /// The database that the log has selected, ...
    db: u32,
    /// ... and the reader of the part.
    selected: Option<u32>,
    transaction: Option<Transaction>,
}

impl Filter {
    /// For these slots. `db`: the database that is selected where reading begins.
    pub fn new(slots: SlotSet, db: u32) -> Self {
        // What is in the log has been let in once; only memory limits it.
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

    /// Whether the next byte begins a command that is in no transaction.
    pub fn is_between_commands(&self) -> bool {
        self.transaction.is_none() && self.decoder.buffered() == 0
    }

    /// Takes the next bytes of the log and appends what belongs to the part to `out`.
    ///
    /// # Errors
    /// See [`NoPart`]; the filter is of no use afterwards.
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
        match entry.spec.name {
            "select" => {
                let db = frame.get(1).and_then(parse_i64);
                self.db = db
                    .and_then(|db| u32::try_from(db).ok())
                    .ok_or_else(|| NoPart::Malformed("SELECT of no database".to_owned()))?;
                return Ok(());
            }
            "multi" => {
                self.transaction = Some(Transaction {
                    selected: self.selected,
                    ..Transaction::default()
                });
                return Ok(());
            }
            "exec" => {
                let done = self.transaction.take().unwrap_or_default();
                if done.commands > 0 {
                    encode_command(out, &[b"MULTI"]);
                    out.extend_from_slice(&done.bytes);
                    encode_command(out, &[b"EXEC"]);
                    self.selected = done.selected;
                }
                return Ok(());
            }
            "discard" => {
                self.transaction = None;
                return Ok(());
            }
            "flushall" | "flushdb" | "swapdb" => return Err(NoPart::Whole(shown())),
            _ => {}
        }
        let mut keys = KeyRefs::new();
        // What is in the log has run, so that its arguments fit.
        let _fits = find_keys(entry.spec, frame, &mut keys);
        let keys = keys.iter().filter(|key| !key.flags.has(KeyFlags::NOT_KEY));
        let (mut inside, mut outside) = (Vec::new(), false);
        for key in keys {
            let key = frame.arg(key.index as usize);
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
        // Keys that go away together need not have anything else in common.
        if matches!(entry.spec.name, "del" | "unlink") {
            let words: Vec<&[u8]> = [&b"DEL"[..]].into_iter().chain(inside).collect();
            let some = holdfast_resp::OwnedFrame::from_args(words);
            if let Some(some) = some.frame() {
                self.put(&some, out);
            }
            return Ok(());
        }
        Err(NoPart::Straddles(shown()))
    }

    /// Appends a command to the part, in the database that it was made for.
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
