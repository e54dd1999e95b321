//! MIGRATE: moves keys to another server. <https://redis.io/commands/migrate>
//!
//! Redis blocks the whole server until the target replies. Holdfast normally blocks only the calling client. Inside
//! EXEC, it blocks the whole server as Redis does.
//!
//! The keys are serialized while their stripes are locked. Clients can still use the keys on this server during the
//! transfer, even if the slot is migrating. If a key is modified during the transfer, it is sent again. If a key is
//! deleted during the transfer, it is also deleted on the target. No acknowledged write is lost. If a key of a migrating
//! slot keeps changing, the writes to that slot wait until it has moved.
//!
//! A key that moves to another node of the cluster is deleted only once the replicas of that node have it too.

mod kept;
mod target;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::OptionFuture;
use holdfast_base_net::bind;
use holdfast_cluster::migration::by_key::{self, KeyTransfer};
use holdfast_cluster::{Cluster, KeyMoves};
use holdfast_cluster_state::state::{DropRefusal, Route};
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::limits::Limits;
use holdfast_commands::spec::{Arg, BeginSearch, CommandGroup, Find, KeyGrammar, KeySpec, SecretArgs, Spec};
use holdfast_engine::execute::Removable;
use holdfast_engine::execute::{self, Change, ChangeKind};
use holdfast_engine::session::Flow;
use holdfast_engine::wait::{Wait, WaitReason};
use holdfast_engine::worker::Worker;
use holdfast_engine::write_stop::{StopCause, WriteStop};
use holdfast_engine::{Engine, READONLY};
use holdfast_rdb::{Dialect, RdbFormat, payload};
use holdfast_resp::Reply;
use holdfast_storage::cold::ColdRef;
use holdfast_storage::data::WarmError;
use holdfast_storage::keyspace::{Keyspace, Locked, StripeSet};
use holdfast_storage::slot::key_slot;
use rustls::ClientConfig;

use self::target::{Address, Copies, DumpedKey, MigrateTarget, TargetError};
use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::Action;
use crate::server::Server;

pub use kept::open as open_connections;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&MIGRATE];

const MIGRATE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "migrate",
        arity: -6,
        flags: flags!(Flags: WRITE, MOVABLEKEYS, MIGRATES_KEYS),
        acl: flags!(Acl: DANGEROUS, KEYSPACE),
        keys: &[
            KeySpec::one(3, flags!(KeyFlags: RW, ACCESS, DELETE)),
            KeySpec {
                notes: "",
                flags: flags!(KeyFlags: RW, ACCESS, DELETE, INCOMPLETE),
                begin: BeginSearch::Keyword("KEYS", -2),
                find: Find::Range {
                    last: -1,
                    step: 1,
                    limit: 0,
                },
            },
        ],
        key_grammar: KeyGrammar::Migrate,
        secrets: SecretArgs::AuthOptions {
            first: 6,
            options: &[("AUTH", 1), ("AUTH2", 2), ("COPY", 0), ("REPLACE", 0)],
        },
        group: CommandGroup::Generic,
        since: "2.6.0",
        summary: "Moves keys to another server.",
        complexity: "That of DUMP and DEL here and of RESTORE there, and the time to send O(N) bytes",
        tips: &["nondeterministic_output"],
        args: &[
            Arg::string("host"),
            Arg::integer("port"),
            Arg::one_of(
                "key_or_empty_string",
                &[Arg::key("key", 0), Arg::word("empty_string", "")],
            ),
            Arg::integer("destination-db"),
            Arg::integer("timeout"),
            Arg::word("copy", "COPY").opt().since("3.0.0"),
            Arg::word("replace", "REPLACE").opt().since("3.0.0"),
            Arg::one_of(
                "authentication",
                &[
                    Arg::string("password").token("AUTH").opt().since("4.0.7"),
                    Arg::block(
                        "username_password",
                        &[Arg::string("username"), Arg::string("password")],
                    )
                    .token("AUTH2")
                    .opt()
                    .since("6.0.0"),
                ],
            )
            .opt(),
            Arg::key("key", 1).token("KEYS").opt().multi().since("3.0.6"),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Value,
    run: Action::Server(migrate),
};

/// Timeout used if the client does not specify one.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of times that a key is sent. A key is sent again whenever it changed during the previous transfer.
const MAX_SEND_ROUNDS: usize = 16;
/// Number of times that a key is sent before the writes to its slot are paused.
const UNPAUSED_ROUNDS: usize = 2;

/// The parsed MIGRATE request.
#[derive(Clone, Debug)]
struct MigrateRequest {
    address: Address,
    /// The source database.
    from_db: u32,
    copy: bool,
    replace: bool,
    compress: bool,
    dialect: Dialect,
    keys: Vec<Box<[u8]>>,
    cluster: Option<Arc<Cluster>>,
    /// The epoch of this node's group when the command began. A failover changes it.
    epoch: Option<u64>,
}

impl MigrateRequest {
    fn parse(
        args: Args<'_>,
        from_db: u32,
        limits: &Limits,
        tls: Option<Arc<ClientConfig>>,
        cluster: Option<Arc<Cluster>>,
    ) -> Result<Self, CmdError> {
        let (mut copy, mut replace, mut auth) = (false, false, Vec::new());
        let mut keys = vec![Box::from(args.get(3))];
        let mut rest = args.cursor(6);
        while rest.left() > 0 {
            if rest.accept("COPY") {
                copy = true;
            } else if rest.accept("REPLACE") {
                replace = true;
            } else if rest.accept("AUTH") {
                auth = vec![rest.word()?.to_vec()];
            } else if rest.accept("AUTH2") {
                auth = vec![rest.word()?.to_vec(), rest.word()?.to_vec()];
            } else if rest.accept("KEYS") {
                if !args.get(3).is_empty() {
                    return Err(CmdError::msg(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                    ));
                }
                let mut seen = BTreeSet::new();
                keys = rest
                    .by_ref()
                    .filter(|key| seen.insert(*key))
                    .map(Box::from)
                    .collect();
            } else {
                return Err(CmdError::Syntax);
            }
        }
        let (time_limit_ms, db) = (args.int(5)?, args.int(4)?);
        Ok(Self {
            address: Address {
                host: String::from_utf8_lossy(args.get(1)).into_owned(),
                port: String::from_utf8_lossy(args.get(2)).into_owned(),
                db,
                time_limit: match u64::try_from(time_limit_ms) {
                    Ok(ms @ 1..) => Duration::from_millis(ms),
                    Ok(0) | Err(_) => DEFAULT_TIMEOUT,
                },
                auth,
                asking: limits.cluster,
                tls,
            },
            from_db,
            copy,
            replace,
            compress: limits.rdb_compression,
            dialect: limits.rdb_dialect,
            keys,
            epoch: cluster.as_deref().and_then(epoch_of),
            cluster,
        })
    }

    /// Returns the cluster and what moves in it, if this is a cluster node that will delete the keys.
    fn key_transfer(&self) -> Option<(&Cluster, KeyTransfer<'_>)> {
        let cluster = self.cluster.as_deref().filter(|_| !self.copy)?;
        let transfer = KeyTransfer {
            slot: key_slot(self.keys.first()?),
            host: &self.address.host,
            port: self.address.port.parse().ok(),
        };
        Some((cluster, transfer))
    }

    /// Returns the number of the target's replicas that must have the keys before they are deleted here.
    fn required_replicas(&self) -> Result<usize, MigrateError> {
        let required = self
            .key_transfer()
            .map(|(cluster, keys)| by_key::required_replicas(cluster, keys));
        Ok(required.transpose()?.unwrap_or(0))
    }

    fn stripes(&self, keyspace: &Keyspace) -> StripeSet {
        let mut stripes = StripeSet::none();
        for key in &self.keys {
            stripes.add(stripe_of(keyspace, key));
        }
        stripes
    }

    /// Checks that this server is still responsible for the keys.
    ///
    /// While the stripes were unlocked, this server may have become a replica or lost the slot. In that case the
    /// migration must stop, because clients may already have modified the keys on the target.
    fn permit(&self, engine: &Engine) -> Result<(), MigrateError> {
        if engine.is_read_only() || self.cluster.as_deref().and_then(epoch_of) != self.epoch {
            return Err(MigrateError::Replica);
        }
        let (Some(cluster), Some(key)) = (engine.routing.get(), self.keys.first()) else {
            return Ok(());
        };
        let slot = engine.keyspace.hash(key).slot;
        if matches!(
            cluster.view().route(slot),
            Route::Elsewhere { importing: false, .. }
        ) {
            return Err(MigrateError::Elsewhere);
        }
        Ok(())
    }

    /// Like [`Self::permit`], but also fails while another node could have taken over without this one knowing it yet.
    /// Every change of a key, here or on the target, needs this check right before it.
    fn permit_change(&self, engine: &Engine) -> Result<(), MigrateError> {
        // Check the stops first, because one ends only after the role or the view has changed.
        let is_stopped = |key: &[u8]| engine.write_stops.stops_key_transfers(key_slot(key));
        let is_in_doubt = self.keys.first().is_some_and(|key| is_stopped(key))
            || (engine.routing.get()).is_some_and(|cluster| !cluster.plane().is_lease_valid());
        self.permit(engine)?;
        if is_in_doubt {
            Err(MigrateError::InDoubt)
        } else {
            Ok(())
        }
    }

    /// Returns how long a background MIGRATE waits for [`Self::permit_change`].
    fn patience(&self, engine: &Engine) -> Duration {
        self.address.time_limit.max(engine.config.cluster_node_timeout())
    }
}

fn epoch_of(cluster: &Cluster) -> Option<u64> {
    cluster.view().my_node_group().map(|group| group.epoch)
}

/// Repeats `attempt` while it fails with [`MigrateError::InDoubt`], for at most `patience`. Waits for a pause
/// without a limit, like any write.
async fn retry(
    engine: &Engine,
    patience: Duration,
    mut attempt: impl FnMut() -> Result<(), MigrateError>,
) -> Result<(), MigrateError> {
    let mut in_doubt_since = None;
    let result = engine.retry_until(None, || match attempt() {
        Err(MigrateError::InDoubt) => {
            let waited = in_doubt_since.get_or_insert_with(Instant::now).elapsed();
            match patience.saturating_sub(waited).as_millis() as u64 {
                0 => Ok(Err(MigrateError::InDoubt)),
                left_ms => Err(WaitReason::Cluster.at_most(left_ms)),
            }
        }
        Err(MigrateError::Paused(wait)) => Err(wait),
        result => Ok(result),
    });
    result.await.unwrap_or(Err(MigrateError::InDoubt))
}

fn stripe_of(keyspace: &Keyspace, key: &[u8]) -> u16 {
    keyspace.stripe_of(keyspace.hash(key).slot)
}

/// Returns the TLS configuration for the connection to the target, or `None` for plain TCP. As in Redis, `tls-cluster`
/// decides whether TLS is used, even outside cluster mode.
fn tls(server: &Server) -> Result<Option<Arc<ClientConfig>>, TargetError> {
    if !server.engine.config.tls_cluster() {
        return Ok(None);
    }
    let config = server.engine.tls.current().client;
    config.map(Some).ok_or(TargetError::Connect)
}

fn migrate(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let server = Arc::clone(call.server);
    let tls = tls(&server).map_err(ServerError::new)?;
    let cluster = server.cluster.get().cloned();
    let mut limits = call.w.settings.limits;
    limits.cluster &= !call.session.is_standalone;
    let plan = MigrateRequest::parse(args, call.session.db, &limits, tls, cluster)?;
    let moves = server.cluster.get().map(|cluster| Arc::clone(&cluster.key_moves));
    // Migrate synchronously if the command runs inside EXEC or a script.
    if call.locked.is_some() {
        let _key_move = moves.as_ref().map(KeyMoves::begin_now);
        return call.with_all(|locked, w| migrate_blocking(plan, locked, w));
    }
    let transfer = match BackgroundMigrate::begin(Arc::clone(&server), plan, call.w) {
        Err(MigrateError::Held) => {
            let limit = server.engine.config.cluster_transaction_timeout();
            let wait = call.request().wait(WaitReason::Release, Some(limit));
            return wait.ok_or_else(|| ServerError::new(MigrateError::Held));
        }
        begun => begun.map_err(ServerError::new)?,
    };
    if transfer.dumps.is_empty() {
        return no_key(&mut call.w.reply);
    }
    let proto = call.session.proto;
    call.reply_later(async move {
        if let Some((cluster, keys)) = transfer.plan.key_transfer() {
            by_key::wait_for_replicas(cluster, keys, transfer.plan.address.time_limit).await;
        }
        let _key_move = OptionFuture::from(moves.map(KeyMoves::begin)).await;
        let result = transfer.run().await;
        let mut reply = Reply::new(Vec::new(), proto);
        match result {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(&error.to_string()),
        }
        reply.into_inner()
    })
}

fn no_key(reply: &mut Reply) -> ServerResult {
    reply.simple("NOKEY");
    Ok(Flow::Continue)
}

/// Checks that the keys may be migrated and serializes those that exist. Their stripes must be locked.
fn check_and_serialize(
    plan: &MigrateRequest,
    locked: &mut Locked<'_>,
    w: &mut Worker,
) -> Result<Vec<DumpedKey>, MigrateError> {
    plan.permit(&w.engine)?;
    let stripe = |key| locked.stripe_ref(stripe_of(locked.keyspace(), key));
    // Refuse to move a key that an earlier MIGRATE is still sending. Moving the key would remove it from this server.
    // The earlier MIGRATE would conclude that a client had deleted the key, and would delete the copy that it had sent.
    if !plan.copy
        && plan
            .keys
            .iter()
            .any(|key| stripe(key).in_transit(plan.from_db, key))
    {
        return Err(MigrateError::Travels);
    }
    if plan
        .keys
        .iter()
        .any(|key| Removable::check(&w.engine, locked, key).is_none())
    {
        return Err(MigrateError::Held);
    }
    let mut dumps = pack(plan, &plan.keys, locked, w)?;
    dumps.retain(|dump| dump.payload.is_some());
    Ok(dumps)
}

/// Serializes the current values of the keys. Their stripes must be locked.
fn pack(
    plan: &MigrateRequest,
    keys: &[Box<[u8]>],
    locked: &mut Locked<'_>,
    w: &mut Worker,
) -> Result<Vec<DumpedKey>, WarmError> {
    let (now_ms, max_bytes) = (w.now_ms, w.settings.limits.command_memory_bytes);
    let on_disk = keys
        .iter()
        .filter_map(|key| locked.value_on_disk(plan.from_db, key));
    let _parallel_reads: Vec<_> = on_disk.filter_map(ColdRef::start_read).collect();
    let (change, access) = (Change::begin(w, ChangeKind::Read), w.settings.access);
    let mut data = w.data(locked, plan.from_db);
    data.access = access;
    let dump = |key: &[u8]| {
        let stored = data.get(key);
        let loaded = stored.map_or(Ok(None), |value| value.loaded(key, max_bytes))?;
        let value = loaded.as_ref().map(|value| value.as_ref()).or(stored);
        let format = value
            .map(|value| RdbFormat::of(value, plan.dialect))
            .unwrap_or_default();
        let payload = value.map(|value| payload::dump(value, plan.compress, plan.dialect));
        let ttl_ms = match data.peek_entry(key).and_then(|e| e.expire_at_ms()) {
            Some(at) => at.saturating_sub(now_ms).max(1),
            None => 0,
        };
        Ok(DumpedKey {
            protection: data.protection(key).filter(|is_protected| *is_protected),
            key: key.into(),
            ttl_ms,
            payload,
            format,
        })
    };
    let dumps = keys.iter().map(|key| &**key).map(dump).collect();
    change.commit(w, locked);
    dumps
}

/// The result of sending a batch of serialized keys.
struct Sent {
    /// Indices of the keys that the target accepted, and that enough of its replicas have.
    arrived: Vec<usize>,
    /// The first error reply.
    refused: Option<TargetError>,
    /// `Ok` if the target replied for every key.
    ended: Result<(), MigrateError>,
}

/// Sends the keys of one MIGRATE command.
struct Sender<'a> {
    engine: &'a Engine,
    plan: &'a MigrateRequest,
    /// How long a batch may wait for [`MigrateRequest::permit_change`].
    patience: Duration,
    target: &'a mut MigrateTarget,
    copies: &'a mut Copies,
}

impl Sender<'_> {
    async fn send(&mut self, dumps: &[DumpedKey], replace: bool, replicas: usize) -> Sent {
        let (mut arrived, mut refused) = (Vec::new(), None);
        let deliver = async {
            let mut next = 0;
            while next < dumps.len() {
                retry(self.engine, self.patience, || {
                    self.plan.permit_change(self.engine)
                })
                .await?;
                let note = |i, answer| match answer {
                    Ok(()) => arrived.push(next + i),
                    Err(error) => refused = refused.take().or(Some(error)),
                };
                let batch = self
                    .target
                    .deliver_batch(&dumps[next..], replace, self.copies, note);
                next += batch.await?;
            }
            Ok(())
        };
        let ended: Result<(), MigrateError> = deliver.await;
        if replicas > 0 && !arrived.is_empty() {
            if ended.is_err() {
                arrived.clear();
            } else if let Err(error) = self.target.confirm(replicas).await {
                arrived.clear();
                refused = refused.or(Some(error));
            }
        }
        Sent {
            arrived,
            refused,
            ended,
        }
    }

    /// Deletes the copies of the keys that stay here, because a key that is deleted here later would otherwise come back.
    async fn delete_copies(&mut self) {
        let deletions: Vec<_> = self.copies.iter().map(|key| DumpedKey::deletion(key)).collect();
        if !self.target.is_broken() {
            self.send(&deletions, false, 0).await;
        }
        if !self.copies.is_empty() {
            tracing::warn!("A failed MIGRATE may have left copies on its target. Repeat it with REPLACE");
        }
    }
}

fn migrate_blocking(plan: MigrateRequest, locked: &mut Locked<'_>, w: &mut Worker) -> ServerResult {
    let dumps = check_and_serialize(&plan, locked, w).map_err(ServerError::new)?;
    if dumps.is_empty() {
        return no_key(&mut w.reply);
    }
    let removable: Option<Vec<_>> = dumps
        .iter()
        .map(|dump| Removable::check(&w.engine, locked, &dump.key))
        .collect();
    let removable = removable.ok_or_else(|| ServerError::new(MigrateError::Held))?;
    let replicas = plan.required_replicas().map_err(ServerError::new)?;
    let engine = Arc::clone(&w.engine);
    let sent = send_blocking(&engine, &plan, &dumps, replicas)?;
    let keys: Vec<_> = sent.arrived.iter().map(|&i| removable[i]).collect();
    execute::delete_keys(w, plan.from_db, if plan.copy { &[] } else { &keys }, locked);
    // If the keys return, their copies must go. A key that is deleted here later would otherwise come back.
    let copies: Vec<_> = sent
        .arrived
        .iter()
        .map(|&i| DumpedKey::deletion(&dumps[i].key))
        .collect();
    execute::undo::on_undo(w, move |_| {
        if !copies.is_empty()
            && !send_blocking(&engine, &plan, &copies, 0).is_ok_and(|sent| sent.arrived.len() == copies.len())
        {
            tracing::warn!("An undone MIGRATE may have left copies on its target. Repeat it with REPLACE");
        }
    });
    match sent.refused.map(MigrateError::from).or(sent.ended.err()) {
        None => {
            w.reply.ok();
            Ok(Flow::Continue)
        }
        Some(error) => Err(ServerError::new(error)),
    }
}

/// Sends the serialized keys. The calling thread blocks and keeps all its locks. The I/O runs on a helper thread,
/// because the calling thread is already inside an event loop and cannot run a second one.
fn send_blocking(
    engine: &Engine,
    plan: &MigrateRequest,
    dumps: &[DumpedKey],
    replicas: usize,
) -> Result<Sent, ServerError> {
    let failed = |_| ServerError::new("ERR no thread could be started");
    std::thread::scope(|scope| {
        let thread = holdfast_base_threads::spawn_scoped(scope, "migrate", || {
            let runtime = holdfast_base_threads::runtime().enable_all().build()?;
            Ok(runtime.block_on(async {
                match MigrateTarget::open(&plan.address).await {
                    Ok(mut target) => {
                        let mut sender = Sender {
                            engine,
                            plan,
                            patience: Duration::ZERO,
                            target: &mut target,
                            copies: &mut Copies::new(),
                        };
                        let sent = sender.send(dumps, plan.replace, replicas).await;
                        if !plan.copy {
                            for &i in &sent.arrived {
                                sender.copies.remove(&dumps[i].key);
                            }
                            sender.delete_copies().await;
                        }
                        sent
                    }
                    Err(error) => Sent {
                        arrived: Vec::new(),
                        refused: None,
                        ended: Err(error.into()),
                    },
                }
            }))
        });
        match thread.map_err(failed)?.join() {
            Ok(sent) => sent.map_err(failed),
            Err(_) => Err(ServerError::new("ERR sending the keys failed")),
        }
    })
}

/// A background MIGRATE, during which other clients keep running.
struct BackgroundMigrate {
    server: Arc<Server>,
    plan: MigrateRequest,
    /// Serialized keys that the target has not confirmed yet.
    dumps: Vec<DumpedKey>,
    /// The keys of which the target has a copy that must go unless the key moves.
    copies: Copies,
    /// The keys that this command has marked as being migrated. A key keeps its mark while the target has a copy, so that
    /// no client is redirected to that copy.
    marked: BTreeSet<Box<[u8]>>,
    /// Number of rounds of sending that have ended.
    rounds: usize,
    /// Pauses the writes to the keys' slot, at most until the deadline.
    pause: Option<(WriteStop, Instant)>,
}

impl BackgroundMigrate {
    fn begin(server: Arc<Server>, plan: MigrateRequest, w: &mut Worker) -> Result<Self, MigrateError> {
        let mut transfer = Self {
            server: Arc::clone(&server),
            plan,
            dumps: Vec::new(),
            copies: Copies::new(),
            marked: BTreeSet::new(),
            rounds: 0,
            pause: None,
        };
        let mut locked = server
            .engine
            .keyspace
            .lock(&transfer.plan.stripes(&server.engine.keyspace));
        let dumps = check_and_serialize(&transfer.plan, &mut locked, w)?;
        transfer.begin_transfer(dumps, &mut locked);
        drop(locked);
        execute::react(w);
        Ok(transfer)
    }

    fn begin_transfer(&mut self, dumps: Vec<DumpedKey>, locked: &mut Locked<'_>) {
        self.dumps = dumps;
        for dump in self.dumps.iter().filter(|_| !self.plan.copy) {
            let stripe = stripe_of(&self.server.engine.keyspace, &dump.key);
            locked.stripe(stripe).begin_transfer(self.plan.from_db, &dump.key);
            self.marked.insert(dump.key.clone());
        }
        if self.rounds == UNPAUSED_ROUNDS && !self.dumps.is_empty() {
            self.pause = self.pause_writes();
        }
    }

    /// Pauses the writes to the keys' slot, if it is migrating. Other writers would not follow a key to its target, but create
    /// it here again. The slot's stripe must be locked, so that no write is running.
    fn pause_writes(&self) -> Option<(WriteStop, Instant)> {
        let (engine, slot) = (&self.server.engine, self.plan.key_transfer()?.1.slot);
        let view = engine.routing.get()?.view();
        let is_migrating = matches!(view.route(slot), Route::Mine { migrating_to } if migrating_to.is_some());
        is_migrating.then(|| {
            let stop = WriteStop::paused(engine, StopCause::KeyTransfer(slot));
            let limit = engine.config.cluster_slot_migration_write_pause_timeout();
            (stop, Instant::now() + limit)
        })
    }

    /// Sends the serialized keys. Writes resume meanwhile if their pause reaches its deadline.
    async fn send_round(&mut self, target: &mut MigrateTarget, replace: bool, replicas: usize) -> Sent {
        let mut sender = Sender {
            engine: &self.server.engine,
            plan: &self.plan,
            patience: self.plan.patience(&self.server.engine),
            target,
            copies: &mut self.copies,
        };
        let mut sending = pin!(sender.send(&self.dumps, replace, replicas));
        if let Some((_, deadline)) = self.pause
            && let Ok(sent) = tokio::time::timeout_at(deadline.into(), &mut sending).await
        {
            return sent;
        }
        self.pause = None;
        sending.await
    }

    async fn run(mut self) -> Result<(), MigrateError> {
        let mut target = kept::connect(&self.plan.address).await?;
        if i64::from(self.plan.from_db) == self.plan.address.db
            && target
                .local_target_address()
                .is_some_and(|address| bind::is_own(&self.server.engine.config, address))
        {
            return Err(MigrateError::Here);
        }
        let transferred = self.transfer_keys(&mut target).await;
        self.pause = None;
        if !self.plan.copy {
            let mut sender = Sender {
                engine: &self.server.engine,
                plan: &self.plan,
                patience: self.plan.patience(&self.server.engine),
                target: &mut target,
                copies: &mut self.copies,
            };
            sender.delete_copies().await;
        }
        transferred?;
        // Cache the connection only on success. A refused key may mean that this connection goes to the wrong server,
        // so the next MIGRATE should open a new one.
        kept::keep(&self.plan.address, target);
        Ok(())
    }

    async fn transfer_keys(&mut self, target: &mut MigrateTarget) -> Result<(), MigrateError> {
        let (mut replace, mut refused) = (self.plan.replace, None);
        let replicas = self.plan.required_replicas()?;
        while self.rounds < MAX_SEND_ROUNDS {
            let began = Instant::now();
            let mut sent = self.send_round(target, replace, replicas).await;
            let is_lost = target.is_broken() && self.copies.is_empty() && sent.refused.is_none();
            if self.rounds == 0
                && is_lost
                && target.is_old()
                && began.elapsed() < self.plan.address.time_limit
            {
                // Reconnect and retry. The failed connection came from the cache, and the target has probably closed it
                // since its last use.
                *target = MigrateTarget::open(&self.plan.address).await?;
                sent = self.send_round(target, replace, replicas).await;
            }
            self.rounds += 1;
            self.settle(&sent.arrived).await?;
            refused = refused.or(sent.refused.map(MigrateError::from));
            if self.dumps.is_empty() || sent.ended.is_err() {
                return refused.or(sent.ended.err()).map_or(Ok(()), Err);
            }
            // Keys that changed during the transfer are sent again, and need REPLACE to overwrite their earlier copies.
            replace = true;
        }
        Err(refused.unwrap_or(MigrateError::KeysKeepChanging))
    }

    /// Finishes one round of sending. Each key that the target accepted is deleted from this server, unless the key
    /// changed during the transfer. A changed key is serialized again for the next round. Keys that the target refused
    /// stay on this server.
    async fn settle(&mut self, arrived: &[usize]) -> Result<(), MigrateError> {
        if self.plan.copy || arrived.is_empty() {
            self.dumps.clear();
            return Ok(());
        }
        if let Some((_, deadline)) = self.pause
            && let Ok(settled) =
                tokio::time::timeout_at(deadline.into(), self.finish_when_permitted(arrived)).await
        {
            return settled;
        }
        self.pause = None;
        self.finish_when_permitted(arrived).await
    }

    async fn finish_when_permitted(&mut self, arrived: &[usize]) -> Result<(), MigrateError> {
        let engine = Arc::clone(&self.server.engine);
        let patience = self.plan.patience(&engine);
        let attempt = || {
            Worker::with(|w, _| {
                w.begin_batch();
                let settled = self.finish_transfer(arrived, w);
                w.end_batch();
                settled
            })
        };
        retry(&engine, patience, attempt).await
    }

    fn finish_transfer(&mut self, arrived: &[usize], w: &mut Worker) -> Result<(), MigrateError> {
        let (server, db) = (Arc::clone(&self.server), self.plan.from_db);
        let mut locked = server
            .engine
            .keyspace
            .lock(&self.plan.stripes(&server.engine.keyspace));
        if let Some(wait) = server.engine.wait_for_pauses_of_key_transfer() {
            return Err(MigrateError::Paused(wait));
        }
        self.plan.permit_change(&server.engine)?;
        let sent = std::mem::take(&mut self.dumps);
        let (mut done, mut again) = (Vec::new(), Vec::new());
        for &i in arrived {
            let key = &sent[i].key;
            let stripe = stripe_of(&server.engine.keyspace, key);
            let has_changed = locked.stripe(stripe).end_transfer(db, key);
            // A key that has changed or is held must be sent again.
            match Removable::check(&server.engine, &locked, key).filter(|_| !has_changed) {
                Some(removable) => {
                    done.push(removable);
                    self.copies.remove(key);
                    self.marked.remove(key);
                }
                None => {
                    locked.stripe(stripe).begin_transfer(db, key);
                    again.push(i);
                }
            }
        }
        execute::delete_keys(w, db, &done, &mut locked);
        let keys: Vec<Box<[u8]>> = again.iter().map(|&i| sent[i].key.clone()).collect();
        let resent = pack(&self.plan, &keys, &mut locked, w).map(|mut dumps| {
            for (dump, i) in dumps.iter_mut().zip(again) {
                // The earlier copy may have a protection that the key has lost since.
                dump.protection = dump.protection.or(sent[i].protection.and(Some(false)));
            }
            self.begin_transfer(dumps, &mut locked)
        });
        drop(locked);
        execute::react(w);
        Ok(resent?)
    }
}

impl Drop for BackgroundMigrate {
    /// Marks the keys as no longer being migrated, whether or not MIGRATE succeeded.
    fn drop(&mut self) {
        for key in &self.marked {
            let stripe = stripe_of(&self.server.engine.keyspace, key);
            let mut locked = self.server.engine.keyspace.lock_one(stripe);
            locked.stripe(stripe).end_transfer(self.plan.from_db, key);
        }
    }
}

/// The reason some keys were not migrated.
#[derive(Debug, thiserror::Error)]
enum MigrateError {
    #[error("TRYAGAIN A key is held by a transaction over several shards")]
    Held,
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Unreadable(#[from] WarmError),
    #[error("NOREPLICAS The keys stay here, because {0}. Start or forget those replicas, and try again")]
    Unprotected(#[from] DropRefusal),
    #[error("ERR keys keep changing while they are sent; they stay here. Stop their writers, and try again")]
    KeysKeepChanging,
    #[error("ERR another MIGRATE is sending one of the keys")]
    Travels,
    #[error("{}", READONLY)]
    Replica,
    #[error("TRYAGAIN The keys stay here, because this server has no lease or is handing them over")]
    InDoubt,
    #[error("TRYAGAIN Writes are paused")]
    Paused(Wait),
    #[error("ERR Target instance is this server, and the keys are there already")]
    Here,
    #[error("ERR the slot of the keys now belongs to another node")]
    Elsewhere,
}
