//! Statistics counters. They form a table with one row per thread, so threads do not contend when they count. INFO sums
//! the rows.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::defrag::DefragStats;

use crate::observe::histogram::{Distribution, Histogram};
use crate::registry::{CommandEntry, Registry, Run};

macro_rules! counters {
    ($($(#[$m:meta])* $name:ident),* $(,)?) => {
        /// A thread's local counters. Their values have not been added to the shared statistics yet.
        #[derive(Debug, Default, Clone, PartialEq, Eq)]
        pub struct Counters { $($(#[$m])* pub $name: u64),* }

        #[repr(align(128))]
        #[derive(Debug, Default)]
        struct Row { $($name: AtomicU64),* }

        impl Row {
            fn add(&self, c: &mut Counters) {
                $(if c.$name != 0 {
                    self.$name.fetch_add(std::mem::take(&mut c.$name), Ordering::Relaxed);
                })*
            }
            fn sum_into(&self, c: &mut Counters) { $(c.$name += self.$name.load(Ordering::Relaxed);)* }
            fn reset(&self) { $(self.$name.store(0, Ordering::Relaxed);)* }
        }
    };
}

counters! {
    /// Commands executed. No thread counts them here: [`Stats::total`] adds up the calls of all commands.
    commands,
    /// Connections accepted.
    connections,
    /// Connections refused (maxclients, protected mode).
    rejected_connections,
    /// Bytes read from sockets.
    net_in,
    /// Bytes written to sockets.
    net_out,
    /// Lookups that found a key.
    hits,
    /// Lookups that found no key.
    misses,
    /// Keys that expired.
    expired,
    /// Hash fields that expired.
    expired_fields,
    /// Keys evicted.
    evicted,
    /// Error replies.
    errors,
    /// Clients disconnected for exceeding an output limit.
    output_limit_disconnections,
    /// Clients disconnected for exceeding the query buffer limit.
    query_limit_disconnections,
    /// Number of socket reads.
    reads,
    /// Number of socket writes.
    writes,
    /// Number of changes made to the data.
    dirty,
    /// Failed authentication attempts.
    auth_failures,
    /// Commands denied because the user may not run them.
    acl_denied_commands,
    /// Commands denied because the user may not access the database.
    acl_denied_databases,
    /// Commands denied because the user may not access a key.
    acl_denied_keys,
    /// Commands denied because the user may not access a channel.
    acl_denied_channels,
    /// Objects freed in the background.
    lazyfreed,
    /// Time that data commands waited for the locks of their keys, in ns.
    lock_wait_nanos,
    /// Batches of commands executed.
    cycles,
    /// Time spent running command batches and sending their replies, in ns.
    cycle_nanos,
}

/// One thread's counters for one command. No other thread adds to them, so plain loads and stores are enough.
#[derive(Debug, Default)]
pub struct CommandRow {
    calls: AtomicU64,
    rejected: AtomicU64,
    failed: AtomicU64,
    nanos: AtomicU64,
    /// The latency histogram, if the thread runs this command often. See [`Stats::note_call`].
    times: OnceLock<Box<Histogram>>,
}

/// A command's counters summed over all threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandTotal {
    /// Executions.
    pub calls: u64,
    /// Calls rejected before execution.
    pub rejected: u64,
    /// Executions that answered with an error.
    pub failed: u64,
    /// Time of all executions in ns.
    pub nanos: u64,
}

impl CommandRow {
    /// Records one execution and its duration in ns, without a histogram.
    #[inline(always)]
    pub fn call(&self, failed: bool, nanos: u64) {
        bump(&self.calls, 1);
        bump(&self.nanos, nanos);
        if failed {
            bump(&self.failed, 1);
        }
    }

    /// Records that a call replied with an error, if [`Stats::note_call`] does not know that.
    pub fn fail(&self) {
        bump(&self.failed, 1);
    }

    /// Records a rejected call.
    pub fn reject(&self) {
        bump(&self.rejected, 1);
    }

    fn cells(&self) -> [&AtomicU64; 4] {
        [&self.calls, &self.rejected, &self.failed, &self.nanos]
    }
}

#[inline]
fn bump(cell: &AtomicU64, by: u64) {
    cell.store(cell.load(Ordering::Relaxed).wrapping_add(by), Ordering::Relaxed);
}

/// One thread's error reply counts, by error code.
type Errors = Mutex<BTreeMap<Box<[u8]>, u64>>;

/// Maximum number of distinct error codes. A limit is needed because DEBUG ERROR and scripts can produce arbitrary
/// codes. If it is exceeded, error statistics are disabled, as in Redis 7.2.
const MAX_ERROR_CODES: usize = 128;

/// An error has a code of its own only if a space follows within this many bytes. Otherwise it counts as `ERR`.
const MAX_ERROR_CODE_BYTES: usize = 31;

/// A thread asks for its own histogram of a command after this many calls.
const CALLS_FOR_OWN_HISTOGRAM: u64 = 256;
/// Maximum number of histograms of one thread. Each takes 16 KiB, and there are hundreds of commands.
const MAX_OWN_HISTOGRAMS: usize = 32;

/// The statistics of all threads.
#[derive(Debug)]
pub struct Stats {
    rows: Box<[Row]>,
    /// A thread's counters are created by its first command, because most of the threads never run one.
    commands: Box<[OnceLock<Vec<CommandRow>>]>,
    /// The histogram of each command for the threads that have none of their own.
    shared_times: OnceLock<Vec<OnceLock<Box<Histogram>>>>,
    errors: Box<[Errors]>,
    /// The index of an additional row for blocked commands, which any thread may end. The lock keeps them from updating
    /// the row at the same time.
    unblocked_row: Mutex<usize>,
    /// True if there were too many error codes. Error statistics then stay off until they are reset.
    errors_off: AtomicBool,
    /// Time spent removing expired keys in the background, in microseconds.
    pub expire_us: AtomicU64,
    /// Number of active expiry cycles that hit their time limit.
    pub expire_caps: AtomicU64,
    /// Progress of active defragmentation.
    pub defrag: DefragStats,
    /// Total time that memory use was over `maxmemory`, in ms. A period that is still ongoing is not included.
    exceeded_ms: AtomicU64,
    /// Monotonic time when memory use exceeded `maxmemory`, in ms, or 0 if it is within the limit.
    exceeded_since_ms: AtomicI64,
    /// Highest `used_memory` seen.
    pub peak_memory: AtomicU64,
    /// `dirty - dirty_base` is the number of changes since the last save.
    pub dirty_base: AtomicI64,
}

impl Stats {
    /// Creates the counters. `rows` is the number of threads.
    pub fn new(rows: usize) -> Self {
        Self {
            rows: (0..=rows).map(|_| Row::default()).collect(),
            commands: (0..=rows).map(|_| OnceLock::new()).collect(),
            shared_times: OnceLock::new(),
            errors: (0..=rows).map(|_| Errors::default()).collect(),
            unblocked_row: Mutex::new(rows),
            errors_off: AtomicBool::new(false),
            expire_us: AtomicU64::new(0),
            expire_caps: AtomicU64::new(0),
            defrag: DefragStats::default(),
            exceeded_ms: AtomicU64::new(0),
            exceeded_since_ms: AtomicI64::new(0),
            peak_memory: AtomicU64::new(0),
            dirty_base: AtomicI64::new(0),
        }
    }

    /// Adds `counters` to the shared statistics of thread `row`, and resets them.
    pub fn add(&self, row: usize, counters: &mut Counters) {
        self.rows[row].add(counters);
    }

    /// Returns the counters of command `id` for thread `row`. Only that thread may update them.
    #[inline]
    pub fn command(&self, row: usize, id: usize) -> &CommandRow {
        let create = || {
            (0..Registry::get().count())
                .map(|_| CommandRow::default())
                .collect()
        };
        &self.commands[row].get_or_init(create)[id]
    }

    /// Records one execution of command `id` by thread `row`, and its duration in ns. If `tracked` is set, also updates a
    /// histogram: the thread's own for its frequent commands, and a shared one for the others.
    #[inline(always)]
    pub fn note_call(&self, row: usize, id: usize, failed: bool, nanos: u64, tracked: bool) {
        let command = self.command(row, id);
        command.call(failed, nanos);
        if tracked {
            match command.times.get() {
                Some(own) => own.record(nanos),
                None => self.record_shared_time(row, id, nanos),
            }
        }
    }

    #[cold]
    fn record_shared_time(&self, row: usize, id: usize, nanos: u64) {
        let ids = 0..Registry::get().count();
        let shared = self
            .shared_times
            .get_or_init(|| ids.clone().map(|_| OnceLock::new()).collect());
        shared[id].get_or_init(Box::default).record_shared(nanos);
        let command = self.command(row, id);
        let calls = command.calls.load(Ordering::Relaxed);
        if calls >= CALLS_FOR_OWN_HISTOGRAM
            && calls.is_power_of_two()
            && ids.filter_map(|id| self.command(row, id).times.get()).count() < MAX_OWN_HISTOGRAMS
        {
            command.times.get_or_init(Box::default);
        }
    }

    /// Returns all histograms of command `id`.
    fn histograms(&self, id: usize) -> impl Iterator<Item = &Histogram> {
        let own = self.command_rows().map(move |row| &row[id].times);
        let shared = self.shared_times.get().map(|all| &all[id]);
        own.chain(shared).filter_map(|times| Some(&**times.get()?))
    }

    fn all_histograms(&self) -> impl Iterator<Item = &Histogram> {
        (0..self.shared_times.get().map_or(0, Vec::len)).flat_map(|id| self.histograms(id))
    }

    /// Records the end of a blocked command that is answered without running again. `error` is its error reply, if any.
    /// A server command's call was already counted when its handler returned.
    pub(crate) fn note_unblocked(&self, entry: &CommandEntry, error: Option<&[u8]>) {
        let row = self.unblocked_row.lock();
        let command = self.command(*row, entry.id);
        if matches!(entry.run, Run::Data(_)) {
            command.call(false, 0);
        }
        if let Some(text) = error {
            command.fail();
            self.rows[*row].errors.fetch_add(1, Ordering::Relaxed);
            self.note_error(*row, text);
        }
    }

    /// Returns the command counters of each thread that has any.
    fn command_rows(&self) -> impl Iterator<Item = &[CommandRow]> {
        self.commands
            .iter()
            .filter_map(|row| row.get().map(|row| &row[..]))
    }

    /// Returns a command's counters summed over all threads.
    pub fn command_total(&self, id: usize) -> CommandTotal {
        let mut sums = [0; 4];
        for row in self.command_rows() {
            for (sum, cell) in sums.iter_mut().zip(row[id].cells()) {
                *sum += cell.load(Ordering::Relaxed);
            }
        }
        let [calls, rejected, failed, nanos] = sums;
        CommandTotal {
            calls,
            rejected,
            failed,
            nanos,
        }
    }

    /// Returns a command's latency distribution over all threads.
    pub fn times(&self, id: usize) -> Distribution {
        let mut sum = Distribution::default();
        self.histograms(id).for_each(|times| sum.add(times));
        sum
    }

    /// Returns the latency distribution of all commands together.
    pub fn all_times(&self) -> Distribution {
        let mut sum = Distribution::default();
        self.all_histograms().for_each(|times| sum.add(times));
        sum
    }

    /// Increments the counter for the error code at the start of `text`, such as `WRONGTYPE`.
    pub fn note_error(&self, row: usize, text: &[u8]) {
        if self.errors_off.load(Ordering::Relaxed) {
            return;
        }
        let end = text
            .iter()
            .take(MAX_ERROR_CODE_BYTES)
            .position(|b| b" \r\n".contains(b));
        let code = end.map_or(&b"ERR"[..], |end| &text[..end]);
        let mut errors = self.errors[row].lock();
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if errors.len() < MAX_ERROR_CODES {
            errors.insert(code.into(), 1);
        } else {
            drop(errors);
            self.disable_error_stats();
        }
    }

    fn disable_error_stats(&self) {
        if !self.errors_off.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "Errorstats stopped adding new errors because the number of errors reached the limit ({MAX_ERROR_CODES}). CONFIG RESETSTAT resets them."
            );
        }
        self.errors.iter().for_each(|errors| errors.lock().clear());
    }

    /// Returns the error counts of all threads, by error code.
    pub fn error_totals(&self) -> BTreeMap<Box<[u8]>, u64> {
        let mut totals = BTreeMap::new();
        for row in &self.errors {
            for (code, count) in row.lock().iter() {
                *totals.entry(code.clone()).or_default() += count;
            }
        }
        if totals.len() > MAX_ERROR_CODES {
            self.disable_error_stats();
        }
        if self.errors_off.load(Ordering::Relaxed) {
            totals = BTreeMap::from([(b"ERRORSTATS_DISABLED"[..].into(), 1)]);
        }
        totals
    }

    /// Records whether memory use currently exceeds `maxmemory`.
    pub fn note_exceeded(&self, over: bool, steady_ms: i64) {
        let since = self.exceeded_since_ms.load(Ordering::Relaxed);
        if over && since == 0 {
            self.exceeded_since_ms.store(steady_ms, Ordering::Relaxed);
        } else if !over && since != 0 {
            self.exceeded_since_ms.store(0, Ordering::Relaxed);
            self.exceeded_ms
                .fetch_add((steady_ms - since).max(0) as u64, Ordering::Relaxed);
        }
    }

    /// Returns how long memory use has exceeded `maxmemory`, in ms, as `(total, current)`. `current` covers only the
    /// ongoing period, and is 0 if memory use is within the limit now.
    pub fn exceeded_ms(&self, steady_ms: i64) -> (u64, u64) {
        let current = match self.exceeded_since_ms.load(Ordering::Relaxed) {
            0 => 0,
            since => (steady_ms - since).max(0) as u64,
        };
        (self.exceeded_ms.load(Ordering::Relaxed) + current, current)
    }

    /// Returns the counters summed over all threads.
    pub fn total(&self) -> Counters {
        let mut total = Counters::default();
        self.rows.iter().for_each(|r| r.sum_into(&mut total));
        let calls = self
            .command_rows()
            .flatten()
            .map(|row| row.calls.load(Ordering::Relaxed));
        total.commands = calls.sum();
        total
    }

    /// Resets the statistics (CONFIG RESETSTAT).
    pub fn reset(&self) {
        self.rows.iter().for_each(Row::reset);
        self.defrag.reset();
        let cells = self.command_rows().flatten().flat_map(CommandRow::cells);
        for cell in cells.chain([&self.expire_us, &self.expire_caps, &self.exceeded_ms]) {
            cell.store(0, Ordering::Relaxed);
        }
        self.all_histograms().for_each(Histogram::clear);
        self.errors.iter().for_each(|errors| errors.lock().clear());
        self.errors_off.store(false, Ordering::Relaxed);
    }
}
