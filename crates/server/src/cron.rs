//! Runs the periodic jobs listed in `JOBS`. The jobs run on a dedicated thread, not on the workers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use holdfast_cluster::{cluster_wide, convert, form, react, seeds, shape, spread};
use holdfast_engine::client::{ClientClass, flag};
use holdfast_engine::crash::{self, PanicPhase};
use holdfast_engine::defrag::DefragJob;
use holdfast_engine::execute::{self, ChunkState};
use holdfast_engine::observe::latency::LatencyEvent;
use holdfast_engine::stats::Counters;
use holdfast_engine::worker::Worker;
use holdfast_engine::{Engine, blocking, memory};
use holdfast_persistence::aof::rewrite;
use holdfast_persistence::{images, saving};
use holdfast_storage::evict::EvictionPolicy;

use crate::server::Server;

type Job = fn(&mut Cron, &mut Worker);

/// The periodic jobs. Each entry has a name, an interval and a function. The interval is in cron ticks (there are `hz`
/// ticks per second), and 0 means once a second.
const JOBS: &[(&str, u32, Job)] = &[
    ("active-expire", 1, active_expire),
    ("expire-fields", 1, expire_fields),
    ("evict", 1, evict),
    ("defrag", 1, defragment),
    ("background-purge", 0, |_, w| {
        memory::set_background_purge(w.engine.config.jemalloc_bg_thread())
    }),
    ("clients", 0, clients),
    ("blocked-clients", 1, |_, w| blocking::cron(w)),
    ("save", 0, |cron, _| saving::cron(&cron.server.persistence)),
    ("backup", 0, |cron, _| cron.server.backups.cron()),
    ("aof-backup", 1, |cron, _| {
        cron.server.persistence.aof_backup.cron(&cron.server.engine)
    }),
    ("backup-log", 1, |cron, _| cron.server.backups.archiver.tick()),
    ("snapshot-images", 1, |cron, _| {
        images::cron(&cron.server.persistence)
    }),
    ("replicas", 1, |cron, w| {
        holdfast_replication::primary::cron::run(&cron.server.replication, w.steady_ms)
    }),
    ("append-only-file", 1, |cron, _| {
        rewrite::cron(&cron.server.persistence)
    }),
    ("client-memory", 1, client_memory),
    ("rates", 1, rates),
    ("tls-reload", 0, |_, w| {
        w.engine.tls.reload_if_changed(&w.engine.config)
    }),
    ("oom-score", 0, |cron, _| {
        cron.server.update_oom_score(&cron.server.engine.config);
    }),
    ("tracking", 1, tracking),
    ("receipts", 0, |_, w| {
        w.engine.receipts.expire(w.steady_ms, w.engine.cache_budget())
    }),
    ("search", 1, |cron, w| cron.server.search.cron(w)),
    ("cluster", 1, |cron, w| {
        cron.in_cluster(|cluster| react::cron(cluster, w))
    }),
    ("sentinel", 1, |cron, _| crate::sentinel::watch(&cron.server)),
    ("cluster-announce", 0, |cron, _| cron.in_cluster(spread::announce)),
    ("cluster-limits", 0, |cron, _| cron.in_cluster(react::set_limits)),
    ("cluster-spread", 0, |cron, _| cron.in_cluster(spread::reconcile)),
    ("cluster-seeds", 0, |cron, _| cron.in_cluster(seeds::look_up)),
    ("cluster-shape", 0, |cron, _| cron.in_cluster(shape::reconcile)),
    ("cluster-form", 0, |cron, _| cron.in_cluster(form::form)),
    ("cluster-convert", 0, |cron, _| {
        cron.in_cluster(convert::reconcile)
    }),
    ("cluster-in-doubt", 0, |cron, _| {
        if let Some(cluster) = cron.server.cluster.get() {
            cron.in_doubt = crate::in_doubt::log(cluster, cron.in_doubt);
        }
    }),
    ("cluster-wide", 0, |cron, _| {
        cron.in_cluster(cluster_wide::announce)
    }),
];

/// State of the jobs between their runs.
#[derive(Debug)]
struct Cron {
    server: Arc<Server>,
    /// Stripe at which the search for expired keys resumes.
    expire_stripe: usize,
    expire_pace: TimeBudget,
    /// Set if the last search found no key with a TTL: the number of commands before that search, and its time.
    without_ttls: Option<(u64, Instant)>,
    /// Stripe at which the search for expired hash fields resumes.
    fields_stripe: usize,
    fields_pace: TimeBudget,
    defrag: DefragJob,
    last_rates: Option<(Instant, Counters)>,
    last_repl_out: u64,
    last_repl_in: u64,
    /// Number of transactions in doubt at the last check.
    in_doubt: usize,
}

impl Cron {
    fn new(server: &Arc<Server>) -> Self {
        Self {
            server: Arc::clone(server),
            expire_stripe: 0,
            expire_pace: TimeBudget::default(),
            without_ttls: None,
            fields_stripe: 0,
            fields_pace: TimeBudget::default(),
            defrag: DefragJob::default(),
            last_rates: None,
            last_repl_out: 0,
            last_repl_in: 0,
            in_doubt: 0,
        }
    }

    /// Runs `job` if the server is in cluster mode.
    fn in_cluster(&self, job: impl FnOnce(&Arc<holdfast_cluster::Cluster>)) {
        if let Some(cluster) = self.server.cluster.get() {
            job(cluster);
        }
    }
}

/// The `instantaneous_*` fields of INFO, averaged over recent samples.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rates {
    /// Commands per second.
    pub ops: f64,
    /// Bytes received per second.
    pub net_in: f64,
    /// Bytes sent per second.
    pub net_out: f64,
    /// Bytes sent to replicas per second.
    pub repl_out: f64,
    /// Bytes received from the primary per second.
    pub repl_in: f64,
    /// Command batches per second.
    pub cycles: f64,
    /// Duration of a command batch, in us.
    pub cycle_us: f64,
}

/// Runs the jobs until shutdown. `row` is this thread's index in the per-thread counters. Dropping the sender of `stop`
/// ends the wait for the next tick.
pub fn run(server: &Arc<Server>, row: usize, stop: &Receiver<()>) {
    let mut worker = Worker::new(Arc::clone(&server.engine), row);
    crash::note_row(row);
    let mut cron = Cron::new(server);
    let mut tick = 0u32;
    loop {
        let hz = server.engine.config.hz().clamp(1, 500);
        let is_due = stop.recv_timeout(period(&server.engine)) == Err(RecvTimeoutError::Timeout);
        if !is_due || server.engine.shutdown.is_cancelled() {
            return;
        }
        if server.engine.debug.cron_paused.load(Ordering::Relaxed) {
            continue;
        }
        tick = tick.wrapping_add(1);
        worker.begin_batch();
        for (name, every, job) in JOBS {
            let every = if *every == 0 { hz } else { *every };
            if tick.is_multiple_of(every) {
                // Read the clocks again, because the preceding jobs may have taken a long time.
                worker.read_clocks();
                crash::point(PanicPhase::Cron);
                let began = Instant::now();
                job(&mut cron, &mut worker);
                if began.elapsed().as_secs() > 0 {
                    tracing::debug!("The periodic job {name} took {:.1?}", began.elapsed());
                }
            }
        }
        worker.end_batch();
    }
}

/// Returns `true` if expired keys and fields may be removed in the background now.
fn may_expire_actively(w: &Worker) -> bool {
    // While writes are throttled, expiry would grow the same buffers.
    w.engine.debug.active_expire.load(Ordering::Relaxed)
        && execute::may_expire(w)
        && !w.engine.throttle.stops()
}

fn active_expire(cron: &mut Cron, w: &mut Worker) {
    /// Longest time for which the search is skipped. Keys may also arrive without a command, from a file.
    const MAX_SKIP_TIME: Duration = Duration::from_secs(1);
    let without_ttls = cron.without_ttls.take();
    if !may_expire_actively(w) {
        return;
    }
    let (commands, began) = (w.engine.totals().commands, Instant::now());
    // The search locks every stripe, which is most of the work of an idle server.
    if without_ttls.is_some_and(|(before, at)| before == commands && began - at < MAX_SKIP_TIME) {
        cron.without_ttls = without_ttls;
        return;
    }
    cron.without_ttls = Some((commands, began));
    let cycle = w.engine.observe.begin_event(&w.engine.config);
    let complete = remove_expired(cron, w, began);
    w.engine
        .observe
        .end_event(LatencyEvent::ExpireCycle, cycle, w.now_ms);
    let stats = &w.engine.stats;
    stats
        .expire_us
        .fetch_add(began.elapsed().as_micros() as u64, Ordering::Relaxed);
    stats
        .expire_caps
        .fetch_add(u64::from(!complete), Ordering::Relaxed);
}

/// Removes expired keys, stripe by stripe. Each chunk of a hash table records its earliest expiry time, so chunks
/// without expired keys are skipped cheaply. Returns `false` if time ran out before all stripes were scanned.
fn remove_expired(cron: &mut Cron, w: &mut Worker, began: Instant) -> bool {
    let engine = Arc::clone(&w.engine);
    let effort = engine.config.active_expire_effort();
    let budget = cron.expire_pace.budget(period(&engine), effort * 25);
    let stripes = engine.keyspace.stripe_count();
    for _ in 0..stripes {
        let stripe = (cron.expire_stripe % stripes) as u16;
        for db in volatile_dbs(&engine, stripe) {
            cron.without_ttls = None;
            let mut chunk = 0;
            loop {
                match execute::expire_chunk(w, db, stripe, chunk) {
                    ChunkState::Missing => break,
                    ChunkState::Clean => chunk += 1,
                    ChunkState::HasMore => {}
                }
                if began.elapsed() > budget {
                    return cron.expire_pace.note(false);
                }
            }
        }
        cron.expire_stripe = (usize::from(stripe) + 1) % stripes;
    }
    cron.expire_pace.note(true)
}

/// Removes expired hash fields. Skips the stripes in which no field has expired yet. Returns immediately if no hash
/// field has a TTL.
fn expire_fields(cron: &mut Cron, w: &mut Worker) {
    const BATCH: usize = 64;
    const MIN_BUDGET_PERMILLE: u32 = 50;
    let engine = Arc::clone(&w.engine);
    if !may_expire_actively(w) || !engine.keyspace.has_expiring_fields() {
        return;
    }
    let began = Instant::now();
    let budget = cron.fields_pace.budget(period(&engine), MIN_BUDGET_PERMILLE);
    let stripes = engine.keyspace.stripe_count();
    for _ in 0..stripes {
        let stripe = (cron.fields_stripe % stripes) as u16;
        loop {
            let mut due: Vec<(u32, Box<[u8]>)> = Vec::new();
            for (db, d) in (0..).zip(engine.keyspace.lock_for_step(stripe).stripe(stripe).dbs.iter()) {
                let more = BATCH - due.len();
                due.extend(d.fields.due(w.now_ms, more).map(|key| (db, key.into())));
            }
            let hidden = &engine.keyspace.hidden;
            let mut left = due.len() == BATCH && due.iter().any(|(_, key)| !hidden.has(key));
            for (db, key) in &due {
                left |= execute::expire_fields(w, *db, key);
            }
            // A snapshot may keep a whole hash for each expired field.
            if began.elapsed() > budget || engine.throttle.stops() {
                cron.fields_pace.note(false);
                return;
            }
            if !left {
                break;
            }
        }
        cron.fields_stripe = (usize::from(stripe) + 1) % stripes;
    }
    cron.fields_pace.note(true);
}

/// The adaptive time budget of a periodic job. If the job runs out of time, the budget doubles, up to three quarters of
/// the cron period. If the job finishes its work, the budget is halved.
#[derive(Debug, Default)]
struct TimeBudget {
    doublings: u32,
}

impl TimeBudget {
    /// Returns how long the job may run next time. The base budget is `share / 1000` of `period`. It grows while the
    /// job fails to finish its work, up to three quarters of `period`.
    fn budget(&self, period: Duration, share: u32) -> Duration {
        (period * share / 1000 * (1 << self.doublings)).min(period * 3 / 4)
    }

    /// Records whether a run finished all its work, and returns `complete`.
    fn note(&mut self, complete: bool) -> bool {
        const MAX_DOUBLINGS: u32 = 5;
        self.doublings = match complete {
            true => self.doublings.saturating_sub(1),
            false => (self.doublings + 1).min(MAX_DOUBLINGS),
        };
        complete
    }
}

/// Returns the duration of one `hz` tick.
fn period(engine: &Engine) -> Duration {
    let hz = engine.config.hz().clamp(1, 500);
    Duration::from_secs(1) / hz
}

/// Returns the numbers of the databases in `stripe` that contain at least one key with a TTL.
fn volatile_dbs(engine: &Engine, stripe: u16) -> Vec<u32> {
    let mut locked = engine.keyspace.lock_one(stripe);
    let dbs = locked.stripe(stripe).dbs.iter().enumerate();
    dbs.filter(|(_, db)| db.table.volatile_len() > 0)
        .map(|(i, _)| i as u32)
        .collect()
}

/// Evicts keys in the background, so that CONFIG SET maxmemory takes effect even without writes.
fn evict(_: &mut Cron, w: &mut Worker) {
    let used = memory::used();
    let engine = Arc::clone(&w.engine);
    engine.stats.peak_memory.fetch_max(used, Ordering::Relaxed);
    let over = w.settings.maxmemory > 0 && engine.is_over(w.settings.maxmemory);
    engine.stats.note_exceeded(over, w.steady_ms);
    if over && w.settings.policy != EvictionPolicy::NoEviction {
        w.headroom.forget();
        engine.make_room(w);
    }
}

fn defragment(cron: &mut Cron, w: &mut Worker) {
    let engine = &w.engine;
    cron.defrag.tick(
        &engine.keyspace,
        &engine.config,
        &engine.stats.defrag,
        period(engine),
        engine.defend_reserve(),
    );
}

/// Disconnects clients that have been idle for `timeout`, or whose output has been over its soft limit for too long.
fn clients(_: &mut Cron, w: &mut Worker) {
    let engine = &w.engine;
    let timeout_ms = engine.config.idle_timeout_s() * 1000;
    let mut output = 0;
    for client in engine.clients.all() {
        output += client.output.load(Ordering::Relaxed);
        let idle = w.steady_ms - client.last_active_ms.load(Ordering::Relaxed);
        let waits = client.has_flag(flag::BLOCKED)
            || client.has_flag(flag::WAITING)
            || client.has_flag(flag::MONITOR)
            || client.has_flag(flag::FORWARDING)
            || client.has_flag(flag::GUEST) // its entry node decides
            || client.class() != ClientClass::Normal;
        if timeout_ms > 0 && idle > timeout_ms && !waits {
            tracing::debug!(client = client.id, "closing an idle client");
            client.kill();
        }
        // Skip replicas, because a separate job enforces their output limits.
        if client.class() != ClientClass::Replica && engine.over_soft_limit(&client, w.steady_ms) {
            tracing::warn!(
                client = client.id,
                addr = client.addr,
                "closing a client: its output is over the soft limit"
            );
            w.counters.output_limit_disconnections += 1;
            client.kill();
        }
    }
    engine.client_memory.note_output(output);
}

/// Enforces `maxmemory-clients` for idle connections. Even idle connections can exceed the limit, because the limit can
/// be lowered and messages can pile up in their mailboxes.
fn client_memory(_: &mut Cron, w: &mut Worker) {
    w.engine.update_budgets();
    w.engine.client_memory.note_all(&w.engine.clients);
}

/// Evicts tracked keys while the table exceeds its memory budget or `tracking-table-max-keys`.
fn tracking(_: &mut Cron, w: &mut Worker) {
    const STEPS: usize = 10_000;
    w.engine
        .tracking
        .limit(&w.engine.clients, w.settings.tracking_max_keys, STEPS);
}

fn rates(cron: &mut Cron, w: &mut Worker) {
    let total = w.engine.totals();
    let now = Instant::now();
    if let Some((then, last)) = &cron.last_rates {
        let seconds = now.duration_since(*then).as_secs_f64();
        if seconds < 0.1 {
            return;
        }
        let rate = |new: u64, old: u64| new.saturating_sub(old) as f64 / seconds;
        let mut r = cron.server.rates.lock();
        // A moving average over about 1.6 s, as in Redis's INFO.
        let blend = |old: f64, new: f64| old + (new - old) * 0.125;
        r.ops = blend(r.ops, rate(total.commands, last.commands));
        r.net_in = blend(r.net_in, rate(total.net_in, last.net_in));
        r.net_out = blend(r.net_out, rate(total.net_out, last.net_out));
        let sent = cron
            .server
            .replication
            .primary
            .counts
            .sent
            .load(Ordering::Relaxed);
        let before = std::mem::replace(&mut cron.last_repl_out, sent);
        r.repl_out = blend(r.repl_out, rate(sent, before));
        let received = cron.server.replication.follower.received.load(Ordering::Relaxed);
        let before = std::mem::replace(&mut cron.last_repl_in, received);
        r.repl_in = blend(r.repl_in, rate(received, before));
        let cycles = total.cycles.saturating_sub(last.cycles);
        let cycle_nanos = total.cycle_nanos.saturating_sub(last.cycle_nanos);
        r.cycles = blend(r.cycles, cycles as f64 / seconds);
        let cycle_us = cycle_nanos.checked_div(cycles).unwrap_or(0) as f64 / 1000.0;
        r.cycle_us = blend(r.cycle_us, cycle_us);
    }
    cron.last_rates = Some((now, total));
}
