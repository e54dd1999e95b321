//! Reads the commands of a chain, and tells which command or MULTI block each belongs to.

use std::ops::Range;

use holdfast_cluster_transactions::Record;
use holdfast_commands::spec::LogRole;
use holdfast_engine::registry::{CommandEntry, Registry, Run};
use holdfast_engine::transactions::records;
use holdfast_resp::{CommandDecoder, DecodeLimits, DecodeScratch, Frame, parse_i64};

use crate::archive::chain::Chain;
use crate::archive::segment::{SegmentHeader, StoredSegment};
use crate::error::{Result, failed};
use crate::tool::{ProgressLine, Source};

pub enum LogItem<'a> {
    /// The start of a piece. The header has only the marks inside the piece.
    Piece(StoredSegment, SegmentHeader),
    /// A data command, with its database.
    Write(u32, &'static CommandEntry, Frame<'a>),
    /// The end of a command or MULTI block, with its offsets and its record of a transaction over shards.
    End(Range<u64>, Option<Record>),
}

/// Decodes a log that arrives in parts of any size.
#[derive(Default)]
pub struct LogParser {
    decoder: CommandDecoder,
    scratch: DecodeScratch,
    db: u32,
    offset: u64,
    block_start: u64,
    is_in_multi: bool,
    record: Option<Record>,
}

/// Passes the items of `chain` up to the offset `end` to `each`.
pub fn read(
    source: &Source,
    chain: &Chain,
    end: u64,
    activity: &str,
    mut each: impl FnMut(LogItem<'_>) -> Result<()>,
) -> Result<()> {
    let (mut parser, mut progress) = (
        LogParser::new(chain.base.db, chain.base.offset),
        ProgressLine::new(),
    );
    let (mut last_ms, mut last_offset) = (chain.base.time_ms, chain.base.offset);
    for (done, piece) in chain
        .pieces
        .iter()
        .take_while(|piece| piece.start <= end)
        .enumerate()
    {
        progress.show(|| {
            format!(
                "{activity}: {done} of {} log segments of shard {:08x}",
                chain.pieces.len(),
                chain.base.shard >> 32
            )
        });
        let (mut header, log) = source.read_segment(&piece.segment)?;
        let range =
            (piece.start - header.name.start) as usize..(piece.end.min(end) - header.name.start) as usize;
        header.marks.retain(|mark| {
            // If an earlier offset is marked after the promotion too, the clocks differ. The last writes then keep their mark.
            let is_outdated = mark.offset == piece.end
                && piece
                    .replaced_ms
                    .is_some_and(|ms| ms <= mark.time_ms && (last_ms < ms || last_offset == piece.end));
            let is_valid = (piece.start..=piece.end).contains(&mark.offset) && !is_outdated;
            if is_valid {
                (last_ms, last_offset) = (mark.time_ms, mark.offset);
            }
            is_valid
        });
        each(LogItem::Piece(piece.segment, header))?;
        parser.parse(&log[range], &mut each)?;
    }
    Ok(())
}

impl LogParser {
    pub fn new(db: u32, offset: u64) -> Self {
        Self {
            db,
            offset,
            block_start: offset,
            ..Self::default()
        }
    }

    pub fn parse(
        &mut self,
        mut input: &[u8],
        each: &mut impl FnMut(LogItem<'_>) -> Result<()>,
    ) -> Result<()> {
        let limits = DecodeLimits {
            max_bulk_len: usize::MAX,
            max_query_buffer: usize::MAX,
            authenticated: true,
            ..DecodeLimits::default()
        };
        self.offset += input.len() as u64;
        while let Some(frame) = self
            .decoder
            .next(&mut input, &mut self.scratch, &limits)
            .map_err(failed)?
        {
            let invalid = || {
                failed(format!(
                    "the log has a command '{}' that this version cannot run",
                    frame.name().escape_ascii()
                ))
            };
            let entry = Registry::get().resolve_logged(&frame).map_err(|_| invalid())?;
            match entry.spec.log_role {
                LogRole::Multi => self.is_in_multi = true,
                LogRole::Exec => self.is_in_multi = false,
                LogRole::Discard => return Err(invalid()),
                LogRole::Select => {
                    let db = frame.get(1).and_then(parse_i64).and_then(|db| db.try_into().ok());
                    self.db = db.ok_or_else(invalid)?;
                }
                LogRole::Link => self.record = frame.get(1).and_then(records::decode).or(self.record.take()),
                LogRole::Ordinary if matches!(entry.run, Run::Data(_)) => {
                    each(LogItem::Write(self.db, entry, frame))?
                }
                // The other commands publish messages, or change the definitions that the headers have.
                LogRole::Ordinary => {}
            }
            if !self.is_in_multi {
                let end = self.offset - input.len() as u64;
                each(LogItem::End(
                    std::mem::replace(&mut self.block_start, end)..end,
                    self.record.take(),
                ))?;
            }
        }
        Ok(())
    }
}
