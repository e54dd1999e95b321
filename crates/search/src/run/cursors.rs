//! The cursors of FT.AGGREGATE and FT.HYBRID. A cursor holds the remaining rows of a finished query,
//! unaffected by later writes.
//!
//! Must not know: sessions, how the rows were found.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_memory::budget::fair_share;
use holdfast_engine::memory::{self, MemoryCharge};
use holdfast_resp::Reply;
use holdfast_search_aggregate::AggregateRows;
use parking_lot::Mutex;
use rand::RngExt;

use super::aggregate::write_rows;
use super::error::{QueryError, QueryReader};
use super::meter;
use super::reply::{ReplyAllowance, ResultEnvelope, write_count};
use super::settings::QuerySettings;
use crate::{LiveIndex, SearchService};

/// Maximum number of open cursors on one server. Each user gets a [`fair_share`], so at most 1,024.
const MAX_CURSORS: u64 = 2048;
/// Default number of rows per reply, used if COUNT is not given.
const DEFAULT_PAGE_ROWS: usize = 1000;
/// Exclusive upper bound for cursor ids. It is 2^53 because Lua and JavaScript clients store ids in a double.
const CURSOR_ID_END: u64 = 1 << 53;

/// The open cursors of one server.
#[derive(Debug, Default)]
pub(crate) struct CursorTable(Mutex<HashMap<u64, QueryCursor>>);

/// COUNT and MAXIDLE. 0 keeps the default or the previous value.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CursorOptions {
    page_rows: usize,
    max_idle_ms: u64,
}

/// The part of a result that has not been read.
#[derive(Debug)]
pub(super) struct QueryCursor {
    index: Arc<LiveIndex>,
    /// The name of the user that opened the cursor.
    user: String,
    envelope: ResultEnvelope,
    /// `None` if the query has timed out.
    rows: Option<AggregateRows>,
    page_rows: usize,
    max_idle: Duration,
    last_used: Instant,
    /// The memory of `rows`, once the cursor has been stored.
    charge: MemoryCharge,
}

impl CursorOptions {
    /// Reads `[COUNT rows] [MAXIDLE ms]`.
    pub fn parse(reader: &mut QueryReader<'_>) -> Result<Self, QueryError> {
        let mut options = Self::default();
        loop {
            if reader.accept("COUNT") {
                options.page_rows = reader.integer()?;
            } else if reader.accept("MAXIDLE") {
                // redis-py sends a float.
                options.max_idle_ms = reader.magnitude()?.ceil() as u64;
            } else {
                return Ok(options);
            }
        }
    }
}

impl QueryCursor {
    /// Creates a cursor at the first row.
    pub fn new(
        index: &Arc<LiveIndex>,
        user: String,
        envelope: ResultEnvelope,
        rows: Option<AggregateRows>,
    ) -> Self {
        Self {
            index: Arc::clone(index),
            user,
            envelope,
            rows,
            page_rows: DEFAULT_PAGE_ROWS,
            max_idle: Duration::MAX,
            last_used: Instant::now(),
            charge: MemoryCharge::default(),
        }
    }

    fn update(&mut self, options: CursorOptions, settings: &QuerySettings) {
        if options.page_rows > 0 {
            self.page_rows = options.page_rows;
        }
        if options.max_idle_ms > 0 {
            self.max_idle = Duration::from_millis(options.max_idle_ms);
        }
        self.max_idle = self
            .max_idle
            .min(Duration::from_millis(settings.cursor_max_idle_ms));
        self.last_used = Instant::now();
    }

    fn is_expired(&self) -> bool {
        self.index.is_dropped() || self.last_used.elapsed() > self.max_idle
    }

    fn unread_bytes(&self) -> u64 {
        self.rows.as_ref().map_or(0, AggregateRows::memory_bytes) as u64
    }

    /// Replaces the rows with a copy that has no spare capacity, and returns its exact size in bytes.
    fn compact(&mut self) -> u64 {
        let before = memory::allocated_by_thread();
        let copy = self.rows.clone();
        let bytes = memory::allocated_by_thread() - before;
        self.rows = copy;
        bytes.max(0) as u64
    }
}

impl SearchService {
    /// Writes the cursor's next page, and stores the cursor unless it is exhausted. `id` is `None` for a new cursor.
    pub(super) fn reply_with_page(
        &self,
        id: Option<u64>,
        mut cursor: QueryCursor,
        options: CursorOptions,
        settings: &QuerySettings,
        reply: &mut Reply,
    ) -> Result<(), QueryError> {
        cursor.update(options, settings);
        let (allowance, unread_bytes) = (
            ReplyAllowance::new(reply, settings.memory_bytes),
            cursor.unread_bytes(),
        );
        reply.array(2);
        let written = write_rows(
            reply,
            cursor.envelope,
            cursor.rows.as_mut(),
            cursor.page_rows,
            allowance,
        );
        written?;
        let id = if cursor.rows.as_ref().is_none_or(|rows| rows.len() == 0) {
            0
        } else if id.is_none() {
            self.store_new(cursor)?
        } else {
            let freed_bytes = unread_bytes - cursor.unread_bytes();
            cursor
                .charge
                .set(cursor.charge.bytes().saturating_sub(freed_bytes));
            self.cursors.store(id, cursor, meter::total_limit(&self.engine))?
        };
        write_count(reply, id);
        Ok(())
    }

    /// Stores both new cursors or neither, and writes their ids under their names. A cursor without rows is stored too,
    /// because the client has not read it yet.
    pub(super) fn reply_with_cursors(
        &self,
        cursors: [(&str, QueryCursor); 2],
        options: CursorOptions,
        settings: &QuerySettings,
        reply: &mut Reply,
    ) -> Result<(), QueryError> {
        let [(first_name, first), (second_name, second)] = cursors;
        let store = |mut cursor: QueryCursor| {
            cursor.update(options, settings);
            self.store_new(cursor)
        };

        let first_id = store(first)?;
        let second_id = store(second).inspect_err(|_| drop(self.cursors.0.lock().remove(&first_id)))?;

        reply.map(2);
        for (name, id) in [(first_name, first_id), (second_name, second_id)] {
            reply.simple(name);
            write_count(reply, id);
        }
        Ok(())
    }

    fn store_new(&self, mut cursor: QueryCursor) -> Result<u64, QueryError> {
        let bytes = cursor.compact();
        cursor.charge = self.query_memory.charge();
        cursor.charge.set(bytes);
        self.cursors.store(None, cursor, meter::total_limit(&self.engine))
    }
}

impl CursorTable {
    /// Stores a cursor and returns its id. The limits apply only to new cursors, so a client can always finish reading.
    /// Ids are random, so that a client cannot guess another client's cursor.
    fn store(&self, id: Option<u64>, cursor: QueryCursor, total_bytes: u64) -> Result<u64, QueryError> {
        let mut cursors = self.0.lock();
        if id.is_none() {
            let (own, others): (Vec<_>, Vec<_>) = cursors.values().partition(|open| open.user == cursor.user);
            let max_count = fair_share(MAX_CURSORS, others.len() as u64);
            if own.len() as u64 >= max_count {
                return Err(QueryError::TooManyCursors(max_count));
            }
            let bytes =
                |cursors: &[&QueryCursor]| cursors.iter().map(|open| open.charge.bytes()).sum::<u64>();
            let max_bytes = fair_share(total_bytes, bytes(&others));
            if bytes(&own) + cursor.charge.bytes() > max_bytes {
                return Err(QueryError::CursorMemory(max_bytes));
            }
        }
        let random_id = || rand::rng().random_range(1..CURSOR_ID_END);
        let mut id = id.unwrap_or_else(random_id);
        while cursors.contains_key(&id) {
            id = random_id();
        }
        cursors.insert(id, cursor);
        Ok(id)
    }

    /// Removes a cursor of `index` from the table, and returns it unless it has expired.
    pub(super) fn take(&self, id: u64, index: &LiveIndex) -> Option<QueryCursor> {
        let mut cursors = self.0.lock();
        // Compare the documents rather than the indexes, because FT.ALTER creates a new index version that shares them.
        if !std::ptr::eq(cursors.get(&id)?.index.documents(), index.documents()) {
            return None;
        }
        let cursor = cursors.remove(&id);
        drop(cursors);
        cursor.filter(|cursor| !cursor.is_expired())
    }

    /// Removes the cursors that were idle for too long, and those of dropped indexes.
    pub fn remove_expired(&self) {
        let expired: Vec<_> = self
            .0
            .lock()
            .extract_if(|_, cursor| cursor.is_expired())
            .collect();
        // Freeing the rows can be slow, so it happens after the table is unlocked.
        drop(expired);
    }
}
