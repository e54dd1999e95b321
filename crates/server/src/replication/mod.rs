//! Replication: whether this server is a primary or a replica, whose history its log holds, and the changes of both.
//!
//! The rules are [`holdfast_log`]'s; the primary's side is in [`primary`]. A change of the role is made by whoever
//! drives it (REPLICAOF, FAILOVER, PSYNC ... FAILOVER); what belongs to it (the backlog, the replicas that must ask anew)
//! is done here.

mod deposed;
mod empty_start;
pub mod failover;
pub mod primary;
pub mod replica;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use failover::Failover;
use holdfast_consensus::NodeId;
use holdfast_log::{Answer, Ask, History, LogReader, ReplId, ReplicationLog, Second, Why};
use holdfast_storage::keyspace::Locked;
use parking_lot::Mutex;
use primary::Primary;
use rand::Rng;

use crate::loading::Loaded;
use crate::server::Server;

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

/// Offsets that a file says must be below this, or those of the protocol could not be counted on.
pub const MOST_OFFSET: u64 = u64::MAX / 4;

/// A place in a history, which some data are at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPlace {
    /// Whose bytes are before it.
    pub id: ReplId,
    /// Offset of the log.
    pub offset: u64,
    /// The database that a replica's stream has selected there.
    pub db: u32,
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Replication {
    state: Mutex<State>,
    /// The role, for those who look at each command.
    is_replica: AtomicBool,
    /// Our replicas.
    pub primary: Primary,
    /// What there is of the replica's side.
    pub follower: replica::Follower,
    /// FAILOVER.
    pub failover: Failover,
    /// What sentinels have said of this server.
    pub deposed: deposed::Deposed,
    /// Whether this primary has restarted without its data.
    pub empty_start: empty_start::EmptyStart,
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

impl Default for Replication {
    fn default() -> Self {
        Self {
            state: Mutex::new(State {
                role: Role::Primary,
                history: History::new(new_id()),
                at_end: false,
                taken_up: None,
            }),
            is_replica: AtomicBool::new(false),
            primary: Primary::default(),
            follower: replica::Follower::default(),
            failover: Failover::default(),
            deposed: deposed::Deposed::default(),
            empty_start: empty_start::EmptyStart::default(),
        }
    }
}

impl Replication {
    /// What this server is.
    pub fn role(&self) -> Role {
        self.state.lock().role.clone()
    }

    /// True if it follows another server. It changes while every shard is locked: who must be sure looks again while
    /// holding the shards of what it changes.
    #[inline]
    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Ordering::Acquire)
    }

    /// A replica's link to its primary is up. While it is not, it has nothing to give to replicas of its own.
    pub fn is_link_up(&self) -> bool {
        self.follower.is_up()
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
    pub fn append_aside(&self, log: &ReplicationLog, commands: &[u8]) -> Option<u64> {
        if self.failover.is_running() {
            return None;
        }
        self.append_message(log, commands)
    }

    /// The same, also while FAILOVER is on its way: for its own questions, and for messages of clients who were let in before. It
    /// sees that the log has grown, and asks again.
    pub fn append_message(&self, log: &ReplicationLog, commands: &[u8]) -> Option<u64> {
        let state = self.state.lock();
        let may_grow = state.role == Role::Primary && !state.at_end && !self.failover.holds_log();
        may_grow.then(|| log.append_aside(commands))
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

    /// The id by which others know the data up to the log's `end`: what a file says of its place. The caller holds all shards.
    pub fn id_at(&self, end: u64) -> ReplId {
        let state = self.state.lock();
        state
            .known_place(end)
            .map_or_else(|| state.history.id(), |place| place.id)
    }

    /// Replicas are about to be told our own id: from now on that counts, and not the one that the files have.
    pub fn note_told(&self) {
        self.state.lock().taken_up = None;
    }

    /// From now on this server follows another one. Its log stays: if the other's history is ours, the two may go on from
    /// there. So they do if this server has started as a primary, as it did not know better, and has written nothing since: it
    /// is where its files were. So do its own replicas, which stay: they come anew when the history changes, not when an address
    /// is wrong. `all`: every shard.
    pub fn become_replica(
        &self,
        server: &Server,
        all: &Locked<'_>,
        host: String,
        port: u16,
        node: Option<NodeId>,
    ) {
        assert!(all.holds_all(), "a role changes while nobody writes");
        let known = {
            let mut state = self.state.lock();
            state.role = Role::Replica { host, port, node };
            self.is_replica.store(true, Ordering::Release);
            let known = state.known_place(server.log.end_offset());
            state.taken_up = None;
            known
        };
        if let Some(place) = known {
            self.go_on(server, place);
            self.disconnect_replicas(server);
        }
        server.note_role(true);
        if self.primary.has_backlog() {
            // Others have followed this server, and may have its history: its log's end says something even if it is 0.
            self.follower.has_synced.store(true, Ordering::Relaxed);
        }
        self.primary.keep_backlog(server);
    }

    /// From now on this server is a primary, with a history of its own that goes on from the one it has followed. Nothing
    /// of the old primary may be applied any more when this is called. False: it was one already. `all`: every shard.
    pub fn become_primary(&self, server: &Server, all: &Locked<'_>) -> bool {
        assert!(all.holds_all(), "a role changes while nobody writes");
        {
            let mut state = self.state.lock();
            if state.role == Role::Primary {
                return false;
            }
            // Whoever has followed the same primary as this server comes soon.
            self.primary.note_alone(server);
            let end = server.log.select_again();
            state.history.promoted(new_id(), end);
            state.role = Role::Primary;
            self.is_replica.store(false, Ordering::Release);
            // They are told the new id when they come back, and go on from where they are. Nothing is appended before: it would
            // be of the old history to them.
            self.disconnect_replicas(server);
        }
        server.note_role(false);
        // Nobody follows this server yet: `min-replicas-to-write` holds from the first write on.
        self.primary.refresh_good(server);
        true
    }

    /// The data have been replaced by the primary's, and its log goes on at `offset`. Called while nobody can write.
    pub fn full_sync_done(&self, server: &Server, id: ReplId, offset: u64) {
        {
            let mut state = self.state.lock();
            state.history.replaced(id);
            server.log.start_at(offset);
        }
        self.primary.forget_questions();
        self.follower.has_synced.store(true, Ordering::Relaxed);
        self.disconnect_replicas(server);
    }

    /// The primary goes on from where our log ends, and may have a new id.
    pub fn partial_sync_done(&self, server: &Server, id: Option<ReplId>) {
        {
            let mut state = self.state.lock();
            match id {
                Some(id) if id != state.history.id() => state.history.renamed(id, server.log.end_offset()),
                Some(_) | None => return,
            }
        }
        // They must know the new id, or they could not go on when they come back later.
        self.disconnect_replicas(server);
    }

    /// Takes up the history that a file says it ends with. A replica goes on with it, if its primary has what follows. A
    /// primary begins a new one, as others may have gone on with the old, and remembers that as its second: replicas that
    /// have no more than is in the file go on from there, as with 7.0.15. False: the file says nothing of a history. `all`: every
    /// shard, as the role must stay.
    pub fn restore(&self, server: &Server, all: &Locked<'_>, loaded: &Loaded) -> bool {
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
        if self.is_replica() || !loaded.is_logged {
            server.log.start_at(offset);
        }
        self.go_on(server, place);
        true
    }

    /// The same for data that are loaded, with the log at its place.
    fn go_on(&self, server: &Server, place: LogPlace) {
        let LogPlace { id, offset, db } = place;
        if self.is_replica() {
            self.state.lock().history = History::new(id);
            self.select_in_stream(server, db);
            self.follower.has_synced.store(true, Ordering::Relaxed);
        } else {
            let second = Some(Second { id, end: offset });
            let history = History::restored(new_id(), second);
            {
                let mut state = self.state.lock();
                state.history = history;
                state.taken_up = Some(place);
            }
            if server.log.end_offset() == offset {
                // Files that begin here must say so: another server's stream may go on from here.
                server.log.mirrors_from_here(db);
            }
            self.primary.note_alone(server);
            tracing::info!(
                "The history {id} goes on as {} from offset {}",
                history.id(),
                holdfast_log::first_wanted(offset)
            );
        }
    }

    /// The append-only file's last line says where in a history its data are: as [`Self::restore`]. Nothing may have been logged.
    pub fn restore_place(&self, server: &Server, all: &Locked<'_>, place: LogPlace) {
        assert!(all.holds_all(), "a cluster may change the role at any time");
        server.log.start_at(place.offset);
        if !self.is_replica() {
            self.primary.keep_backlog(server);
        }
        self.go_on(server, place);
    }

    /// Where the log ends, for whom the data go on from there; None: nobody has ever followed. The caller holds all shards.
    pub fn place(&self, server: &Server, all: &Locked<'_>) -> Option<LogPlace> {
        assert!(all.holds_all(), "the place is of data that stand still");
        if !self.is_replica() && !self.primary.has_backlog() {
            return None;
        }
        let (offset, selected) = server.log.cut();
        Some(LogPlace {
            id: self.id_at(offset),
            offset,
            db: selected.unwrap_or(0),
        })
    }

    /// The primary's stream goes on in this database, without saying so.
    pub fn select_in_stream(&self, server: &Server, db: u32) {
        self.follower.set_stream_db(db);
        server.log.mirrors_from_here(db);
    }

    /// Gives the data a history of its own: nobody can go on from what was before (DEBUG CHANGE-REPL-ID).
    pub fn change_id(&self) {
        let mut state = self.state.lock();
        state.history.replaced(new_id());
        state.taken_up = None;
    }

    /// Ends the connections of all replicas: they come back and ask anew.
    pub fn disconnect_replicas(&self, server: &Server) {
        for client in server.clients.all() {
            if client.class() == crate::client::ClientClass::Replica {
                client.kill();
            }
        }
    }
}

/// A random id.
pub fn new_id() -> ReplId {
    ReplId::new(rand::rng().random())
}

#[cfg(test)]
mod tests {
    use holdfast_storage::keyspace::ShardSet;

    use crate::acks::Need;
    use crate::session::tests::Desk;

    #[test]
    fn who_is_promoted_alone_refuses_writes_that_want_replicas() {
        let mut desk = Desk::new();
        let mut s = desk.session();
        let server = std::sync::Arc::clone(&desk.server);
        let all = || server.keyspace.lock(&ShardSet::All);
        server
            .replication
            .become_replica(&server, &all(), "primary".into(), 1, None);
        desk.run(&mut s, "CONFIG SET min-replicas-to-write 1");
        assert!(server.replication.become_primary(&server, &all()));
        assert_eq!(
            desk.run(&mut s, "SET k v"),
            "-NOREPLICAS Not enough good replicas to write. "
        );
    }

    /// A false acknowledgement would satisfy WAIT.
    #[test]
    fn a_replica_that_acknowledges_more_than_was_logged_is_dropped() {
        let mut desk = Desk::new();
        let mut writes = desk.session();
        let server = std::sync::Arc::clone(&desk.server);
        let history = server.replication.history().id();
        desk.run(&mut writes, "SET k v");
        let end = server.log.end_offset();
        let need = Need {
            offset: end,
            replicas: 1,
            local: None,
        };
        for (option, offset, is_met) in [
            ("ACK", end + 1, false),
            ("FACK", end + 1, false),
            ("ACK", end, true),
        ] {
            let mut replica = desk.session();
            let next = server.log.end_offset() + 1;
            desk.run(&mut replica, &format!("PSYNC {history} {next}"));
            desk.run(&mut replica, &format!("REPLCONF {option} {offset}"));
            assert_eq!(replica.client.is_killed(), !is_met, "{option} {offset}");
            assert_eq!(need.is_met(server.acks.count(&need)), is_met, "{option} {offset}");
        }
    }
}
