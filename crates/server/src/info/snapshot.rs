//! The inputs for the INFO fields, collected once per call so that the fields are consistent.

use std::sync::atomic::Ordering;

use holdfast_engine::client::{ClientClass, flag};
use holdfast_engine::memory::{self, AllocatorStats};
use holdfast_engine::stats::Counters;
use holdfast_engine::worker::Worker;
use holdfast_storage::keyspace::{Keyspace, Locked, Stripe};
use nix::sys::resource::{Usage, UsageWho, getrusage};
use rand::Rng;

use crate::cron::Rates;
use crate::server::Server;

/// The statistics of one database.
#[derive(Clone, Copy, Debug, Default)]
pub struct Database {
    /// Number of keys.
    pub keys: usize,
    /// Number of keys with an expiry.
    pub expires: usize,
    /// Hashes with fields that expire.
    pub subexpiry: usize,
    /// Hot values that are on disk too.
    pub cold_copies: usize,
    /// Size of the tables in bytes, excluding their entries.
    pub overhead: usize,
    /// Sum of the sampled keys' TTLs in ms, and the number of samples.
    pub ttl_sample: (i64, i64),
}

/// Totals over all connections.
#[derive(Clone, Copy, Debug, Default)]
pub struct Connections {
    /// Number of connections, without replicas.
    pub count: usize,
    /// Number of connections with subscriptions.
    pub pubsub: usize,
    /// Number of connections that are blocked or paused.
    pub blocked: usize,
    /// Number of blocked connections that have a timeout.
    pub with_timeout: usize,
    /// Number of connections watching keys.
    pub watching: usize,
    /// Total size of connection buffers and queues, in bytes.
    pub memory: usize,
    /// Largest input buffer of any connection, in bytes.
    pub max_input: usize,
    /// Largest output buffer of any connection, in bytes.
    pub max_output: usize,
}

/// The statistics collected for one INFO call.
#[derive(Debug)]
pub struct Snapshot<'a> {
    /// The server.
    pub server: &'a Server,
    /// True if the reader is to see a cluster node. The standalone port reports a standalone server.
    pub is_clustered: bool,
    /// The time at which the statistics were collected, in monotonic ms.
    pub steady_ms: i64,
    /// Counters of all threads.
    pub totals: Counters,
    /// Recent average rates.
    pub rates: Rates,
    /// Bytes in use.
    pub used: u64,
    /// The bytes that count toward `maxmemory`.
    pub data: u64,
    /// Peak memory usage, in bytes.
    pub peak: u64,
    /// Allocator statistics.
    pub figures: AllocatorStats,
    /// Resident bytes.
    pub rss: u64,
    /// The databases in order.
    pub databases: Vec<Database>,
    /// Databases below this index are listed even if they are empty.
    pub always_listed_databases: usize,
    /// Number of watched keys, and number of keys with blocked clients.
    pub interest: (usize, usize),
    /// The connections.
    pub connections: Connections,
}

/// Maximum number of TTL samples per database. Each stripe contributes at most one key.
const TTL_SAMPLES: i64 = 32;

impl<'a> Snapshot<'a> {
    /// Collects all statistics. A caller that already holds all stripe locks passes them in `locked`. Otherwise this
    /// function locks the stripes one at a time.
    pub fn take(server: &'a Server, w: &mut Worker, locked: Option<&mut Locked<'_>>) -> Self {
        w.publish();
        Self::collect(server, w.now_ms, w.steady_ms, &mut w.rng, |visit| match locked {
            Some(locked) => locked.each().for_each(|(_, stripe)| visit(stripe)),
            None => for_each_stripe(&server.engine.keyspace, visit),
        })
    }

    /// Collects the statistics for the metrics endpoint, which does not run on a worker thread. If a busy script holds
    /// a stripe lock, the per-database statistics are left out.
    pub fn for_metrics(server: &'a Server) -> Self {
        let engine = &server.engine;
        let mut is_complete = true;
        let (now_ms, steady_ms) = (engine.now_ms(), engine.steady_ms());
        let mut snapshot = Self::collect(server, now_ms, steady_ms, &mut rand::rng(), |visit| {
            is_complete = (0..engine.keyspace.stripe_count() as u16).all(|i| {
                let locked = engine.keyspace.lock_one_unless(i, &engine.scripts.busy.flag);
                locked.map(|locked| visit(locked.stripe_ref(i))).is_some()
            });
        });
        // Like redis_exporter, report 0 keys for an empty database, so that its time series has no gaps.
        snapshot.always_listed_databases = 16;
        if !is_complete {
            snapshot.databases.clear();
        }
        snapshot
    }

    fn collect(
        server: &'a Server,
        now_ms: i64,
        steady_ms: i64,
        rng: &mut impl Rng,
        visit_stripes: impl FnOnce(&mut dyn FnMut(&Stripe)),
    ) -> Self {
        let mut databases = vec![Database::default(); server.engine.keyspace.databases() as usize];
        let mut interest = (0, 0);
        visit_stripes(&mut |stripe| {
            let (watched, awaited) = stripe.interest();
            interest.0 += watched;
            interest.1 += awaited;
            for (sum, db) in databases.iter_mut().zip(stripe.dbs.iter()) {
                sum.keys += db.table.len();
                sum.overhead += db.table.overhead();
                sum.expires += db.table.volatile_len();
                sum.cold_copies += db.cold_copies();
                sum.subexpiry += db.fields.len();
                sample(sum, db, now_ms, rng);
            }
        });
        let used = memory::used();
        Self {
            server,
            is_clustered: server.cluster.get().is_some(),
            steady_ms,
            totals: server.engine.totals(),
            data: holdfast_base_memory::data::total(),
            rates: *server.rates.lock(),
            used,
            peak: server
                .engine
                .stats
                .peak_memory
                .fetch_max(used, Ordering::Relaxed)
                .max(used),
            figures: memory::figures(),
            rss: memory::rss(),
            databases,
            always_listed_databases: 0,
            interest,
            connections: Connections::of(server),
        }
    }

    /// Returns the memory that is not data, in bytes.
    pub fn overhead(&self) -> u64 {
        self.used.saturating_sub(self.data)
    }

    /// Returns the size of the messages that wait to be sent on the cluster bus.
    pub fn cluster_link_bytes(&self) -> u64 {
        let cluster = self.server.cluster.get();
        cluster.map_or(0, |cluster| cluster.plane().group().queued_bytes as u64)
    }

    /// Returns the dataset size in bytes.
    pub fn dataset(&self) -> u64 {
        self.data
    }

    /// Returns the dataset size as a percentage of the memory allocated since startup.
    pub fn dataset_percent(&self) -> f64 {
        let grown = self.used.saturating_sub(self.server.startup_memory);
        ratio(self.dataset() * 100, grown).min(100.0)
    }

    /// Returns the resource usage, including CPU time, of the process or thread.
    pub fn usage(&self, who: UsageWho) -> Option<Usage> {
        getrusage(who).ok()
    }
}

fn for_each_stripe(keyspace: &Keyspace, mut visit: impl FnMut(&Stripe)) {
    for i in 0..keyspace.stripe_count() as u16 {
        visit(keyspace.lock_one(i).stripe(i));
    }
}

fn sample(sum: &mut Database, db: &holdfast_storage::keyspace::Db, now_ms: i64, rng: &mut impl Rng) {
    if sum.ttl_sample.1 >= TTL_SAMPLES || db.table.volatile_len() == 0 {
        return;
    }
    if let Some(at) = db.table.random(rng, true).and_then(|entry| entry.expire_at_ms()) {
        sum.ttl_sample.0 = sum.ttl_sample.0.saturating_add(at.saturating_sub(now_ms).max(0));
        sum.ttl_sample.1 += 1;
    }
}

impl Connections {
    fn of(server: &Server) -> Self {
        let mut sum = Self::default();
        for client in server.engine.clients.all() {
            let load = |n: &std::sync::atomic::AtomicUsize| n.load(Ordering::Relaxed);
            let input = load(&client.query_buffer);
            let output = load(&client.output) + client.mail_len();
            sum.count += usize::from(client.class() != ClientClass::Replica);
            let waiter = client.has_flag(flag::BLOCKED).then(|| client.waiter()).flatten();
            sum.with_timeout += usize::from(waiter.is_some_and(|waiter| waiter.has_timeout));
            sum.blocked += usize::from(client.has_flag(flag::BLOCKED));
            sum.pubsub += usize::from(client.class() == ClientClass::Pubsub);
            sum.watching += usize::from(load(&client.watched) > 0);
            sum.memory += client.memory();
            sum.max_input = sum.max_input.max(input);
            sum.max_output = sum.max_output.max(output);
        }
        sum
    }
}

/// Returns `part / whole`, or 0 if `whole` is 0.
pub(super) fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 {
        0.0
    } else {
        part as f64 / whole as f64
    }
}
