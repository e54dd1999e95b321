//! Runs a script or function: chooses the stripes to lock, propagates its effects and writes its reply.
//!
//! The choice of stripes depends on whether the script is known to use only its declared keys. A script is in one of
//! four states:
//!
//! - `certain`: source analysis (`key_use`) shows that the script uses only its declared keys. Only their stripes are
//!   locked. A script can deceive the analysis, so `host` still checks each key.
//! - `unknown`: all stripes are locked. After the run, the state becomes `declared` if the script used only its
//!   declared keys, and `undeclared` otherwise.
//! - `declared`: only the stripes of the declared keys are locked.
//! - `undeclared`: all stripes are locked.
//!
//! A script that needs another stripe is undone, marked `undeclared`, and restarted. So is one that meets a key that is
//! held or on another node. It then waits, or runs again as a transaction over nodes (ADR 0076).
//!
//! A script that has written is never killed, except at shutdown.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base_memory::data::DataBytes;
use holdfast_resp::{Frame, Reply};
use holdfast_scripting::{
    Arguments, Host, LibraryLoadError, OUT_OF_MEMORY, Registered, ScriptError, ScriptFlags, ScriptReturn, Vm,
    library_header,
};
use holdfast_storage::keyspace::{HashedKey, Locked, StripeSet};
use smallvec::SmallVec;

use super::Learned;
use super::budget;
use super::busy::ScriptKind;
use super::host::{LoadingHost, Restart, ScriptEffects, ScriptHost, ScriptRules};
use super::libraries::{Function, Library, LibrarySet};
use super::local::Local;
use crate::Engine;
use crate::admission::slots;
use crate::admission::{Denial, Moment, Requester, ScriptState, admit};
use crate::execute::undo;
use crate::execute::{Change, ChangeKind};
use crate::session::{Flow, ServerError, ServerRequest, ServerResult};
use crate::transactions::tentative;
use crate::worker::{Source, Worker};

/// A script or function to run.
pub struct ScriptJob<'j> {
    /// Whether the job is an EVAL script or a function.
    pub kind: ScriptKind,
    /// The script's SHA1 digest or the function's name. Used in error messages.
    pub name: &'j str,
    /// The flags that the script declares.
    pub flags: ScriptFlags,
    /// True if the script was started by a read-only command, such as EVAL_RO.
    pub read_only: bool,
    /// Records whether the script is known to use only its declared keys. This decides which stripes are locked.
    pub learned: &'j Learned,
    /// The command that runs the script, such as EVAL or FCALL.
    pub command: Frame<'j>,
    /// Number of keys. The first key is argument 3.
    pub keys: usize,
}

/// Index of the first key in EVAL, FCALL and their variants.
const FIRST_KEY: usize = 3;

impl<'j> ScriptJob<'j> {
    /// Returns the key arguments.
    #[inline]
    fn keys(&self) -> impl Iterator<Item = &'j [u8]> + use<'j> {
        self.command.iter_from(FIRST_KEY).take(self.keys)
    }

    /// Returns the arguments after the keys.
    #[inline]
    fn argv(&self) -> impl Iterator<Item = &'j [u8]> + use<'j> {
        self.command.iter_from(FIRST_KEY + self.keys)
    }
}

/// Makes the call into Lua. The last argument is the memory limit in bytes.
pub type Invoke<'a> = &'a dyn Fn(&Vm, Arguments, &mut dyn Host, usize) -> Result<ScriptReturn, ScriptError>;

/// Runs a script or function and writes its reply.
///
/// # Errors
/// Returns an error if the script fails or is not allowed to run.
pub fn run(
    call: &mut ServerRequest<'_, '_>,
    local: &mut Local,
    job: &ScriptJob<'_>,
    invoke: Invoke<'_>,
) -> ServerResult {
    let engine = call.w.engine_handle();
    let keyspace = &engine.keyspace;
    let mut keys = SmallVec::<_, 4>::new();
    let mut declared = StripeSet::none();
    for key in job.keys() {
        let hash = keyspace.hash(key);
        declared.add(keyspace.stripe_of(hash.slot));
        if keys.len() < keys.capacity() {
            keys.push(HashedKey { key, hash });
        }
    }
    let mut state = ScriptState {
        flags: job.flags,
        may_write: !job.read_only && !job.flags.has(ScriptFlags::NO_WRITES),
        in_exec: call.locked.is_some(),
        is_restricted: false,
        out_of_memory: false,
        wrote: false,
        slot: keys.first().map(|key| key.hash.slot),
        is_key_cleared: false,
    };
    let requester = Requester::Script(call.session, &mut state);
    admit(Moment::BeforeLock, requester, call.w, call.entry, &job.command).map_err(refused)?;
    let mut run = ScriptRun {
        job,
        invoke,
        vm: &local.vm,
        reply: &mut local.reply,
        first_keys: &keys,
        declared: &declared,
        state,
        limit: budget::limit(&engine),
    };
    let outcome = match call.locked.take() {
        Some(locked) => {
            let outcome = run.in_transaction(call, locked);
            call.locked = Some(locked);
            outcome
        }
        None => loop {
            match run.with_own_locks(call, &engine)? {
                Some(outcome) => break outcome,
                None => run.vm.collect_large_garbage(),
            }
        },
    };
    let answered = match outcome {
        Outcome::Returned(result) => answer(call, run.vm, job, result, run.limit),
        Outcome::Answered(answered) => answered,
    };
    engine.scripts.busy.end_silent(call.w.id);
    answered
}

/// What all attempts to run one script share.
struct ScriptRun<'a> {
    job: &'a ScriptJob<'a>,
    invoke: Invoke<'a>,
    vm: &'a Vm,
    /// The buffer for the replies to the script's commands.
    reply: &'a mut Reply,
    first_keys: &'a [HashedKey<'a>],
    declared: &'a StripeSet,
    /// The state at the start of each attempt.
    state: ScriptState,
    /// The value of `reserve-shares scripts`, in bytes.
    limit: usize,
}

impl ScriptRun<'_> {
    /// Runs the script with the locks of an EXEC or of a transaction over nodes.
    fn in_transaction(&mut self, call: &mut ServerRequest<'_, '_>, locked: &mut Locked<'_>) -> Outcome {
        let (result, seen, _) = self.attempt(call, self.arguments(), locked);
        if (result.is_ok() || seen.used_undeclared_key) && call.session.remote.is_none() {
            self.job.learned.note(!seen.used_undeclared_key);
        }
        match (seen.restart, &mut call.w.command.transaction) {
            (Some(_), Some(transaction)) => {
                transaction.has_conflict = true;
                Outcome::Answered(Ok(Flow::Continue))
            }
            _ => Outcome::Returned(result),
        }
    }

    /// Locks the stripes, and runs the script once. Returns `None` if it must run again at once.
    fn with_own_locks(
        &mut self,
        call: &mut ServerRequest<'_, '_>,
        engine: &Engine,
    ) -> Result<Option<Outcome>, ServerError> {
        let (job, arguments, busy) = (self.job, self.arguments(), &engine.scripts.busy);
        // Only a client's script has a journal, without which it could not restart.
        let locks_all = !job.learned.is_declared() || call.w.source != Source::Clients;
        let stripes = if locks_all { &StripeSet::All } else { self.declared };
        let Some(mut locked) = engine.keyspace.lock_unless(stripes, &busy.flag) else {
            return Err(ServerError::new(busy.text_now()));
        };
        let requester = Requester::Script(call.session, &mut self.state);
        if let Err(denial) = admit(
            Moment::Locked(&locked),
            requester,
            call.w,
            call.entry,
            &job.command,
        ) {
            return Ok(Some(wait_or_fail(call, denial)));
        }
        slots::mark_admitted(call.w);
        // Read the clocks again, because the wait for the locks may have been long. The time then stays frozen until the
        // script ends.
        call.w.read_clocks();
        let change = Change::begin(call.w, ChangeKind::Transaction);
        let is_predictable = job.learned.is_certain();
        if call.w.router.is_some() && !is_predictable && may_meet_conflict(call) {
            tentative::begin(call.w);
        } else if self.state.may_write || (!locks_all && !is_predictable) {
            undo::begin(call.w);
        }
        let (result, seen, mut wrote) = self.attempt(call, arguments, &mut locked);
        if seen.used_undeclared_key || (result.is_ok() && job.learned.is_unknown()) {
            job.learned.note(!seen.used_undeclared_key);
        }
        if let Some(restart) = seen.restart {
            if call.w.command.is_tentative() {
                tentative::undo(call.w, &mut locked);
            } else if call.w.command.effects.journal.is_on() {
                undo::undo(call.w, &mut locked);
            }
            change.commit(call.w, &mut locked);
            return Ok(match restart {
                Restart::WithAllStripes => None,
                Restart::After(denial) => Some(wait_or_fail(call, denial)),
            });
        }
        if result.is_err() && undo::failure(call.w).is_some() {
            undo::undo(call.w, &mut locked);
            wrote = false;
        }
        // A receipt is logged with the writes, and contains the reply. Other replies are written without the locks.
        let outcome = match wrote && call.w.command.issuer.receipt.is_some() {
            true => Outcome::Answered(answer_now(call, self.vm, job, result, self.limit)),
            false => Outcome::Returned(result),
        };
        change.commit(call.w, &mut locked);
        if wrote || !self.first_keys.is_empty() {
            admit(
                Moment::Done { wrote },
                Requester::Any,
                call.w,
                call.entry,
                &job.command,
            )
            .map_err(refused)?;
        }
        Ok(Some(outcome))
    }

    fn arguments(&self) -> Result<Arguments, ScriptError> {
        self.vm.arguments(self.job.keys(), self.job.argv())
    }

    /// Calls the script. Returns its result, what it has done, and whether it has written.
    fn attempt(
        &mut self,
        call: &mut ServerRequest<'_, '_>,
        arguments: Result<Arguments, ScriptError>,
        locked: &mut Locked<'_>,
    ) -> (Result<ScriptReturn, ScriptError>, ScriptEffects, bool) {
        let (job, limit, db) = (self.job, self.limit, call.session.db);
        let engine = call.w.engine_handle();
        call.session.login.pin(true);
        let mut host = ScriptHost {
            rules: ScriptRules {
                kind: job.kind,
                name: job.name,
                command: job.command,
                key_arguments: FIRST_KEY..FIRST_KEY + job.keys,
                db,
                declared: self.declared,
                first_keys: self.first_keys,
                memory_limit: limit,
                are_keys_proven: job.learned.is_certain() && !self.state.in_exec,
            },
            state: ScriptState {
                is_restricted: !call.session.is_unrestricted(),
                ..self.state
            },
            session: call.session,
            w: call.w,
            locked,
            seen: ScriptEffects::default(),
            running: None,
            memory: engine.scripts.memory.start(self.vm.used_memory()),
            sorted_keys: Vec::new(),
            first_logged: None,
            logged_bytes: 0,
        };
        self.reply.set_limit(limit);
        self.reply.library_style = host.w.reply.library_style;
        std::mem::swap(&mut host.w.reply, self.reply);
        let first_limit = host.memory.update(self.vm.used_memory(), limit);
        let mut result =
            arguments.and_then(|arguments| (self.invoke)(self.vm, arguments, &mut host, first_limit));
        std::mem::swap(&mut host.w.reply, self.reply);
        if let Err(error) = &mut result {
            if error.text.ends_with(OUT_OF_MEMORY.as_bytes()) {
                host.fail_for_memory(&String::from_utf8_lossy(&error.text));
            } else if let Some(failure) = host.failure() {
                error.text = failure.into();
            }
        } else if host.seen.has_caught_memory_error
            && let Some(failure) = host.failure()
        {
            result = Err(ScriptError::new(&failure));
        }
        let (seen, wrote) = (std::mem::take(&mut host.seen), host.state.wrote);
        drop(host);
        call.w.command.unlogged = false;
        call.w.command.propagation.clear();
        call.session.login.pin(false);
        call.session.select(db);
        (result, seen, wrote)
    }
}

fn wait_or_fail(call: &mut ServerRequest<'_, '_>, denial: Denial) -> Outcome {
    let wait = call.session.wait_after(&denial);
    Outcome::Answered(wait.map(Flow::Wait).ok_or_else(|| refused(denial)))
}

fn refused(denial: Denial) -> ServerError {
    ServerError(denial.into_text())
}

/// Returns `true` if a script with undeclared keys may meet one that is held or on another node.
fn may_meet_conflict(call: &mut ServerRequest<'_, '_>) -> bool {
    let transactions = &call.session.engine.transactions;
    if call.session.sees_other_nodes(call.w) {
        transactions.note_use();
    }
    transactions.is_used() && !call.session.engine.role.is_replica()
}

/// A script that has ended.
enum Outcome {
    Returned(Result<ScriptReturn, ScriptError>),
    Answered(ServerResult),
}

/// Like [`answer`], but also writes an error to the reply buffer. The session later replaces it with the same text.
#[cold]
fn answer_now(
    call: &mut ServerRequest<'_, '_>,
    vm: &Vm,
    job: &ScriptJob<'_>,
    result: Result<ScriptReturn, ScriptError>,
    limit: usize,
) -> ServerResult {
    answer(call, vm, job, result, limit).inspect_err(|error| call.w.reply.error_bytes(error.0.as_bytes()))
}

fn answer(
    call: &mut ServerRequest<'_, '_>,
    vm: &Vm,
    job: &ScriptJob<'_>,
    result: Result<ScriptReturn, ScriptError>,
    limit: usize,
) -> ServerResult {
    let error = match result {
        Ok(answer) => {
            let most = call.session.engine.reply_limit(&call.session.client).min(limit);
            let w = &mut *call.w;
            let mut failed = false;
            vm.write(answer, &mut w.reply, most, &mut |text, is_counted| {
                failed = true;
                if !is_counted {
                    w.counters.errors += 1;
                    w.engine.stats.note_error(w.id, text);
                }
            });
            if failed {
                w.engine.stats.command(w.id, call.entry.id).fail();
            }
            return Ok(Flow::Continue);
        }
        Err(error) => error,
    };
    let mut text = error.text;
    if text.ends_with(OUT_OF_MEMORY.as_bytes()) {
        text.extend_from_slice(format!(" ('reserve-shares scripts' is {limit} bytes)").as_bytes());
    }
    text.extend_from_slice(format!(" script: {}", job.name).as_bytes());
    if let Some((source, line)) = error.place {
        text.extend_from_slice(format!(", on {source}:{line}.").as_bytes());
    }
    match String::from_utf8(text) {
        Ok(text) if !error.counted => Err(ServerError(text)),
        text => {
            let text = text.map_or_else(std::string::FromUtf8Error::into_bytes, String::into_bytes);
            call.w.reply.error_bytes(&text);
            call.w.engine.stats.command(call.w.id, call.entry.id).fail();
            if !error.counted {
                call.w.count_error(&text);
            }
            Ok(Flow::Continue)
        }
    }
}

/// Reloads this thread's functions if the libraries have changed.
pub fn refresh(engine: &Engine, local: &mut Local) {
    if local.vm.functions_version == engine.scripts.libraries.version() {
        return;
    }
    let set = engine.scripts.libraries.get();
    local.vm.clear_functions();
    for library in set.iter() {
        let functions = load(local, &library.code, true, LoadLimits::ACCEPTED);
        if let Err(error) = functions.and_then(|functions| local.vm.add_functions(functions)) {
            tracing::warn!(
                library = %String::from_utf8_lossy(&library.name),
                %error,
                "a library cannot be loaded on this thread"
            );
        }
    }
    local.vm.functions_version = set.version;
    local.libraries = set;
}

/// What a library's code may use while it loads.
#[derive(Clone, Copy)]
struct LoadLimits {
    /// 0 means no limit.
    bytes: usize,
    time: Duration,
}

impl LoadLimits {
    /// The time for a library that a client has sent, as in Redis.
    const NEW_LIBRARY_TIME: Duration = Duration::from_millis(500);
    /// The limits for a library that was accepted earlier, perhaps by a faster machine with more memory. Only a forged file
    /// should reach them.
    const ACCEPTED: Self = Self {
        bytes: 0,
        time: Duration::from_secs(60),
    };
}

/// Runs a library's code on this thread.
fn load(
    local: &Local,
    code: &[u8],
    quiet: bool,
    limits: LoadLimits,
) -> Result<Vec<Registered>, LibraryLoadError> {
    let header = library_header(code).map_err(|e| LibraryLoadError::Compile(e.to_string()))?;
    local
        .vm
        .load_library(header.body, limits.bytes, limits.time, &mut LoadingHost { quiet })
}

/// Runs the code of a library that was accepted earlier, to discover its functions. `reserve-shares scripts` does not apply,
/// because it may be lower now, or lower on this node.
///
/// # Errors
/// Returns an error if the code is not a valid library.
pub fn read_library(engine: &Engine, code: &[u8]) -> Result<Library, ServerError> {
    read_library_within(engine, code, LoadLimits::ACCEPTED)
}

/// Like [`read_library`], for a library that a client has sent.
///
/// # Errors
/// Returns an error if the code is not a valid library, or exceeds `reserve-shares scripts`.
pub fn read_new_library(w: &mut Worker, code: &[u8]) -> Result<Library, ServerError> {
    budget::room_to_compile(w, code).map_err(ServerError)?;
    let limits = LoadLimits {
        bytes: budget::limit(&w.engine),
        time: LoadLimits::NEW_LIBRARY_TIME,
    };
    read_library_within(&w.engine, code, limits).inspect_err(|error| {
        if error.0.contains(OUT_OF_MEMORY) {
            w.command.fail_transaction(&error.0);
        }
    })
}

/// Checks that every thread can load a client's `new` libraries, beside those of `kept` that they do not replace.
///
/// # Errors
/// Returns an error if the copies together would exceed `reserve-shares scripts`.
pub fn check_room_for_libraries(
    w: &mut Worker,
    new: &[Library],
    kept: &LibrarySet,
) -> Result<(), ServerError> {
    if w.source != Source::Clients {
        return Ok(());
    }
    let (limit, threads) = (budget::limit(&w.engine), w.engine.rows.io_threads);
    let all = kept.iter().map(Arc::as_ref).chain(new);
    let bytes_by_name: HashMap<_, _> = all.map(|library| (&library.name, library.lua_bytes)).collect();
    let bytes: usize = bytes_by_name.values().sum();
    if bytes * threads > limit {
        let error = format!(
            "ERR the libraries would take {bytes} bytes on each of {threads} threads, but 'reserve-shares scripts' is {limit} \
             bytes. Delete a library, or raise that share"
        );
        w.command.fail_transaction(&error);
        return Err(ServerError(error));
    }
    Ok(())
}

fn read_library_within(engine: &Engine, code: &[u8], limits: LoadLimits) -> Result<Library, ServerError> {
    let name = library_header(code)
        .map_err(|e| ServerError(format!("ERR {e}")))?
        .name
        .to_vec();
    // In the thread's own state, collecting older garbage would hide the library's size.
    let local = Local::new(&engine.scripts).map_err(ServerError)?;
    let before = local.vm.used_memory();
    let registered = load(&local, code, false, limits);
    local.vm.collect_large_garbage();
    let lua_bytes = local.vm.used_memory().saturating_sub(before);
    let function = |Registered {
                        name,
                        description,
                        flags,
                        ..
                    }: Registered| {
        Arc::new(Function {
            name,
            description,
            flags,
            learned: Learned::default(),
        })
    };
    let registered = registered.map_err(|e| ServerError(format!("ERR {e}")))?;
    Ok(Library {
        name,
        code: code.to_vec(),
        lua_bytes,
        _counted: DataBytes::new(code.len()),
        functions: registered.into_iter().map(function).collect(),
    })
}
