//! The arguments of XREAD and XREADGROUP.
//!
//! Must not know: streams.

use std::ops::Range;

use holdfast_resp::Reply;

use crate::args::{self, Args};
use crate::error::CmdError;

/// The command being parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Which {
    Read,
    ReadGroup,
}

/// The parsed arguments of XREAD or XREADGROUP.
#[derive(Debug)]
pub(super) struct ReadArgs<'a> {
    /// The group name and the consumer name from the GROUP option of XREADGROUP.
    pub(super) group: Option<(&'a [u8], &'a [u8])>,
    /// Maximum number of entries per stream. 0 means no limit.
    pub(super) count: usize,
    /// Maximum number of entries across all streams.
    pub(super) max_count: Option<usize>,
    /// The MAXSIZE limit, in bytes. Once the reply reaches this size, no more entries are added.
    pub(super) max_size: Option<usize>,
    /// The BLOCK timeout in ms. `None` means that BLOCK was not given, and `Some(None)` means wait forever.
    pub(super) block: Option<Option<u64>>,
    pub(super) no_ack: bool,
    /// The minimum idle time of the CLAIM option, in ms. Entries pending for other consumers are claimed once they have
    /// been idle this long.
    pub(super) claim_ms: Option<i64>,
    /// Argument indices of the keys. The stream ids come after the keys.
    pub(super) keys: Range<usize>,
}

impl<'a> ReadArgs<'a> {
    /// Returns the most entries of one stream that the command looks at.
    pub(super) fn most_entries(&self) -> usize {
        /// No entry takes fewer bytes in a reply.
        const MIN_ENTRY_BYTES: usize = 16;
        let limits = [
            Some(self.count).filter(|count| *count > 0),
            self.max_count,
            self.max_size.map(|bytes| bytes / MIN_ENTRY_BYTES + 1),
        ];
        limits
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(usize::MAX)
            .saturating_add(1)
    }

    pub(super) fn parse(args: Args<'a>, which: Which, now_ms: i64) -> Result<Self, CmdError> {
        let mut parsed = Self {
            group: None,
            count: 0,
            max_count: None,
            max_size: None,
            block: None,
            no_ack: false,
            claim_ms: None,
            keys: 0..0,
        };
        let mut rest = args.cursor(1);
        while rest.left() > 0 {
            let more = rest.left() - 1;
            if more >= 1 && rest.accept("BLOCK") {
                parsed.block = Some(timeout(rest.word()?, now_ms)?);
            } else if more >= 1 && rest.accept("COUNT") {
                parsed.count = usize::try_from(rest.int()?).unwrap_or(0);
            } else if more >= 1 && rest.accept("MAXCOUNT") {
                parsed.max_count = Some(positive(rest.int()?)?);
            } else if more >= 1 && rest.accept("MAXSIZE") {
                parsed.max_size = Some(positive(rest.int()?)?);
            } else if more >= 1 && rest.accept("STREAMS") {
                let first = rest.at();
                if !rest.left().is_multiple_of(2) {
                    return Err(unbalanced(which));
                }
                parsed.keys = first..first + rest.left() / 2;
                break;
            } else if more >= 2 && rest.accept("GROUP") {
                if which == Which::Read {
                    return Err(CmdError::msg(
                        "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
                    ));
                }
                parsed.group = Some((rest.word()?, rest.word()?));
            } else if rest.accept("NOACK") {
                if which == Which::Read {
                    return Err(CmdError::msg(
                        "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
                    ));
                }
                parsed.no_ack = true;
            } else if more >= 1 && rest.accept("CLAIM") {
                parsed.claim_ms = Some(min_idle_time(rest.word()?, which)?);
            } else {
                return Err(CmdError::Syntax);
            }
        }
        if parsed.keys.is_empty() {
            return Err(CmdError::Syntax);
        }
        if parsed.max_count.is_some_and(|max| max < parsed.count) {
            return Err(CmdError::msg(
                "ERR MAXCOUNT must be greater than or equal to COUNT",
            ));
        }
        if which == Which::ReadGroup && parsed.group.is_none() {
            return Err(CmdError::msg("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(parsed)
    }

    /// Takes the argument index of a key, and returns the argument index of the corresponding ID.
    pub(super) fn id_of(&self, key: usize) -> usize {
        key + self.keys.len()
    }
}

fn unbalanced(which: Which) -> CmdError {
    let (name, ids) = match which {
        Which::Read => ("xread", "an ID, '+', or '$'"),
        Which::ReadGroup => ("xreadgroup", "an ID or '>'"),
    };
    CmdError::msg(format!(
        "ERR Unbalanced '{name}' list of streams: for each stream key {ids} must be specified."
    ))
}

/// Parses the argument of CLAIM, in ms.
fn min_idle_time(text: &[u8], which: Which) -> Result<i64, CmdError> {
    Err(CmdError::msg(match args::int(text) {
        _ if which == Which::Read => {
            "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead."
        }
        Ok(ms @ 0..) => return Ok(ms),
        Ok(_) => "ERR min-idle-time must be a positive integer",
        Err(_) => "ERR min-idle-time is not an integer or out of range",
    }))
}

fn positive(number: i64) -> Result<usize, CmdError> {
    usize::try_from(number)
        .ok()
        .filter(|number| *number > 0)
        .ok_or(CmdError::NotPositive)
}

/// Tracks how many more entries and bytes may be added to a reply. The first entry is added even if it exceeds the size
/// limit.
#[derive(Debug)]
pub(super) struct StreamReplyBudget {
    left: usize,
    max_size: usize,
    /// Buffer offset at which the reply starts.
    begin: usize,
    written: usize,
}

impl StreamReplyBudget {
    pub(super) fn new(parsed: &ReadArgs<'_>, reply: &Reply) -> Self {
        Self {
            left: parsed.max_count.unwrap_or(usize::MAX),
            max_size: parsed.max_size.unwrap_or(usize::MAX),
            begin: reply.len(),
            written: 0,
        }
    }

    /// Returns `true` if no more entries may be written.
    pub(super) fn is_exhausted(&self, reply: &Reply) -> bool {
        self.left == 0 || (self.written > 0 && reply.len().saturating_sub(self.begin) >= self.max_size)
    }

    /// Counts one entry that was written to the reply.
    pub(super) fn spend(&mut self) {
        self.left = self.left.saturating_sub(1);
        self.written += 1;
    }
}

/// Parses a timeout in ms. `None` means wait forever.
fn timeout(text: &[u8], now_ms: i64) -> Result<Option<u64>, CmdError> {
    let ms = args::int(text).map_err(|_| CmdError::msg("ERR timeout is not an integer or out of range"))?;
    let ms = u64::try_from(ms).map_err(|_| CmdError::TimeoutNegative)?;
    if now_ms.checked_add_unsigned(ms).is_none() {
        return Err(CmdError::msg("ERR timeout is out of range"));
    }
    Ok((ms > 0).then_some(ms))
}
