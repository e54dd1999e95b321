//! Replication: whether this server is a primary or a replica, whose history its log holds, and the changes of both.
//!
//! The rules are [`holdfast_log`]'s; the primary's side is in [`primary`]. A change of the role is made by whoever
//! drives it (REPLICAOF, FAILOVER, PSYNC ... FAILOVER); what belongs to it (the backlog, the replicas that must ask anew)
//! is done here.

#![forbid(unsafe_code)]

pub mod failover;
pub mod primary;
pub mod replica;

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};

use holdfast_consensus::NodeId;
use holdfast_engine::Engine;
use holdfast_engine::role::{RoleOwner, new_id};
use holdfast_log::{Answer, Ask, History, LogPlace, LogReader, ReplId, ReplicationLog, Second, Why};
use holdfast_persistence::loading::Loaded;
use holdfast_persistence::{HistoryKeeper, Persistence};
use holdfast_storage::keyspace::Locked;
use parking_lot::Mutex;

use failover::Failover;
use primary::Primary;

/// What this server is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// It takes writes.
    Primary,
    /// It follows another server.
    Replica {
        /// Name or address, as given.
        host: String,
        /// Its port.
        port: u16,
        /// Its node id in a cluster: no other node may take its place at this address.
        node: Option<NodeId>,
    },
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Replication {
    /// The data and the clients.
    pub engine: Arc<Engine>,
    /// The files and snapshots.
    pub persistence: Arc<Persistence>,
    /// The cluster layer. Set once, in cluster mode only.
    pub hooks: OnceLock<Weak<dyn ClusterHooks>>,
    state: Mutex<State>,
    /// Our replicas.
    pub primary: Primary,
    /// What there is of the replica's side.
    pub follower: replica::Follower,
    /// FAILOVER.
    pub failover: Failover,
}

#[derive(Debug)]
struct State {
    role: Role,
    history: History,
    /// Nothing is appended aside: the log is to end where a file says that it does.
    at_end: bool,
    /// Where this server's files said that the data are, if it has begun a history of its own since and nobody has been told of
    /// that. It counts as long as nothing was logged.
    taken_up: Option<LogPlace>,
}

impl State {
    /// The place of the data in the history that others know, if all that this server has added to it is a name.
    fn known_place(&self, end: u64) -> Option<LogPlace> {
        self.taken_up.filter(|place| place.offset == end)
    }
}

/// The calls from a primary to the cluster layer, which implements this trait.
pub trait ClusterHooks: Send + Sync {
    /// Called after `replica` has acknowledged an offset.
    fn acknowledged(&self, replica: &Arc<primary::Attached>);
    /// Returns the oldest log offset that a running slot migration still needs.
    fn migration_offset(&self) -> Option<u64>;
}

impl Replication {
    /// Creates the replication layer of a primary with a new history and no replicas.
    pub fn new(persistence: &Arc<Persistence>) -> Arc<Self> {
        let replication = Arc::new(Self {
            engine: Arc::clone(&persistence.engine),
            persistence: Arc::clone(persistence),
            hooks: OnceLock::new(),
            state: Mutex::new(State {
                role: Role::Primary,
                history: History::new(new_id()),
                at_end: false,
                taken_up: None,
            }),
            primary: Primary::default(),
            follower: replica::Follower::default(),
            failover: Failover::default(),
        });
        replication
            .engine
            .role
            .set_owner(Arc::<Self>::downgrade(&replication));
        replication.primary.refresh_good(&replication);
        replication
    }

    fn hooks(&self) -> Option<Arc<dyn ClusterHooks>> {
        self.hooks.get()?.upgrade()
    }

    /// What this server is.
    pub fn role(&self) -> Role {
        self.state.lock().role.clone()
    }

    /// What a replica that asks so gets: a reader of the log, or the reason why it needs a snapshot.
    ///
    /// # Errors
    /// See [`Why`].
    pub fn answer(&self, log: &Arc<ReplicationLog>, ask: Ask) -> Result<LogReader, Why> {
        let mut state = self.state.lock();
        let extent = log.extent();
        match state.history.answer(ask, extent.first, extent.end) {
            Answer::Continue(offset) => {
                state.taken_up = None; // it is told our id
                log.reader(offset).ok_or(Why::NotKept {
                    wanted: holdfast_log::first_wanted(offset) as i64,
                })
            }
            Answer::Full(why) => Err(why),
        }
    }

    /// Appends commands that change nothing to the log, unless the log is a copy of another server's, or is to end where it
    /// does as a replica takes over. The offset of their end.
    pub fn append_aside(&self, commands: &[u8]) -> Option<u64> {
        if self.failover.is_running() {
            return None;
        }
        self.append_message(commands)
    }

    /// From now on nothing is appended aside any more, as the server ends and the place in its last file is to be the log's
    /// end; or it goes on.
    pub fn set_at_end(&self, on: bool) {
        self.state.lock().at_end = on;
    }

    /// Whose history the log holds.
    pub fn history(&self) -> History {
        self.state.lock().history
    }

    /// Replicas are about to be told our own id: from now on that counts, and not the one that the files have.
    pub fn note_told(&self) {
        self.state.lock().taken_up = None;
    }

    /// From now on this server follows another one. Its log stays: if the other's history is ours, the two may go on from
    /// there. So they do if this server has started as a primary, as it did not know better, and has written nothing since: it
    /// is where its files were. So do its own replicas, which stay: they come anew when the history changes, not when an address
    /// is wrong. `all`: every shard.
    pub fn become_replica(&self, all: &Locked<'_>, host: String, port: u16, node: Option<NodeId>) {
        assert!(all.holds_all(), "a role changes while nobody writes");
        let known = {
            let mut state = self.state.lock();
            state.role = Role::Replica { host, port, node };
            self.engine.role.set_replica(true);
            let known = state.known_place(self.engine.log.end_offset());
            state.taken_up = None;
            known
        };
        if let Some(place) = known {
            self.go_on(place);
            self.disconnect_replicas();
        }
        self.engine.note_role(true);
        if self.engine.role.has_backlog() {
            // Others have followed this server, and may have its history: its log's end says something even if it is 0.
            self.follower.has_synced.store(true, Ordering::Relaxed);
        }
        self.primary.keep_backlog(self);
    }

    /// From now on this server is a primary, with a history of its own that goes on from the one it has followed. Nothing
    /// of the old primary may be applied any more when this is called. False: it was one already. `all`: every shard.
    pub fn become_primary(&self, all: &Locked<'_>) -> bool {
        assert!(all.holds_all(), "a role changes while nobody writes");
        {
            let mut state = self.state.lock();
            if state.role == Role::Primary {
                return false;
            }
            // Whoever has followed the same primary as this server comes soon.
            self.primary.note_alone(self);
            let end = self.engine.log.select_again();
            state.history.promoted(new_id(), end);
            state.role = Role::Primary;
            self.engine.role.set_replica(false);
            // They are told the new id when they come back, and go on from where they are. Nothing is appended before: it would
            // be of the old history to them.
            self.disconnect_replicas();
        }
        self.engine.note_role(false);
        // Nobody follows this server yet: `min-replicas-to-write` holds from the first write on.
        self.primary.refresh_good(self);
        true
    }

    /// The data have been replaced by the primary's, and its log goes on at `offset`. Called while nobody can write.
    pub fn full_sync_done(&self, id: ReplId, offset: u64) {
        {
            let mut state = self.state.lock();
            state.history.replaced(id);
            self.engine.log.start_at(offset);
        }
        self.primary.forget_questions();
        self.follower.has_synced.store(true, Ordering::Relaxed);
        self.disconnect_replicas();
    }

    /// The primary goes on from where our log ends, and may have a new id.
    pub fn partial_sync_done(&self, id: Option<ReplId>) {
        {
            let mut state = self.state.lock();
            match id {
                Some(id) if id != state.history.id() => {
                    state.history.renamed(id, self.engine.log.end_offset())
                }
                Some(_) | None => return,
            }
        }
        // They must know the new id, or they could not go on when they come back later.
        self.disconnect_replicas();
    }

    /// Takes up the history that a file says it ends with. A replica goes on with it, if its primary has what follows. A
    /// primary begins a new one, as others may have gone on with the old, and remembers that as its second: replicas that
    /// have no more than is in the file go on from there, as with 7.0.15. False: the file says nothing of a history. `all`: every
    /// shard, as the role must stay.
    pub fn restore(&self, all: &Locked<'_>, loaded: &Loaded) -> bool {
        assert!(all.holds_all(), "a cluster may change the role at any time");
        let Some((id, offset)) = loaded.place() else {
            return false;
        };
        let db = loaded.repl_stream_db.and_then(|db| u32::try_from(db).ok());
        let place = LogPlace {
            id,
            offset,
            db: db.unwrap_or(0),
        };
        if self.engine.role.is_replica() || !loaded.is_logged {
            self.engine.log.start_at(offset);
        }
        self.go_on(place);
        true
    }

    /// The same for data that are loaded, with the log at its place.
    fn go_on(&self, place: LogPlace) {
        let LogPlace { id, offset, db } = place;
        if self.engine.role.is_replica() {
            self.state.lock().history = History::new(id);
            self.select_in_stream(db);
            self.follower.has_synced.store(true, Ordering::Relaxed);
        } else {
            let second = Some(Second { id, end: offset });
            let history = History::restored(new_id(), second);
            {
                let mut state = self.state.lock();
                state.history = history;
                state.taken_up = Some(place);
            }
            if self.engine.log.end_offset() == offset {
                // Files that begin here must say so: another server's stream may go on from here.
                self.engine.log.mirrors_from_here(db);
            }
            self.primary.note_alone(self);
            tracing::info!(
                "The history {id} goes on as {} from offset {}",
                history.id(),
                holdfast_log::first_wanted(offset)
            );
        }
    }

    /// The primary's stream goes on in this database, without saying so.
    pub fn select_in_stream(&self, db: u32) {
        self.follower.set_stream_db(db);
        self.engine.log.mirrors_from_here(db);
    }

    /// Gives the data a history of its own: nobody can go on from what was before (DEBUG CHANGE-REPL-ID).
    pub fn change_id(&self) {
        let mut state = self.state.lock();
        state.history.replaced(new_id());
        state.taken_up = None;
    }

    /// Ends the connections of all replicas: they come back and ask anew.
    pub fn disconnect_replicas(&self) {
        for client in self.engine.clients.all() {
            if client.class() == holdfast_engine::client::ClientClass::Replica {
                client.kill();
            }
        }
    }
}

impl RoleOwner for Replication {
    /// A replica's link to its primary is up. While it is not, it has nothing to give to replicas of its own.
    fn is_link_up(&self) -> bool {
        self.follower.is_up()
    }

    /// The same, also while FAILOVER is on its way: for its own questions, and for messages of clients who were let in before. It
    /// sees that the log has grown, and asks again.
    fn append_message(&self, commands: &[u8]) -> Option<u64> {
        let state = self.state.lock();
        let may_grow = state.role == Role::Primary && !state.at_end && !self.failover.holds_log();
        may_grow.then(|| self.engine.log.append_aside(commands))
    }

    /// The id by which others know the data up to the log's `end`: what a file says of its place. The caller holds all shards.
    fn id_at(&self, end: u64) -> ReplId {
        let state = self.state.lock();
        state
            .known_place(end)
            .map_or_else(|| state.history.id(), |place| place.id)
    }

    fn load_finished(&self) {
        self.follower.note_loaded();
    }
}

impl HistoryKeeper for Replication {
    fn before_snapshot_load(&self) {
        if !self.engine.role.is_replica() {
            self.primary.note_alone(self);
            // The backlog keeps the deletions that the load logs.
            self.primary.keep_backlog(self);
        }
    }

    fn after_snapshot_load(&self, all: &Locked<'_>, loaded: Option<&Loaded>) {
        let has_place = loaded.is_some_and(|loaded| self.restore(all, loaded));
        if !has_place && !self.engine.role.is_replica() {
            self.primary.drop_backlog(self);
        }
    }

    /// The append-only file's last line says where in a history its data are: as [`Self::restore`]. Nothing may have been logged.
    fn restore_place(&self, all: &Locked<'_>, place: LogPlace) {
        assert!(all.holds_all(), "a cluster may change the role at any time");
        self.engine.log.start_at(place.offset);
        if !self.engine.role.is_replica() {
            self.primary.keep_backlog(self);
        }
        self.go_on(place);
    }

    /// Where the log ends, for whom the data go on from there; None: nobody has ever followed. The caller holds all shards.
    fn place(&self, all: &Locked<'_>) -> Option<LogPlace> {
        assert!(all.holds_all(), "the place is of data that stand still");
        if !self.engine.role.is_replica() && !self.engine.role.has_backlog() {
            return None;
        }
        let (offset, selected) = self.engine.log.cut();
        Some(LogPlace {
            id: self.id_at(offset),
            offset,
            db: selected.unwrap_or(0),
        })
    }
}
