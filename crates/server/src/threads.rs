//! Starts and stops the threads that serve one [`Server`].
//!
//! Must not know: signals, listening sockets, or anything else that a process has only once.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;

use holdfast_base_threads::pool::LoopPool;
use holdfast_engine::reclaim;
use holdfast_engine::rows::RowOwner;
use holdfast_engine::stats::Counters;
use holdfast_forwarding::Forwarding;
use holdfast_forwarding::transport::LinkTransport;
use holdfast_persistence::saving;
use holdfast_replication::files;
use holdfast_storage::effects::Garbage;

use crate::net::workers;
use crate::server::Server;
use crate::{cron, log_readers};

/// The event loops and the background threads of a running server.
pub(crate) struct Threads {
    pool: Arc<LoopPool>,
    cron: JoinHandle<()>,
    /// The cron thread runs until this is dropped.
    cron_runs: Sender<()>,
    log_readers: JoinHandle<()>,
}

impl Threads {
    /// Starts the threads. A cluster node forwards requests over `transport`.
    pub(crate) fn start(
        server: &Arc<Server>,
        garbage: Receiver<Vec<Garbage>>,
        transport: Option<Box<dyn LinkTransport>>,
    ) -> io::Result<Self> {
        let engine = Arc::clone(&server.engine);
        let reclaimer = holdfast_base_threads::spawn("reclaim", move || {
            let row = engine.rows.of(RowOwner::Reclaim);
            reclaim::run(&engine.reclaim, &garbage, |n| {
                let mut counters = Counters {
                    lazyfreed: n,
                    ..Default::default()
                };
                engine.stats.add(row, &mut counters);
            });
        })?;
        drop(reclaimer); // exit without waiting for pending frees
        let (cron_runs, cron_stop) = mpsc::channel();
        let cron = {
            let server = Arc::clone(server);
            holdfast_base_threads::spawn("cron", move || {
                cron::run(&server, server.engine.rows.of(RowOwner::Cron), &cron_stop)
            })?
        };
        let log_readers = {
            let (server, requests) = (Arc::clone(server), server.engine.log_growth.start());
            holdfast_base_threads::spawn("log-readers", move || {
                let growth = &server.engine.log_growth;
                growth.serve(&server.engine.log, &requests, || log_readers::check(&server));
            })?
        };
        let pool = workers::start(server)?;
        if let Some((cluster, transport)) = server.cluster.get().zip(transport) {
            let host = Arc::<Server>::downgrade(server);
            server
                .forwarding
                .get_or_init(|| Forwarding::start(cluster, transport, host));
        }
        Ok(Self {
            pool,
            cron,
            cron_runs,
            log_readers,
        })
    }

    /// Stops the threads, and then writes what they have changed since the last save.
    pub(crate) fn stop(self, server: &Server) {
        server.engine.shutdown.cancel();
        server.persistence.loading.cancel();
        self.pool.join();
        drop(self.cron_runs);
        let _ended = self.cron.join();
        server.engine.log_growth.stop();
        let _ended = self.log_readers.join();
        if let Some(cluster) = server.cluster.get() {
            cluster.plane().stop();
        }
        // Save first, because a snapshot that is saved without a running AOF counts as newer than the AOF.
        saving::save_remaining_changes(&server.persistence);
        files::close_aof(&server.replication);
        server.backups.archiver.finish();
    }
}
