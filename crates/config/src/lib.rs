//! The configuration: a table with one row per directive, and the current values.
//!
//! ```text
//! params.rs   the rows                     value.rs, composite.rs, rules.rs   arguments <-> values
//! file.rs     redis.conf -> Settings       command_line.rs                    arguments -> Invocation
//! kinds.rs    values -> Rust types         access.rs                          values that need more than a row
//! lib.rs      Settings -> Config           rewrite.rs, sample.rs              values -> text
//! ```
//!
//! All threads share `Config`. Numbers, booleans and choices are atomics, so commands read their limits without
//! locking. Text values use a lock that is held only long enough to clone an `Arc`. This crate does not know the
//! effects of a change (listening on another port, closing clients): the layers above add them to an [`Update`].

#![forbid(unsafe_code)]

mod access;
mod choices;
mod command_line;
mod composite;
mod environment;
mod file;
mod kinds;
mod params;
mod rewrite;
mod row;
mod rules;
mod sample;
mod set;
mod shares;
mod spelling;
mod value;
mod version;
mod words;

#[cfg(test)]
mod file_tests;
#[cfg(test)]
mod oracle_tests;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use holdfast_base_memory::reserve::Share;
use holdfast_storage::glob;
use parking_lot::{Mutex, RwLock};

pub use choices::{
    AclPubsubDefault, Appendfsync, ClusterVoting, DisklessLoad, EndpointType, Guard, Keyword, LogFormat,
    LogLevel, LogTimestampFormat, MaxmemoryPolicy, ModuleCompatibility, OomScoreAdj, PropagationErrors,
    RdbCompression, RdbDialect, ReplCompression, ReplicationAcks, SHUTDOWN_FAILOVER, SHUTDOWN_FORCE,
    SHUTDOWN_NOSAVE, SHUTDOWN_NOW, SHUTDOWN_SAFE, SHUTDOWN_SAVE, Sanitize, SearchOnTimeout, Supervised,
    SyslogFacility, TlsAuthClients, TlsUserField,
};
pub use command_line::{Invocation, parse_command_line};
pub use composite::{OutputClass, OutputLimit, SavePoint, events};
pub use file::{ConfigError, Settings, UserCheck};
pub use params::{PARAMS, Param};
pub use rewrite::replace_file;
pub use rewrite::{CurrentUsers, RewriteError, UserLine};
pub use row::{Choice, Directive, DirectiveKind, Mutability, Rule, Scope, Status};
pub use sample::sample_conf;
pub use set::{SetError, Update};
pub use spelling::closest_name;
pub use value::{ConfigValue, ValueError, memory as parse_memory};
pub use version::{BUILD_ID, GIT_SHA, REDIS_VERSION, version_line};

/// The current configuration values, shared by all threads through an `Arc`.
///
/// ```text
/// ints  [AtomicI64; rows]          numbers, booleans, choices, flags; 0 for text directives
/// texts [RwLock<Arc<[u8]>>; rows]  text values; empty for numeric directives
/// limits                           a numeric copy of client-output-buffer-limit
/// shares                           a numeric copy of reserve-shares
/// ```
pub struct Config {
    ints: Box<[AtomicI64]>,
    texts: Box<[RwLock<Arc<[u8]>>]>,
    limits: [[AtomicU64; 3]; 3],
    shares: [AtomicU64; Share::ALL.len()],
    /// The arguments of directives that can only be given at startup, such as `rename-command` and `user`.
    lines: Vec<(Param, Vec<Vec<u8>>)>,
    /// Names of the directives that were given at startup but have no effect.
    unused: BTreeSet<&'static str>,
    module_directives: BTreeSet<String>,
    /// The default values, before any file was read. The default of `dir` is the directory in which the process
    /// started.
    defaults: Vec<ConfigValue>,
    /// The secrets that environment variables have set.
    environment: Vec<(Param, Vec<u8>)>,
    /// Absolute path of the file the server was started with.
    file: Option<PathBuf>,
    version: AtomicU64,
    /// Held while values are stored, so that CONFIG REWRITE sees all of a change or none of it.
    writer: Mutex<()>,
    /// Held for a whole [`Update`], so that effects are applied in the same order as their values.
    updating: Mutex<()>,
}

impl std::fmt::Debug for Config {
    /// Omits the values, because they include passwords.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Config")
            .field("file", &self.file)
            .field("version", &self.version)
            .finish_non_exhaustive()
    }
}

impl Default for Config {
    fn default() -> Self {
        Config::from_settings(Settings::default())
    }
}

impl Config {
    /// Builds the configuration from the merged file and command line settings.
    pub fn from_settings(settings: Settings) -> Self {
        let config = Config {
            ints: Param::ALL.iter().map(|_| AtomicI64::new(0)).collect(),
            texts: Param::ALL
                .iter()
                .map(|_| RwLock::new(Arc::from(&b""[..])))
                .collect(),
            limits: Default::default(),
            shares: Default::default(),
            lines: settings.lines,
            unused: settings.unused,
            module_directives: settings.module_directives,
            defaults: settings.defaults,
            environment: settings.environment,
            file: settings.file,
            version: AtomicU64::new(0),
            writer: Mutex::new(()),
            updating: Mutex::new(()),
        };
        for (&param, value) in Param::ALL.iter().zip(&settings.values) {
            config.put(param, value);
        }
        config
    }

    /// Returns the stored form of a number, a boolean, a choice or a set of flags. Other crates use the typed methods
    /// that the table generates.
    #[inline]
    fn int(&self, param: Param) -> i64 {
        self.ints[param as usize].load(Ordering::Relaxed)
    }

    /// Returns the stored form of any other value.
    fn text(&self, param: Param) -> Arc<[u8]> {
        self.texts[param as usize].read().clone()
    }

    /// Returns a directive's value as CONFIG GET prints it.
    pub fn print(&self, param: Param) -> Vec<u8> {
        value::print(param.row(), &self.value(param))
    }

    /// Returns the number of configuration changes since startup. Workers poll it to know when to refresh derived data.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the absolute path of the file the server was started with.
    pub fn file(&self) -> Option<&std::path::Path> {
        self.file.as_deref()
    }

    /// Returns the ignored directives that are set to a non-default value, as (name, reason for ignoring) pairs. The
    /// server lists them in one warning at startup.
    pub fn ignored(&self) -> Vec<(&'static str, &'static str)> {
        let entry = |&param: &Param| Some((param.name(), self.why_ignored(param)?));
        Param::ALL.iter().filter_map(entry).collect()
    }

    /// Returns the reason why a directive's value is ignored. Returns `None` if the value takes effect or is the
    /// default.
    pub fn why_ignored(&self, param: Param) -> Option<&'static str> {
        if param == Param::ClusterSlotStatsEnabled && self.print(param).ends_with(b"mem") {
            return Some("memory is not tracked per slot");
        }
        match param.row().status {
            Status::Used => None,
            Status::Ignored(reason) => (!self.is_default(param)).then_some(reason),
        }
    }

    /// Returns the directives that were given at startup and have no effect, but that [`Config::ignored`] does not
    /// list. There are two kinds: obsolete directives, and unsupported directives that have their default value.
    pub fn ignored_defaults(&self) -> Vec<&'static str> {
        let is_default =
            |name: &&str| Param::find(name.as_bytes()).is_none_or(|param| self.is_default(param));
        self.unused.iter().copied().filter(is_default).collect()
    }

    /// Returns the directives of Redis's and Valkey's modules that were given at startup, and that Holdfast does not
    /// have.
    pub fn ignored_module_directives(&self) -> Vec<&str> {
        self.module_directives.iter().map(String::as_str).collect()
    }

    /// Returns `true` if a directive has its default value.
    pub fn is_default(&self, param: Param) -> bool {
        self.value(param) == self.defaults[param as usize]
    }

    /// Returns the name-value pairs for CONFIG GET, as Redis 7.0.15 does.
    ///
    /// A pattern without `*`, `?` or `[` is an exact name. Hidden directives can be read this way. An exact name is
    /// returned as the client typed it, including its case. A directive and its alias are separate results. Duplicate
    /// names are removed, ignoring case.
    pub fn get(&self, patterns: &[&[u8]]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut found: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        let mut push = |name: &[u8], param: Param| {
            if !found.iter().any(|(known, _)| known.eq_ignore_ascii_case(name)) {
                let value = self.print(param);
                let is_redacted = param.row().write_only && !value.is_empty();
                found.push((
                    name.to_vec(),
                    if is_redacted {
                        b"(redacted)".to_vec()
                    } else {
                        value
                    },
                ));
            }
        };
        for &pattern in patterns {
            if !pattern.iter().any(|byte| matches!(byte, b'*' | b'?' | b'[')) {
                if let Some(param) = Param::find(pattern).filter(|param| !param.row().kind.is_file_only()) {
                    push(pattern, param);
                }
                continue;
            }
            for &param in Param::ALL {
                let row = param.row();
                if row.hidden || row.kind.is_file_only() {
                    continue;
                }
                for name in std::iter::once(row.name).chain(row.alias) {
                    if glob::matches(pattern, name.as_bytes(), true) {
                        push(name.as_bytes(), param);
                    }
                }
            }
        }
        found
    }

    /// Changes a directive from inside the server, for example when REPLICAOF changes the primary. Unlike CONFIG SET,
    /// this can also change immutable directives.
    ///
    /// # Errors
    /// Returns an error if the arguments are not a valid value for the directive.
    pub fn store(&self, param: Param, args: &[&[u8]]) -> Result<(), ValueError> {
        let _writing = self.writer.lock();
        let value = value::parse(param.row(), args, &self.value(param))?;
        self.put(param, &value);
        self.version.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Returns a copy that no other thread reads.
    fn copy(&self) -> Config {
        let mut settings = Settings::starting_with(self.defaults.clone());
        settings.values = Param::ALL.iter().map(|&param| self.value(param)).collect();
        Config::from_settings(settings)
    }

    /// Returns a copy of the stored value.
    fn value(&self, param: Param) -> ConfigValue {
        if param.row().kind.is_number() {
            ConfigValue::Int(self.int(param))
        } else {
            ConfigValue::Text(self.text(param))
        }
    }

    /// Makes the workers reload their settings even though no directive has changed.
    pub fn bump_version(&self) {
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Stores a value without incrementing the version.
    fn put(&self, param: Param, value: &ConfigValue) {
        match value {
            ConfigValue::Int(int) => self.ints[param as usize].store(*int, Ordering::Relaxed),
            ConfigValue::Text(text) => {
                if param == Param::ClientOutputBufferLimit {
                    self.put_limits(&composite::output_limits(text));
                } else if param == Param::ReserveShares {
                    let sizes = shares::parse(text).expect("a value is checked before it is stored");
                    for (cell, bytes) in self.shares.iter().zip(sizes) {
                        cell.store(bytes, Ordering::Relaxed);
                    }
                }
                *self.texts[param as usize].write() = text.clone();
            }
        }
    }

    fn put_limits(&self, limits: &[OutputLimit; 3]) {
        for (cells, limit) in self.limits.iter().zip(limits) {
            let numbers = [limit.hard_bytes, limit.soft_bytes, limit.soft_seconds];
            for (cell, number) in cells.iter().zip(numbers) {
                cell.store(number, Ordering::Relaxed);
            }
        }
    }
}
