//! Starts the event loops that serve clients, and chooses a lane for each new connection.
//!
//! Must not know: sockets, commands.

use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

use holdfast_acl::Account;
use holdfast_base_net::stream::ClientStream;
use holdfast_base_threads::event_loop::EventLoop;
use holdfast_base_threads::lanes::Lanes;
use holdfast_base_threads::pool::{LoopPool, PoolOptions};
use holdfast_engine::client::Client;
use holdfast_engine::session::relay::Relay;
use holdfast_engine::worker::Worker;
use holdfast_forwarding::{Host, Task};
use holdfast_storage::keyspace::take_saturated_lock;

use crate::net::balancer::Balancer;
use crate::net::{connection, listener};
use crate::panic_report::AbortOnPanic;
use crate::server::Server;

/// Stack size of a worker thread. It is large because a Lua script can make 200 nested calls to C functions, and some
/// of those functions keep buffers on the stack.
const WORKER_STACK_BYTES: usize = 8 << 20;

/// The event loops and their threads.
#[derive(Debug)]
pub struct Workers {
    pub pool: Arc<LoopPool>,
    pub lanes: Arc<Lanes>,
    /// An extra event loop that serves new connections while a long-running script may be blocking all other loops. It
    /// is started when first needed, and has the last lane.
    spare: OnceLock<Arc<Lanes>>,
    /// Prevents the `main` and `admin` threads from starting the spare loop at the same time. Both threads assign
    /// connections to loops.
    spare_start: parking_lot::Mutex<()>,
}

/// Starts the event loops. The `io-threads` directive sets their number.
///
/// # Errors
/// Returns an error if a thread or a runtime cannot be created.
pub fn start(server: &Arc<Server>) -> io::Result<Arc<LoopPool>> {
    let engine = Arc::clone(&server.engine);
    let balancer = Arc::new(parking_lot::Mutex::new(Balancer::new()));
    let (for_threads, weak_server) = (Arc::clone(&balancer), Arc::downgrade(server));
    let pool = LoopPool::start(PoolOptions {
        standby_threads: engine.rows.standby_threads(),
        stack_bytes: WORKER_STACK_BYTES,
        on_thread_start: Box::new(move |row| {
            let mut worker = Worker::new(Arc::clone(&engine), row);
            worker.reply.enable_sharing();
            Worker::install(worker);
            for_threads.lock().add_this_thread();
        }),
        on_check: Box::new(move || {
            if let Some(server) = weak_server.upgrade()
                && let Some(workers) = server.workers.get()
            {
                balancer
                    .lock()
                    .check(&workers.lanes, server.engine.config.io_threads_always_active());
            }
        }),
    })?;
    let connections = Arc::default();
    let loops = (0..server.engine.rows.io_threads)
        .map(|index| start_loop(server, &pool, index, Arc::clone(&connections)))
        .collect::<io::Result<_>>()?;
    let lanes = Lanes::new(loops, 0, take_saturated_lock);
    if server.engine.config.io_threads_always_active() {
        lanes.use_all_loops();
    }
    server.workers.get_or_init(|| Workers {
        pool: Arc::clone(&pool),
        lanes,
        spare: OnceLock::new(),
        spare_start: parking_lot::Mutex::default(),
    });
    Ok(pool)
}

/// Starts event loop number `index`.
fn start_loop(
    server: &Arc<Server>,
    pool: &Arc<LoopPool>,
    index: usize,
    connections: Arc<AtomicUsize>,
) -> io::Result<Arc<EventLoop>> {
    let (engine, server) = (Arc::clone(&server.engine), Arc::clone(server));
    let runtime = holdfast_base_threads::runtime().enable_all().build()?;
    let event_loop = EventLoop::new(runtime, connections, move || {
        connection::before_sleep(&server, index)
    });
    pool.add(&event_loop)?;
    let (pool, shutdown) = (Arc::clone(pool), engine.shutdown.clone());
    event_loop.spawn(async move {
        shutdown.cancelled().await;
        pool.stop();
    });
    event_loop.spawn(async move {
        let _needed = AbortOnPanic;
        engine.gate.serve(index).await;
    });
    Ok(event_loop)
}

/// Runs a connection's task in the lane with the fewest connections. `serve` receives the lane and returns the task.
pub fn assign<F: Future<Output = ()> + Send + 'static>(server: &Arc<Server>, serve: impl FnOnce(usize) -> F) {
    let workers = server
        .workers
        .get()
        .expect("the workers start before the listeners");
    let lane = workers.choose(server);
    workers.spawn(lane, serve(lane));
}

impl Host for Server {
    fn assign(self: Arc<Self>, create: Box<dyn FnOnce(usize) -> Task + '_>) {
        assign(&self, create);
    }

    fn spawn(&self, lane: usize, task: Task) {
        let workers = self.workers.get().expect("the workers start before forwarding");
        workers.spawn(lane, task);
    }

    fn serve(self: Arc<Self>, stream: ClientStream, client: Client, relay: Box<dyn Relay>) -> Task {
        let mut connection = Box::new(listener::register(&self, stream, client));
        connection.session.set_relay(relay);
        Box::pin(connection::serve(connection))
    }

    fn serve_console(self: Arc<Self>, stream: ClientStream, client: Client, account: Arc<Account>) -> Task {
        let mut connection = Box::new(listener::register(&self, stream, client));
        let is_logged_in = connection.log_in_console(account);
        Box::pin(async move {
            if is_logged_in {
                connection::serve(connection).await;
            }
        })
    }
}

impl Workers {
    fn spawn(&self, lane: usize, task: impl Future<Output = ()> + Send + 'static) {
        match self.spare.get() {
            Some(spare) if lane == self.lanes.count() => spare.spawn(0, task),
            Some(_) | None => self.lanes.spawn(lane, task),
        }
    }

    /// Returns the lane with the fewest connections. Avoids stalled loops.
    ///
    /// Returns the spare loop's lane instead if all loops are stalled, or if a script has exceeded its time limit. The regular
    /// loops may be blocked on the script's locks, but a new client must still be able to send SCRIPT KILL.
    fn choose(&self, server: &Arc<Server>) -> usize {
        let best = self.lanes.least_used();
        if (best.is_none() || server.engine.scripts.busy.text().is_some()) && self.spare(server).is_some() {
            return self.lanes.count();
        }
        best.unwrap_or(0)
    }

    fn spare(&self, server: &Arc<Server>) -> Option<&Arc<Lanes>> {
        let (_starting, index) = (self.spare_start.lock(), self.lanes.count());
        if self.spare.get().is_none() {
            match start_loop(server, &self.pool, index, Arc::default()) {
                Ok(event_loop) => drop(self.spare.set(Lanes::new(
                    vec![event_loop],
                    index,
                    take_saturated_lock,
                ))),
                Err(error) => {
                    tracing::warn!(%error, "All workers are busy, and a spare worker cannot be started")
                }
            }
        }
        self.spare.get()
    }
}
