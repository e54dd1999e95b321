//! The per-thread Lua state and its compiled scripts. Script sources are shared by all threads, but each Lua state
//! compiles its own copy.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_base_memory::reserve;
use holdfast_resp::{Proto, Reply};
use holdfast_scripting::{Compiled, Vm, VmOptions};

use super::cache::{Script, Sha};
use super::libraries::LibrarySet;
use super::{Scripts, budget};
use crate::REDIS_VERSION;
use crate::worker::Worker;

/// Maximum number of compiled scripts per thread. The cache is cleared when it is full.
const MAX_COMPILED_SCRIPTS: usize = 1024;
/// Maximum memory of a thread's compiled scripts, in bytes. A larger script is compiled for each run.
const MAX_COMPILED_BYTES: usize = 8 << 20;
/// The buffer `Local::reply` is freed after use if it is larger than this many bytes.
const MAX_KEPT_REPLY_BYTES: usize = 128 << 10;

/// A thread's Lua state and compiled scripts.
#[derive(Debug)]
pub struct Local {
    /// The Lua state.
    pub vm: Vm,
    /// The libraries loaded into this state.
    pub libraries: Arc<LibrarySet>,
    /// Buffer for the replies to the commands that a script calls.
    pub reply: Reply,
    by_source: HashMap<u64, Rc<CompiledScript>, foldhash::fast::FixedState>,
    by_sha: HashMap<Sha, Rc<CompiledScript>, foldhash::fast::FixedState>,
    /// Total source length of the compiled scripts, in bytes.
    compiled_bytes: usize,
    hasher: foldhash::fast::RandomState,
    reported: ReportedMemory,
}

/// Returns the memory of all threads' Lua states in bytes, as of their last scripts.
pub fn lua_memory() -> usize {
    LUA_BYTES.load(Ordering::Relaxed)
}

static LUA_BYTES: AtomicUsize = AtomicUsize::new(0);

/// A thread updates [`LUA_BYTES`] only if its state has changed by this many bytes, because all threads share it.
const REPORT_STEP_BYTES: usize = 16 << 10;

/// One state's part of [`LUA_BYTES`].
#[derive(Debug, Default)]
struct ReportedMemory(usize);

impl ReportedMemory {
    fn update(&mut self, bytes: usize) {
        if bytes.abs_diff(self.0) >= REPORT_STEP_BYTES {
            let before = std::mem::replace(&mut self.0, bytes);
            LUA_BYTES.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }
}

impl Drop for ReportedMemory {
    fn drop(&mut self) {
        LUA_BYTES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

/// A script with its compiled code for this thread. Callers share it through an `Rc`, because all threads would contend
/// for the reference count of `script`.
#[derive(Clone, Debug)]
pub struct CompiledScript {
    /// The script.
    pub script: Arc<Script>,
    /// The compiled code.
    pub code: Compiled,
}

thread_local! {
    static LOCAL: RefCell<Option<Box<Local>>> = const { RefCell::new(None) };
}

impl Local {
    pub(super) fn new(scripts: &Scripts) -> Result<Self, String> {
        let vm = Vm::new(VmOptions {
            version: REDIS_VERSION,
            version_num: version_num(),
            cjson: Arc::clone(&scripts.cjson),
        });
        Ok(Self {
            vm: vm.map_err(|e| format!("ERR failed to create a Lua state: {e}"))?,
            libraries: Arc::default(),
            reply: Reply::new(Vec::new(), Proto::Resp2),
            by_source: HashMap::default(),
            by_sha: HashMap::default(),
            compiled_bytes: 0,
            hasher: foldhash::fast::RandomState::default(),
            reported: ReportedMemory::default(),
        })
    }

    /// Takes this thread's Lua state. Creates a new state on first use, or if a panic destroyed the previous one. The
    /// caller must put it back with [`Local::give_back`].
    ///
    /// # Errors
    /// Returns an error reply if Lua cannot be started.
    pub fn take(scripts: &Scripts) -> Result<Box<Self>, String> {
        match LOCAL.with_borrow_mut(Option::take) {
            Some(local) => Ok(local),
            None => Self::new(scripts).map(Box::new),
        }
    }

    /// Calls `read` with this thread's state, if the thread has one and is not running a script.
    pub(super) fn peek<T>(read: impl FnOnce(&Self) -> Option<T>) -> Option<T> {
        LOCAL.with_borrow(|local| read(local.as_deref()?))
    }

    /// Puts back the state obtained from [`Local::take`].
    pub fn give_back(mut self: Box<Self>) {
        self.reply.clear_and_shrink(MAX_KEPT_REPLY_BYTES);
        self.vm.collect_large_garbage();
        self.reported.update(self.vm.used_memory());
        LOCAL.with_borrow_mut(|l| *l = Some(self));
    }

    /// Returns a fast hash of a script's source. It lets the script be looked up without computing its SHA1 digest.
    pub fn hash(&self, source: &[u8]) -> u64 {
        self.hasher.hash_one(source)
    }

    /// Finds the script with the given source among this thread's compiled scripts.
    pub fn by_source(&self, hash: u64, source: &[u8]) -> Option<&Rc<CompiledScript>> {
        let loaded = self.by_source.get(&hash)?;
        (*loaded.script.source == *source && loaded.script.is_alive()).then_some(loaded)
    }

    /// Finds the script with the given digest among this thread's compiled scripts.
    pub fn by_sha(&self, sha: &Sha) -> Option<&Rc<CompiledScript>> {
        self.by_sha.get(sha).filter(|l| l.script.is_alive())
    }

    /// Compiles a script, and caches the result.
    ///
    /// # Errors
    /// Returns an error reply if the source is invalid, or needs too much memory.
    pub fn compile(&mut self, w: &mut Worker, script: Arc<Script>) -> Result<Rc<CompiledScript>, String> {
        budget::room_to_compile(w, script.body())?;
        let code = self
            .vm
            .compile(script.body())
            .map_err(|text| format!("ERR Error compiling script (new function): {text}"))?;
        let loaded = Rc::new(CompiledScript { script, code });
        self.keep(&loaded);
        Ok(loaded)
    }

    /// Caches a script's compiled code.
    pub fn keep(&mut self, loaded: &Rc<CompiledScript>) {
        let bytes = loaded.code.bytes().max(loaded.script.source.len());
        let max_bytes = reserve::scaled(MAX_COMPILED_BYTES);
        if bytes > max_bytes {
            return;
        }
        if !self.by_sha.contains_key(&loaded.script.sha) {
            self.compiled_bytes += bytes;
        }
        if self.by_sha.len() >= MAX_COMPILED_SCRIPTS || self.compiled_bytes > max_bytes {
            self.compiled_bytes = bytes;
            self.by_sha.clear();
            self.by_source.clear();
        }
        let hash = self.hash(&loaded.script.source);
        self.by_source.insert(hash, Rc::clone(loaded));
        self.by_sha.insert(loaded.script.sha, Rc::clone(loaded));
    }
}

/// Returns `REDIS_VERSION` as a number, with one byte per component.
fn version_num() -> u32 {
    REDIS_VERSION
        .split('.')
        .fold(0, |n, part| n << 8 | part.parse::<u32>().unwrap_or(0))
}
