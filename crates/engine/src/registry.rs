//! The command table: data commands from the commands crate, plus the server's own. It is built once from the
//! declarations, and all code that lists commands uses it. Clients see the names assigned by `rename-command`.

use std::collections::HashMap;
use std::sync::OnceLock;

use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::Handler;
use holdfast_commands::spec::KeyFlags;
use holdfast_commands::spec::{BeginSearch, Find, Flags, LinkUse, Spec};
use holdfast_resp::Frame;
use holdfast_scripting::ScriptFlags;
use holdfast_storage::encoding::table::keys_equal;

use crate::observe::runs_script;

/// The declaration of a server command. Unlike a data command, it needs more than its keys: the session, and the state
/// of a service such as search. `H` is the type of that service's handlers.
#[derive(Debug)]
pub struct ServiceCommand<H> {
    /// The command's name, arguments and flags.
    pub spec: &'static Spec,
    /// What the running time grows with.
    pub cost: Cost,
    /// The command's implementation.
    pub run: Action<H>,
}

/// Tells whether a server command has its own handler or only has subcommands.
#[derive(Clone, Copy, Debug)]
pub enum Action<H> {
    /// The command has this handler. It writes exactly one reply.
    Server(H),
    /// The command only groups subcommands.
    Container,
}

/// How a command is run.
#[derive(Clone, Copy, Debug)]
pub enum Run {
    /// A data command, whose handler runs on locked stripes.
    Data(Handler),
    /// A server command, whose handler has access to the session.
    Server(u16),
    /// A container command. Only its subcommands can run.
    Container,
}

/// How to determine which stripes a command locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPlan {
    /// The command has no keys.
    None,
    /// The command has exactly one key. The value is the key's argument index.
    One(u8),
    /// The keys are found with the command's key specs.
    Specs,
    /// The command locks all stripes.
    All,
    /// The command visits the stripes in turn and locks only one at a time.
    StripeByStripe,
}

/// One command, or one subcommand.
#[derive(Clone, Debug)]
pub struct CommandEntry {
    /// The command's declaration.
    pub spec: &'static Spec,
    /// `spec.flags`, unless the entry comes from [`Self::for_script`].
    flags: Flags,
    /// How the command runs.
    pub run: Run,
    /// How to find the stripes that the command must lock.
    pub keys: KeyPlan,
    /// A copy of `spec.element`.
    pub element: Option<u8>,
    /// True if the watchdog's report of a stalled thread should name the command's key.
    pub may_take_long: bool,
    /// What the running time grows with.
    pub cost: Cost,
    /// A copy of [`Cost::depends_on_values`], which is cheaper to test for each command.
    pub may_narrow: bool,
    /// False if `spec.links` is [`LinkUse::Never`].
    pub may_use_links: bool,
    /// True if the reply may be the only copy of what the command removes or marks as delivered, as with LPOP.
    pub hands_out_data: bool,
    /// The command's index in the statistics tables. Ids start at 0 and have no gaps.
    pub id: usize,
    /// Subcommands, sorted by name.
    pub subs: Vec<&'static CommandEntry>,
    /// For a command that runs a script: one copy of this entry for each subset of [`SCRIPT_FLAGS`]. Bit `n` of the
    /// index stands for flag `n`.
    script_forms: Vec<CommandEntry>,
}

/// The command flags that a script's own flags decide.
const SCRIPT_FLAGS: [Flags; 3] = [Flags::WRITE, Flags::DENYOOM, Flags::STALE];

impl CommandEntry {
    /// Returns `true` if the command is declared with this flag.
    #[inline]
    pub fn is(&self, flag: Flags) -> bool {
        self.flags.has(flag)
    }

    /// Returns `true` if the command has at least one of these flags.
    #[inline]
    pub fn is_any(&self, flags: Flags) -> bool {
        self.flags.any(flags)
    }

    /// Returns `true` if the command may add to the replication log. A write pause applies to these commands.
    #[inline]
    pub fn may_replicate(&self) -> bool {
        self.is_any(Flags::WRITE.or(Flags::MAY_REPLICATE))
    }

    /// Returns `true` if the command reads or changes whole databases, like KEYS and FLUSHALL.
    pub fn uses_all_keys(&self) -> bool {
        matches!(
            (self.run, self.keys),
            (Run::Data(_), KeyPlan::All | KeyPlan::StripeByStripe)
        ) && self.spec.keys.is_empty()
    }

    /// Returns this command, such as EVAL, with the flags that follow from its script's flags. Admission then treats a
    /// script that may write like any write command, and a `no-writes` script like a read.
    pub fn for_script(&'static self, script: ScriptFlags) -> &'static Self {
        if script.has(ScriptFlags::COMPAT) {
            return self;
        }
        let writes = !script.has(ScriptFlags::NO_WRITES);
        let needs_memory = writes && !script.has(ScriptFlags::ALLOW_OOM);
        let allows_stale = script.has(ScriptFlags::ALLOW_STALE);
        let index = usize::from(writes) | usize::from(needs_memory) << 1 | usize::from(allows_stale) << 2;
        self.script_forms.get(index).unwrap_or(self)
    }

    fn with_script_forms(mut self) -> Self {
        let form = |index: usize| {
            let mut flags = self.flags.without(Flags::MAY_REPLICATE.or(Flags::STALE));
            for (bit, flag) in SCRIPT_FLAGS.into_iter().enumerate() {
                if index >> bit & 1 == 1 {
                    flags = flags.or(flag);
                }
            }
            Self {
                flags,
                ..self.clone()
            }
        };
        if runs_script(&self) {
            self.script_forms = (0..1 << SCRIPT_FLAGS.len()).map(form).collect();
        }
        self
    }

    /// Guesses the indexes of the key arguments, given the argument count `argc`. The guess can be wrong, so use it
    /// only for work that is optional, such as prefetching and hashing in advance.
    pub fn likely_keys(&self, argc: usize) -> impl Iterator<Item = usize> {
        let (first, step, count) = match self.spec.keys.first().map(|spec| (spec.begin, spec.find)) {
            Some((BeginSearch::Index(first), Find::Range { last: -1, step, .. })) => (first, step, argc),
            Some((BeginSearch::Index(first), Find::Range { .. })) => (first, 1, 1),
            Some((BeginSearch::Index(begin), Find::KeyNum { first, .. })) => (begin + first, 1, 1),
            Some(_) | None => (0, 1, 0),
        };
        (usize::from(first)..argc).step_by(step.max(1).into()).take(count)
    }

    /// Returns `true` if the command is allowed in an AOF or a replication stream. Other commands appear only in an
    /// invalid log. They must not be replayed, because they could block, deadlock or exit the process.
    pub fn may_be_logged(&self) -> bool {
        match self.run {
            Run::Data(_) => true,
            Run::Server(_) => self.is(Flags::LOGGED),
            Run::Container => false,
        }
    }

    /// Returns the name without the parent command's prefix: `list` for `client|list`.
    pub fn short_name(&self) -> &'static str {
        self.spec.name.rsplit('|').next().unwrap_or(self.spec.name)
    }
}

/// Why a command could not be found.
#[derive(Debug, PartialEq, Eq)]
pub enum LookupError {
    /// No such command.
    Unknown,
    /// The parent command exists, but it has no such subcommand.
    UnknownSub(&'static str),
}

type Names = HashMap<&'static [u8], &'static CommandEntry, foldhash::fast::FixedState>;

/// Why a `rename-command` directive is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenameError {
    /// No command has the old name.
    #[error("No such command in rename-command: '{0}'")]
    Unknown(String),
    /// Another command already has the new name.
    #[error("Target command name already exists: '{0}'")]
    Taken(String),
    /// The new name is too long.
    #[error("The new name in rename-command is longer than {MAX_NAME_BYTES} bytes: '{0}'")]
    Long(String),
    /// Commands have already been renamed.
    #[error("commands can be renamed only once")]
    Late,
}

/// The command table.
#[derive(Debug)]
pub struct Registry {
    /// Commands by declared name.
    by_name: Names,
    /// A map from the names that clients use to commands. Set only if `rename-command` is configured.
    renamed: OnceLock<Names>,
    /// Top-level commands, sorted by name.
    top: Vec<&'static CommandEntry>,
    /// The commands of the sentinel port, by name. Other clients and ACL rules do not know them.
    sentinel: Names,
    /// Commands and subcommands, indexed by id. Those of the sentinel port come last.
    by_id: Vec<&'static CommandEntry>,
}

/// Maximum length of a command name in bytes, including names from `rename-command`.
const MAX_NAME_BYTES: usize = 64;

static REGISTRY: OnceLock<Registry> = OnceLock::new();

impl Registry {
    /// Returns the process-wide registry.
    #[inline]
    pub fn get() -> &'static Self {
        REGISTRY.get().expect("the commands are installed at startup")
    }

    /// Builds the process-wide registry from the data commands and `server_commands`. Later calls return the same
    /// registry.
    pub fn install(server_commands: impl IntoIterator<Item = (&'static Spec, Cost, Run)>) -> &'static Self {
        REGISTRY.get_or_init(|| Self::build(server_commands))
    }

    /// Applies the `rename-command` lines. An empty new name disables a command. Called once, before any client
    /// connects.
    ///
    /// ACL rules use the original names, so the rules may be loaded before this call. Commands in a log may use either
    /// name (see [`Registry::resolve_logged`]).
    ///
    /// # Errors
    /// See [`RenameError`].
    pub fn rename<'w>(&self, lines: impl Iterator<Item = &'w [Vec<u8>]>) -> Result<(), RenameError> {
        let mut lines = lines.peekable();
        if lines.peek().is_none() {
            return Ok(());
        }
        let mut called = self.by_name.clone();
        for line in lines {
            if let [old, new] = line {
                rename_one(&mut called, old, new)?;
            }
        }
        self.renamed.set(called).map_err(|_| RenameError::Late)
    }

    #[inline]
    fn called(&self) -> &Names {
        self.renamed.get().unwrap_or(&self.by_name)
    }

    fn build(server_commands: impl IntoIterator<Item = (&'static Spec, Cost, Run)>) -> Self {
        let mut specs: Vec<(&'static Spec, Cost, Run)> = holdfast_commands::all()
            .map(|c| (c.spec, c.cost, Run::Data(c.run)))
            .collect();
        specs.extend(server_commands);
        let is_for_sentinel = |spec: &Spec| spec.flags.has(Flags::ONLY_SENTINEL);
        specs.sort_by_key(|(s, ..)| (is_for_sentinel(s), s.name));
        let mut by_id: Vec<&'static CommandEntry> = Vec::new();
        let mut entry = |spec: &'static Spec, cost: Cost, run, subs| {
            let entry = CommandEntry {
                spec,
                flags: spec.flags,
                run,
                keys: key_plan(spec),
                element: spec.element,
                cost,
                may_narrow: cost.depends_on_values(),
                may_use_links: spec.links != LinkUse::Never,
                hands_out_data: spec.flags.has(Flags::NEEDS_KEY)
                    || spec
                        .keys
                        .iter()
                        .any(|key| key.flags.has(KeyFlags::ACCESS.or(KeyFlags::DELETE))),
                may_take_long: !spec.flags.has(Flags::FAST) && !matches!(cost, Cost::Constant),
                id: by_id.len(),
                subs,
                script_forms: Vec::new(),
            };
            let entry = &*Box::leak(Box::new(entry.with_script_forms()));
            by_id.push(entry);
            entry
        };
        let (mut by_name, mut sentinel) = (Names::default(), Names::default());
        let mut top = Vec::new();
        for &(spec, cost, run) in specs.iter().filter(|(s, ..)| !s.name.contains('|')) {
            let prefix = format!("{}|", spec.name);
            let subs = specs
                .iter()
                .filter(|(s, ..)| s.name.starts_with(&prefix) && is_for_sentinel(s) == is_for_sentinel(spec))
                .map(|&(s, c, r)| entry(s, c, r, Vec::new()))
                .collect();
            let e = entry(spec, cost, run, subs);
            if is_for_sentinel(spec) {
                sentinel.insert(spec.name.as_bytes(), e);
            } else {
                by_name.insert(spec.name.as_bytes(), e);
                top.push(e);
            }
        }
        Self {
            renamed: OnceLock::new(),
            by_name,
            top,
            sentinel,
            by_id,
        }
    }

    /// Returns the top-level commands.
    pub fn top(&self) -> &[&'static CommandEntry] {
        &self.top
    }

    /// Returns all commands and subcommands.
    pub fn all(&self) -> impl Iterator<Item = &'static CommandEntry> {
        self.top
            .iter()
            .flat_map(|e| std::iter::once(*e).chain(e.subs.iter().copied()))
    }

    /// Returns the number of commands and subcommands. All ids are less than this.
    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the command or subcommand with this id.
    pub fn by_id(&self, id: usize) -> Option<&'static CommandEntry> {
        self.by_id.get(id).copied()
    }

    /// Returns the commands and subcommands that clients may call.
    pub fn offered(&self) -> impl Iterator<Item = &'static CommandEntry> {
        let is_called = |e: &&&'static CommandEntry| self.called().values().any(|called| called.id == e.id);
        self.top
            .iter()
            .filter(is_called)
            .flat_map(|e| std::iter::once(*e).chain(e.subs.iter().copied()))
    }

    /// Finds a top-level command by its declared name, ignoring case.
    pub fn find(&self, name: &[u8]) -> Option<&'static CommandEntry> {
        find_by_name(&self.by_name, name)
    }

    /// Finds a top-level command by the name that clients use, ignoring case.
    pub fn find_called(&self, name: &[u8]) -> Option<&'static CommandEntry> {
        find_by_name(self.called(), name)
    }

    /// Finds a command by `name` or `container|sub`.
    pub fn find_full(&self, name: &[u8]) -> Option<&'static CommandEntry> {
        match name.iter().position(|&b| b == b'|') {
            None => self.find(name),
            Some(at) => find_sub(self.find(&name[..at])?, &name[at + 1..]),
        }
    }

    /// Looks up the command or subcommand for a client's request.
    #[inline]
    pub fn resolve(&self, frame: &Frame<'_>) -> Result<&'static CommandEntry, LookupError> {
        resolve_in(self.called(), frame)
    }

    /// Looks up the command or subcommand for a request on the sentinel port.
    pub(crate) fn resolve_for_sentinel(
        &self,
        frame: &Frame<'_>,
    ) -> Result<&'static CommandEntry, LookupError> {
        resolve_in(&self.sentinel, frame)
    }

    /// Looks up the next command in a pipeline. Returns `None` if it is unknown. Pipelines often repeat one command, so
    /// `previous` caches the last lookup.
    #[inline(always)]
    pub(crate) fn resolve_next<'f>(
        &self,
        frame: &Frame<'f>,
        previous: &mut (&'f [u8], Option<&'static CommandEntry>),
    ) -> Option<&'static CommandEntry> {
        let name = frame.name();
        if !keys_equal(name, previous.0) {
            *previous = (name, find_by_name(self.called(), name));
        }
        resolve_sub(previous.1?, frame).ok()
    }

    /// Looks up a command that was read from a file or received from a primary. A renamed command is found under both
    /// its names, because the log can contain either. Clients use the new name, and commands that the server generates
    /// use the original name.
    #[inline]
    pub fn resolve_logged(&self, frame: &Frame<'_>) -> Result<&'static CommandEntry, LookupError> {
        resolve_in(self.called(), frame).or_else(|_| resolve_in(&self.by_name, frame))
    }
}

fn rename_one(called: &mut Names, old: &[u8], new: &[u8]) -> Result<(), RenameError> {
    let shown = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    let entry = called.remove(&*old.to_ascii_lowercase());
    let entry = entry.ok_or_else(|| RenameError::Unknown(shown(old)))?;
    if new.is_empty() {
        return Ok(());
    }
    let name: &'static [u8] = Vec::leak(new.to_ascii_lowercase());
    if name.len() > MAX_NAME_BYTES {
        return Err(RenameError::Long(shown(new)));
    }
    if called.insert(name, entry).is_some() {
        return Err(RenameError::Taken(shown(new)));
    }
    Ok(())
}

#[inline]
fn find_by_name(names: &Names, name: &[u8]) -> Option<&'static CommandEntry> {
    let mut lower = [0u8; MAX_NAME_BYTES];
    let lower = lower.get_mut(..name.len())?;
    for (to, from) in lower.iter_mut().zip(name) {
        *to = from.to_ascii_lowercase();
    }
    names.get(&*lower).copied()
}

#[inline]
fn resolve_in(names: &Names, frame: &Frame<'_>) -> Result<&'static CommandEntry, LookupError> {
    resolve_sub(
        find_by_name(names, frame.name()).ok_or(LookupError::Unknown)?,
        frame,
    )
}

#[inline(always)]
fn resolve_sub(
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
) -> Result<&'static CommandEntry, LookupError> {
    if entry.subs.is_empty() {
        return Ok(entry);
    }
    match frame.get(1) {
        None => Ok(entry),
        Some(sub) => match find_sub(entry, sub) {
            Some(e) => Ok(e),
            None => Err(LookupError::UnknownSub(entry.spec.name)),
        },
    }
}

fn find_sub(container: &'static CommandEntry, name: &[u8]) -> Option<&'static CommandEntry> {
    container
        .subs
        .iter()
        .copied()
        .find(|e| e.short_name().as_bytes().eq_ignore_ascii_case(name))
}

fn key_plan(spec: &Spec) -> KeyPlan {
    if spec.flags.has(Flags::ALL_STRIPES) {
        return KeyPlan::All;
    }
    if spec.flags.has(Flags::STRIPE_BY_STRIPE) {
        return KeyPlan::StripeByStripe;
    }
    match spec.keys {
        [] => KeyPlan::None,
        [k] => match (k.begin, k.find) {
            (BeginSearch::Index(i), Find::Range { last: 0, .. }) => KeyPlan::One(i),
            _ => KeyPlan::Specs,
        },
        _ => KeyPlan::Specs,
    }
}

/// Returns `true` if the command needs all stripes locked. This is the default for server commands, because INFO,
/// DEBUG, MEMORY and others may access any data.
pub fn locks_all_stripes(entry: &CommandEntry) -> bool {
    match (entry.run, entry.keys) {
        (Run::Server(_), _) => !entry.is(Flags::NO_STRIPES),
        (_, KeyPlan::All | KeyPlan::StripeByStripe) => true,
        (Run::Data(_) | Run::Container, KeyPlan::None | KeyPlan::One(_) | KeyPlan::Specs) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_can_be_renamed() {
        let registry = Registry::build([]);
        let mut names = registry.by_name.clone();
        let hidden = b"B840FC02d524045429941cc15f59e41cb7be6c52";
        let word = |text: &[u8]| text.to_vec();
        let lines = [
            [word(b"flushall"), word(b"")],
            [word(b"Keys"), word(hidden)],
            [word(b"GET"), word(b"keys")],
        ];
        let lines = || lines.iter().map(|line| &line[..]);
        assert!(
            registry.find(b"get").is_some(),
            "an ACL rule may name a command before"
        );
        registry.rename(lines()).unwrap();
        assert_eq!(registry.rename(lines()), Err(RenameError::Late));
        let called = |name: &[u8]| find_by_name(registry.called(), name).map(|e| e.spec.name);
        assert_eq!(called(b"FLUSHALL"), None);
        assert_eq!(called(hidden), Some("keys"));
        assert_eq!(called(b"KEYS"), Some("get"));
        assert_eq!(registry.find(b"flushall").map(|e| e.spec.name), Some("flushall"));
        assert!(registry.offered().all(|e| e.spec.name != "flushall"));
        rename_one(&mut names, b"get", b"").unwrap();
        let unknown = RenameError::Unknown("get".to_owned());
        assert_eq!(rename_one(&mut names, b"get", b"x"), Err(unknown));
        let taken = RenameError::Taken("SET".to_owned());
        assert_eq!(rename_one(&mut names, b"del", b"SET"), Err(taken));
        let long = rename_one(&mut names, b"incr", &[b'x'; MAX_NAME_BYTES + 1]);
        assert!(matches!(long, Err(RenameError::Long(_))));
    }
}
