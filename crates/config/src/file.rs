//! Reads `redis.conf`: splits lines into arguments, turns them into settings and follows includes.
//!
//! Reading uses the directive table and the file system but does not affect the process: `dir` is recorded without
//! changing the working directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use holdfast_storage::glob;

use super::composite;
use super::params::{DROPPED, Param};
use super::row::{DirectiveKind, Status};
use super::set::split_argument;
use super::spelling;
use super::value::{self, ConfigValue};

/// A validator for the arguments of a `user` directive. The caller supplies it, because ACL rules refer to commands and
/// this crate does not know the commands.
pub type UserCheck = fn(&[Vec<u8>]) -> Result<(), String>;

/// Maximum nesting depth of includes.
const MAX_DEPTH: usize = 16;
/// Maximum size of a configuration file, in bytes.
pub(super) const MAX_FILE_BYTES: u64 = 16 << 20;

/// The file names of the Redis and Valkey modules whose features are built in. The `lib` prefix and the file extension
/// are omitted.
const BUILT_IN_MODULES: &[&str] = &[
    "json",
    "rejson",
    "search",
    "redisearch",
    "valkeysearch",
    "redisbloom",
    "redistimeseries",
    "valkey_bloom",
    "redistimeseries",
];

/// The prefixes of those modules' directives. Redis uses a hyphen, and Valkey a dot.
const MODULE_PREFIXES: &[&str] = &["bf-", "cf-", "search-", "ts-", "bf.", "json.", "search."];

const BAD_DIRECTIVE: &str = "Bad directive or wrong number of arguments";

/// The reason the configuration could not be read. Its display text is meant for standard error.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A file could not be read.
    #[error("Fatal error, can't open config file '{}': {reason}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The operating system's error message.
        reason: String,
    },
    /// The file that an environment variable names cannot be read, or is empty.
    #[error("Can't read the secret in '{}': {reason}. Correct the file, or the variable {variable}", path.display())]
    Secret {
        /// The name of the variable, such as `HOLDFAST_PASSWORD_FILE`.
        variable: String,
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// The environment variable of this name should give the password, but is empty.
    #[error("The variable {0} is empty. Give it a value. To run without a password, unset it")]
    EmptyPassword(String),
    /// A line is invalid.
    #[error(
        "\n*** FATAL CONFIG FILE ERROR (Holdfast {}) ***\nReading the {source_name}, at line {line}\n>>> '{}'\n{reason}{}",
        env!("CARGO_PKG_VERSION"),
        String::from_utf8_lossy(text),
        if reason == BAD_DIRECTIVE { spelling::advice(text) } else { String::new() }
    )]
    Line {
        /// The source of the line, such as `configuration file /etc/redis.conf`, `standard input` or `command line`.
        source_name: String,
        /// The 1-based line number, or the option number for the command line.
        line: usize,
        /// The line, with surrounding whitespace trimmed.
        text: Vec<u8>,
        /// The reason the line is invalid.
        reason: String,
    },
    /// The settings contradict each other.
    #[error("\n*** FATAL CONFIG FILE ERROR (Holdfast {}) ***\n{reason}", env!("CARGO_PKG_VERSION"))]
    Contradiction {
        /// A description of the conflict.
        reason: &'static str,
    },
}

/// The merged settings from files and the command line, from which a `Config` is built.
pub struct Settings {
    pub(super) user_check: Option<UserCheck>,
    pub(super) values: Vec<ConfigValue>,
    pub(super) defaults: Vec<ConfigValue>,
    pub(super) lines: Vec<(Param, Vec<Vec<u8>>)>,
    pub(super) included: Vec<Param>,
    /// The file that defines each user, by the user's name.
    pub(super) user_files: BTreeMap<Vec<u8>, PathBuf>,
    /// Names of the directives that were read but have no effect.
    pub(super) unused: BTreeSet<&'static str>,
    /// Names of the modules' directives that were read, and that Holdfast does not have.
    pub(super) module_directives: BTreeSet<String>,
    /// The secrets that environment variables have set.
    pub(super) environment: Vec<(Param, Vec<u8>)>,
    pub(super) file: Option<PathBuf>,
    /// The users from earlier sources, which the current source may define again.
    overridable_users: BTreeSet<Vec<u8>>,
    /// True once a `save` line has been read. The first `save` line replaces the default save points, and later lines
    /// add more.
    save_seen: bool,
    /// Files that are being read, outermost first.
    open: Vec<PathBuf>,
}

impl std::fmt::Debug for Settings {
    /// Formats the settings without their values, because some values are passwords.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Settings")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

impl Default for Settings {
    fn default() -> Self {
        Settings::starting_with(Param::ALL.iter().map(|&param| default_value(param)).collect())
    }
}

impl Settings {
    /// Creates initial settings from previously computed defaults.
    pub(super) fn starting_with(defaults: Vec<ConfigValue>) -> Self {
        Settings {
            user_check: None,
            values: defaults.clone(),
            defaults,
            lines: Vec::new(),
            included: Vec::new(),
            user_files: BTreeMap::new(),
            unused: BTreeSet::new(),
            module_directives: BTreeSet::new(),
            environment: Vec::new(),
            file: None,
            overridable_users: BTreeSet::new(),
            save_seen: false,
            open: Vec::new(),
        }
    }
}

/// Returns the parsed default of a directive.
fn default_value(param: Param) -> ConfigValue {
    let row = param.row();
    let empty = if row.kind.is_number() {
        ConfigValue::Int(0)
    } else {
        ConfigValue::text(Vec::new())
    };
    let text = row.default_text();
    let args = split_argument(row.kind.takes_multiple_args(), text.as_bytes());
    // A test ensures that all default values are valid. Parsing can still fail for `dir` if the startup directory has
    // been deleted. In that case, keep the unparsed text.
    value::parse(row, &args, &empty).unwrap_or_else(|_| ConfigValue::text(text.as_bytes()))
}

impl Settings {
    /// Reads `text` as if it were the contents of the file at `path`.
    ///
    /// # Errors
    /// Returns the same errors as [`Settings::read_file`].
    pub(super) fn read_text_of(&mut self, path: &Path, text: &[u8]) -> Result<(), ConfigError> {
        self.open
            .push(std::fs::canonicalize(path).unwrap_or_else(|_| path.to_path_buf()));
        let read = self.read_text(&format!("configuration file {}", path.display()), text);
        self.open.pop();
        read
    }

    /// Reads the main configuration file and remembers its path for CONFIG REWRITE.
    ///
    /// # Errors
    /// Returns an error if the file or an included file cannot be read or has an invalid line.
    pub fn read_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
        self.file = Some(path.clone());
        self.read_path(&path)
    }

    /// Reads a configuration from a stream.
    ///
    /// # Errors
    /// Returns an error if the stream cannot be read or has an invalid line.
    pub fn read_stream(&mut self, stream: &mut dyn Read) -> Result<(), ConfigError> {
        let text = read_all(stream, Path::new("-"))?;
        self.read_text("standard input", &text)
    }

    /// Reads the lines of `text`. `source_name` is used in error messages.
    ///
    /// # Errors
    /// Returns an error if a line is invalid.
    pub fn read_text(&mut self, source_name: &str, text: &[u8]) -> Result<(), ConfigError> {
        for (index, line) in text.split(|&byte| byte == b'\n').enumerate() {
            let line = line.trim_ascii();
            if line.is_empty() || line[0] == b'#' {
                continue;
            }
            self.read_line(line).map_err(|fault| match fault {
                Fault::Line(reason) => ConfigError::Line {
                    source_name: source_name.to_owned(),
                    line: index + 1,
                    text: line.to_vec(),
                    reason,
                },
                Fault::Inner(error) => *error,
            })?;
        }
        Ok(())
    }

    /// Lets the next source replace each user that has been defined so far.
    pub(super) fn allow_user_overrides(&mut self) {
        let users = self.lines.iter().filter(|(param, _)| *param == Param::User);
        self.overridable_users = users.map(|(_, words)| words[0].clone()).collect();
    }

    /// Checks for conflicting settings after all sources have been read.
    ///
    /// # Errors
    /// Returns an error if settings conflict.
    pub fn check(&self) -> Result<(), ConfigError> {
        let cluster = self.values[Param::ClusterEnabled as usize] == ConfigValue::Int(1);
        let replica = self.values[Param::Replicaof as usize] != ConfigValue::text(Vec::new());
        if cluster && replica {
            return Err(ConfigError::Contradiction {
                reason: "replicaof directive not allowed in cluster mode",
            });
        }
        Ok(())
    }

    fn read_path(&mut self, path: &Path) -> Result<(), ConfigError> {
        let unreadable = |error: std::io::Error| ConfigError::Unreadable {
            path: path.to_path_buf(),
            reason: error_text(&error),
        };
        let mut file = std::fs::File::open(path).map_err(unreadable)?;
        let text = read_all(&mut file, path)?;
        self.open
            .push(std::fs::canonicalize(path).unwrap_or_else(|_| path.to_path_buf()));
        let read = self.read_text(&format!("configuration file {}", path.display()), &text);
        self.open.pop();
        read
    }

    fn read_line(&mut self, line: &[u8]) -> Result<(), Fault> {
        if line.contains(&0) {
            return Err(Fault::line("NUL byte in configuration line"));
        }
        let words =
            holdfast_resp::split_args(line).ok_or(Fault::line("Unbalanced quotes in configuration line"))?;
        let Some((name, args)) = words.split_first() else {
            return Ok(());
        };
        let Some(param) = Param::find(name) else {
            let lower_case = name.to_ascii_lowercase().escape_ascii().to_string();
            if !args.is_empty()
                && MODULE_PREFIXES
                    .iter()
                    .any(|prefix| lower_case.starts_with(prefix))
            {
                self.module_directives.insert(lower_case);
            } else {
                self.unused.insert(obsolete(name, args.len())?);
            }
            return Ok(());
        };
        if param.row().status != Status::Used {
            self.unused.insert(param.name());
        }
        if let DirectiveKind::Lines { min_words, max_words } = param.row().kind {
            if args.len() < min_words || args.len() > max_words {
                return Err(Fault::line(BAD_DIRECTIVE));
            }
            return match param {
                Param::Include => self.include(&args[0]),
                Param::Loadmodule if is_built_in_module(&args[0]) => {
                    self.unused.insert(param.name());
                    Ok(())
                }
                Param::Loadmodule => Err(Fault::line(
                    "Holdfast cannot load this module: remove this line to start",
                )),
                _ => {
                    if param == Param::User {
                        self.check_user(args)?;
                        if let Some(file) = self.open.last() {
                            self.user_files.insert(args[0].clone(), file.clone());
                        }
                    }
                    self.lines.push((param, args.to_vec()));
                    Ok(())
                }
            };
        }
        self.assign(param, args)
    }

    /// Validates a user's rules immediately, so that the error can include the line number. Drops the line that
    /// an earlier source has for this user.
    fn check_user(&mut self, words: &[Vec<u8>]) -> Result<(), Fault> {
        let is_known = |(param, known): &(Param, Vec<Vec<u8>>)| *param == Param::User && known[0] == words[0];
        if self.overridable_users.remove(&words[0]) {
            self.lines.retain(|line| !is_known(line));
        }
        if self.lines.iter().any(is_known) {
            let name = String::from_utf8_lossy(&words[0]);
            return Err(Fault::Line(format!(
                "Error in user declaration '{name}': Duplicate user found. A user can only be defined once in config files"
            )));
        }
        self.user_check
            .map_or(Ok(()), |check| check(words))
            .map_err(Fault::Line)
    }

    fn assign(&mut self, param: Param, args: &[Vec<u8>]) -> Result<(), Fault> {
        let row = param.row();
        let args: Vec<&[u8]> = match args {
            [one] => split_argument(row.kind.takes_multiple_args(), one),
            args => args.iter().map(Vec::as_slice).collect(),
        };
        let current = &self.values[param as usize];
        let mut value =
            value::parse(row, &args, current).map_err(|reason| Fault::Line(reason.to_string()))?;
        if param == Param::Save {
            value = self.add_save_points(value);
        }
        self.values[param as usize] = value;
        if self.open.len() > 1 && !self.included.contains(&param) {
            self.included.push(param);
        }
        Ok(())
    }

    /// Adds the save points in `new` to those from earlier `save` lines. An empty value clears the list.
    fn add_save_points(&mut self, new: ConfigValue) -> ConfigValue {
        let known = &self.values[Param::Save as usize];
        let joined = match (known, &new) {
            (ConfigValue::Text(old), ConfigValue::Text(new))
                if self.save_seen && !old.is_empty() && !new.is_empty() =>
            {
                let points = [composite::save_points(old), composite::save_points(new)].concat();
                ConfigValue::text(composite::save_text(&points))
            }
            _ => new,
        };
        self.save_seen = true;
        joined
    }

    fn include(&mut self, pattern: &[u8]) -> Result<(), Fault> {
        let base = match &self.values[Param::Dir as usize] {
            ConfigValue::Text(dir) => PathBuf::from(OsStr::from_bytes(dir)),
            ConfigValue::Int(_) => PathBuf::new(),
        };
        for path in expand(&base, pattern) {
            let real = std::fs::canonicalize(&path).unwrap_or_else(|_| path.clone());
            if self.open.contains(&real) {
                return Err(Fault::line("include: circular include of this file"));
            }
            if self.open.len() >= MAX_DEPTH {
                return Err(Fault::line("include: files are nested too deeply"));
            }
            self.read_path(&path)
                .map_err(|error| Fault::Inner(Box::new(error)))?;
        }
        Ok(())
    }
}

/// An error in a line, or in a file that the line includes.
enum Fault {
    Line(String),
    Inner(Box<ConfigError>),
}

impl Fault {
    fn line(reason: &str) -> Self {
        Fault::Line(reason.to_owned())
    }
}

/// Returns `true` if `path` names a module whose features are built in. The file need not exist.
fn is_built_in_module(path: &[u8]) -> bool {
    let file = path.rsplit(|&byte| byte == b'/').next().unwrap_or(path);
    let file = file.trim_prefix(b"lib");
    let name = file.split(|&byte| byte == b'.').next().unwrap_or(file);
    BUILT_IN_MODULES
        .iter()
        .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// Looks up `name` among the obsolete directives. Returns an error if it is not one of them.
fn obsolete(name: &[u8], args: usize) -> Result<&'static str, Fault> {
    let dropped = DROPPED
        .iter()
        .find(|known| name.eq_ignore_ascii_case(known.as_bytes()));
    if let Some(name) = dropped
        && args == 1
    {
        return Ok(name);
    }
    if name.eq_ignore_ascii_case(b"sentinel") {
        return Err(Fault::line(
            "sentinel directive while not in sentinel mode. Holdfast has no Sentinel mode: give a cluster a \
             sentinel-port (see docs/guide/from-sentinel.md), or run redis-sentinel (see docs/operations/sentinel.md)",
        ));
    }
    Err(Fault::line(BAD_DIRECTIVE))
}

fn read_all(stream: &mut dyn Read, path: &Path) -> Result<Vec<u8>, ConfigError> {
    read_limited(stream).map_err(|reason| ConfigError::Unreadable {
        path: path.to_path_buf(),
        reason,
    })
}

/// Reads at most [`MAX_FILE_BYTES`]. The error says why the stream could not be read to its end.
pub(super) fn read_limited(stream: &mut dyn Read) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    stream
        .take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut text)
        .map_err(|error| error_text(&error))?;
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err("larger than 16 megabytes".to_owned());
    }
    Ok(text)
}

/// Returns the C library's message for an error.
pub(super) fn error_text(error: &std::io::Error) -> String {
    match error.raw_os_error() {
        Some(code) => nix::errno::Errno::from_raw(code).desc().to_owned(),
        None => error.to_string(),
    }
}

/// Expands an include pattern to a sorted list of files. A name without wildcards is returned even if the file does not
/// exist.
fn expand(base: &Path, pattern: &[u8]) -> Vec<PathBuf> {
    let is_wild = |part: &[u8]| part.iter().any(|byte| matches!(byte, b'*' | b'?' | b'['));
    if !is_wild(pattern) {
        return vec![base.join(OsStr::from_bytes(pattern))];
    }
    let start = if pattern.starts_with(b"/") {
        PathBuf::from("/")
    } else {
        base.to_path_buf()
    };
    let mut paths = vec![start];
    for part in pattern
        .split(|&byte| byte == b'/')
        .filter(|part| !part.is_empty())
    {
        paths = if is_wild(part) {
            paths.iter().flat_map(|dir| matching(dir, part)).collect()
        } else {
            paths
                .iter()
                .map(|dir| dir.join(OsStr::from_bytes(part)))
                .collect()
        };
    }
    paths.retain(|path| path.exists());
    paths.sort();
    paths
}

/// Returns the matching directory entries. Hidden entries match only if the pattern starts with a dot.
fn matching(dir: &Path, part: &[u8]) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(dir) else {
        return Vec::new();
    };
    let visible = |name: &[u8]| part[0] == b'.' || name.first() != Some(&b'.');
    let names = entries.filter_map(|entry| Some(entry.ok()?.file_name()));
    let fits =
        |name: &std::ffi::OsString| visible(name.as_bytes()) && glob::matches(part, name.as_bytes(), false);
    names.filter(fits).map(|name| dir.join(name)).collect()
}
