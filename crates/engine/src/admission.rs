//! Decides whether a command may run now. [`admit`] lists all checks in order. Sessions, EXEC, scripts and blocked
//! clients share this list. The client sees the error of the first check that fails.
//!
//! Must not know: how a caller answers or retries a command that was not admitted.

mod checks;
pub mod slots;

use std::borrow::Cow;

use holdfast_resp::{Frame, OwnedFrame, ReplyMark};
use holdfast_scripting::ScriptFlags;
use holdfast_storage::keyspace::{HashedKey, Locked};

use crate::Engine;
use crate::acl::{self, Origin};
use crate::blocking::Waiter;
use crate::cold::command::queued;
use crate::registry::CommandEntry;
use crate::routing::route::Redirect;
use crate::session::Session;
use crate::transactions::STILL_HELD;
use crate::wait::Wait;
use crate::worker::{Source, Worker};

/// The stage of execution at which a command is checked.
#[derive(Clone, Copy, Debug)]
pub enum Moment<'a, 'k> {
    /// The caller has not tried to lock the command's stripes yet.
    BeforeLock,
    /// The stripes are locked. Slot owners and roles may have changed while the caller waited for the locks, but cannot
    /// change now.
    Locked(&'a Locked<'k>),
    /// The handler of a data command is about to run.
    Run,
    /// The command has run, and its stripes are still locked.
    Done {
        /// Whether the command may have changed data.
        wrote: bool,
    },
}

/// The source of a command, such as a client or EXEC. Each variant holds the state that the admission checks need.
#[derive(Debug)]
pub enum Requester<'a> {
    /// A command sent by a client. The second field holds the key of a single-key command. For other
    /// commands, it holds only a guess at the keys.
    Client(&'a mut Session, &'a [HashedKey<'a>]),
    /// A command sent to the standalone port that will run later or on another node. The checks of the server's state
    /// are made there.
    Relayed(&'a mut Session),
    /// A command sent to the sentinel port. It uses no data, so neither ACL rules nor the server's state restrict it.
    Sentinel(&'a mut Session),
    /// An EXEC that is about to start. Its queued commands are checked together.
    Exec(&'a mut Session, &'a [(&'static CommandEntry, OwnedFrame)]),
    /// One command of the queue that EXEC is running.
    Queued(&'a mut Session),
    /// A command that changes the connection, after its transaction has committed on another node.
    Committed(&'a mut Session),
    /// A script or function that is about to start.
    Script(&'a mut Session, &'a mut ScriptState),
    /// A command that a script calls.
    ScriptCall(&'a mut Session, &'a mut ScriptState),
    /// A blocked command whose key has become ready.
    Blocked(&'a Waiter),
    /// A command that this node runs for a transaction over nodes. Its coordinator has checked the user's permissions.
    Participant {
        /// True if the command runs even when memory is full.
        ignores_maxmemory: bool,
    },
    /// An unspecified caller. The checks at [`Moment::Run`] and [`Moment::Done`] use this variant, because they are the
    /// same for every caller.
    Any,
}

/// The state of one script run. The admission checks read and update it.
#[derive(Clone, Copy, Debug)]
pub struct ScriptState {
    /// The flags that the script declares.
    pub flags: ScriptFlags,
    /// Whether the script may write. False if it runs through EVAL_RO or FCALL_RO, or declares the `no-writes` flag.
    pub may_write: bool,
    /// True if the script runs inside a MULTI/EXEC transaction.
    pub in_exec: bool,
    /// Whether the user had ACL restrictions when the script started.
    pub is_restricted: bool,
    /// Whether memory was over `maxmemory` when the script started.
    pub out_of_memory: bool,
    /// Whether the script has called a write command.
    pub wrote: bool,
    /// The hash slot of the keys that the script has declared or used.
    pub slot: Option<u16>,
    /// Whether the keys of the next command were checked for holds earlier. Their stripes have been locked since.
    pub is_key_cleared: bool,
}

/// The reason why a command may not run now.
#[derive(Debug)]
pub enum Denial {
    /// The command fails with this error reply.
    Error(Cow<'static, str>),
    /// This node does not serve the command's slot now.
    Redirect(Redirect),
    /// A transaction over nodes has held a key for as long as the command may wait.
    StillHeld,
    /// The command must wait, and be checked again later.
    Wait(Wait),
}

/// Runs the checks for `moment` and `requester`, in order.
///
/// Both arguments are constants at every call site. The function is always inlined so that the compiler can remove the
/// checks that do not apply.
///
/// # Errors
/// Returns the denial of the first check that fails.
#[inline(always)]
pub fn admit(
    moment: Moment<'_, '_>,
    mut requester: Requester<'_>,
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
) -> Result<(), Denial> {
    use Moment::{BeforeLock, Done, Locked, Run};
    use Requester::{
        Blocked, Client, Committed, Exec, Participant, Queued, Relayed, Script, ScriptCall, Sentinel,
    };

    // Read the lease before the users. A node that catches up in between would otherwise pass both checks.
    let rights_lease = match (moment, &mut requester) {
        (BeforeLock, Client(s, _)) => checks::rights_lease(s, w, entry),
        (BeforeLock, Relayed(s)) => checks::rights_lease_to_forward(s, w, entry),
        _ => Ok(()),
    };

    macro_rules! in_order {
        ($($moment:pat, $requester:pat => $check:expr;)*) => {
            $(if let ($moment, $requester) = (moment, &mut requester) { $check?; })*
        };
    }
    in_order! {
        // Check that the command is valid and that the user may run it.
        BeforeLock, Client(..) | Relayed(_)      => checks::arity(entry, frame);
        BeforeLock, ScriptCall(..)               => checks::callable_from_script(entry, frame);
        BeforeLock, Client(s, _) | Relayed(s)    => checks::enabled(s, entry);
        BeforeLock, Client(s, _) | Relayed(s)    => checks::guest_may_administer(s, entry);
        BeforeLock, ScriptCall(s, _)             => checks::guest_may_administer(s, entry);
        BeforeLock, Client(s, _) | Relayed(s)    => checks::authenticated(s, entry);
        BeforeLock, Client(s, _) | Relayed(s)    => checks::room_for_key_lists(s, entry, frame);
        BeforeLock, Client(s, _) | Relayed(s)    => checks::acl(s, w, entry, frame, Origin::Client);
        BeforeLock, ScriptCall(s, script)        => checks::script_acl(s, script, w, entry, frame);
        BeforeLock, ScriptCall(_, script)        => checks::script_may_write(script, entry);
        BeforeLock, Sentinel(_)                  => checks::arity(entry, frame);
        BeforeLock, Sentinel(s)                  => checks::sentinel_login(s, entry);
        // Check that this node serves the keys.
        BeforeLock, Client(s, keys)              => checks::slot(s, w, entry, frame, keys);
        BeforeLock, Client(s, _)                 => checks::bus_capacity(s, w, entry);
        // Check the server's state: memory, disk, role and replicas.
        BeforeLock, Client(s, _)                 => checks::memory(s, w, entry);
        BeforeLock, Client(..) | Relayed(_)      => checks::kept_names(entry, frame);
        BeforeLock, Client(s, _)                 => checks::server_state(s, entry);
        BeforeLock, Client(..) | Relayed(_)      => rights_lease;
        BeforeLock, Participant { ignores_maxmemory } => checks::participant(w, entry, *ignores_maxmemory);
        BeforeLock, Script(_, script)            => checks::script_role(script, w);
        BeforeLock, Script(_, script)            => checks::script_admitted_as_write(script, w, entry);
        BeforeLock, Script(s, script)            => checks::script_memory_and_disk(s, script, w);
        BeforeLock, ScriptCall(s, script)        => checks::server_state_until_first_write(s, script, w, entry);
        // Check that the connection's mode allows the command, and that the command does not have to wait.
        BeforeLock, Client(s, _) | Relayed(s)    => checks::subscriber_mode(s, entry, frame);
        BeforeLock, Sentinel(s)                  => checks::subscriber_mode(s, entry, frame);
        BeforeLock, Client(s, _) | Relayed(s)    => checks::replica_mode(s, entry);
        BeforeLock, Client(s, _)                 => checks::no_busy_script(s, entry);
        BeforeLock, Client(s, _)                 => checks::not_paused(s, w, entry);
        BeforeLock, Client(s, _) | Relayed(s)    => checks::allowed_in_multi(s, entry);
        // Check again, because permissions and slot ownership may have changed since the command arrived.
        BeforeLock, Committed(s)                 => checks::acl(s, w, entry, frame, Origin::Exec);
        Locked(_),  Queued(s)                    => checks::acl(s, w, entry, frame, Origin::Exec);
        Locked(_),  Blocked(b)                   => acl::permit_waiter(w, &b.client, entry, frame, b.db);
        Locked(l),  Client(s, _) | Script(s, _)  => checks::recheck_slot(s, w, entry, frame, l);
        Locked(l),  Exec(s, queue)               => slots::queue(s, w, queue, Some(l));
        Locked(l),  ScriptCall(s, script)        => checks::script_slot(s, script, w, entry, frame, l);
        Locked(_),  Blocked(b)                   => checks::waiter_slot(w, b);
        Locked(l),  Blocked(b)                   => slots::waiter(w, b, frame, l);
        Locked(_),  Blocked(b)                   => checks::waiter_restore(w, b);
        // Check that the AOF can store the writes, because this server may have been promoted since they arrived.
        Locked(_),  Client(..) | Script(..)      => checks::aof_is_current(w, [entry]);
        Locked(_),  Exec(_, queue)               => checks::aof_is_current(w, queue.iter().map(|(entry, _)| *entry));
        Locked(_),  Queued(_)                    => checks::aof_after_own_promotion(w, entry);
        // Check that the keys of an optimistic read have not changed.
        Locked(l),  Client(s, _)                 => checks::unchanged(s, w, [(entry, *frame)], l);
        Locked(l),  Exec(s, queue)               => checks::unchanged(s, w, queued(queue), l);
        // Check that the command overtakes no blocked client, before it queues for holds that this client needs.
        Locked(_),  Client(s, _)                 => checks::not_promised(s, w, [(entry, *frame)]);
        Locked(_),  Exec(s, queue)               => checks::not_promised(s, w, queued(queue));
        Locked(_),  ScriptCall(s, script)        => checks::call_not_promised(s, script, w, entry, frame);
        // Check that no transaction over nodes holds the keys.
        Locked(_),  Client(s, _) | Script(s, _)  => checks::not_held(s, w, entry, frame);
        Locked(_),  Exec(s, queue)               => checks::queue_not_held(s, w, queue);
        Locked(_),  ScriptCall(s, script)        => checks::call_not_held(s, script, w, entry, frame);
        Locked(_),  Blocked(b)                   => checks::waiter_not_held(w, b, frame);
        // Check that no value has to come from disk. A single command does this when it runs.
        Locked(l),  Script(s, _)                 => checks::script_values(s, w, entry, frame, l);
        Locked(l),  Exec(s, queue)               => checks::queue_values(s, w, queue, l);
        Run,        _                            => checks::role(w, entry);
        // Check that this node is still the primary, because a failover may have happened while the command ran.
        Done { wrote }, _                        => checks::lease(w, wrote);
    }
    Ok(())
}

/// Runs the checks that follow a command ([`Moment::Done`]). If a check fails, the command's reply is replaced with an
/// error. `mark` is the position in the reply buffer at which that reply starts.
pub fn confirm_reply(
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
    mark: ReplyMark,
    wrote: bool,
) {
    if let Err(denial) = admit(Moment::Done { wrote }, Requester::Any, w, entry, frame) {
        w.reply.truncate_to(mark);
        denial.reply(w);
    }
}

/// Checks that the AOF can store a write that cannot wait any more. The caller must hold the write's stripes.
///
/// # Errors
/// Returns the reply for a client's write while the AOF is from before a full sync.
#[inline(always)]
pub fn ensure_current_aof(w: &Worker) -> Result<(), &'static str> {
    if w.engine.write_stops.awaits_aof() && w.source == Source::Clients {
        return Err("TRYAGAIN The append only file is being rewritten after a full sync");
    }
    Ok(())
}

impl ScriptState {
    /// Returns `true` if the script can be undone, and can then run again.
    pub(crate) fn can_restart(&self, w: &Worker) -> bool {
        match self.in_exec {
            true => w.command.is_tentative(),
            false => !self.wrote || w.command.effects.journal.is_on(),
        }
    }
}

impl Denial {
    /// Returns how the command should wait, or `None` if it should be answered.
    pub fn wait(&self, engine: &Engine) -> Option<Wait> {
        match self {
            Self::Wait(wait) => Some(*wait),
            Self::Redirect(Redirect::Wait) => Some(slots::wait_for_cluster(engine)),
            Self::Error(_) | Self::Redirect(_) | Self::StillHeld => None,
        }
    }

    /// Returns the error reply. `Wait` becomes a TRYAGAIN error, for callers that cannot wait.
    pub fn into_text(self) -> String {
        match self {
            Self::Error(text) => text.into_owned(),
            Self::Redirect(redirect) => redirect.text(),
            Self::StillHeld => STILL_HELD.to_owned(),
            Self::Wait(_) => Redirect::Wait.text(),
        }
    }

    /// Writes the error as the reply, and adds it to the error statistics.
    #[cold]
    pub fn reply(self, w: &mut Worker) {
        let text = self.into_text();
        w.reply.error(&text);
        w.count_error(text.as_bytes());
    }
}

impl From<&'static str> for Denial {
    fn from(text: &'static str) -> Self {
        Self::Error(text.into())
    }
}

impl From<String> for Denial {
    fn from(text: String) -> Self {
        Self::Error(text.into())
    }
}

impl From<Redirect> for Denial {
    fn from(redirect: Redirect) -> Self {
        Self::Redirect(redirect)
    }
}
