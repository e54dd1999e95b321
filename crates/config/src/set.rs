//! CONFIG SET: changes several directives, with their effects, atomically.
//!
//! ```text
//! parse the values into a copy -> each layer prepares (may fail) -> publish the values -> each layer commits
//! ```
//!
//! No other thread sees a value of an update that fails. See docs/internals/adr/0058-typed-directives.md.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::params::Param;
use super::row::Mutability;
use super::value;
use super::{Config, Guard};

/// The reason CONFIG SET failed. The text is the complete error reply, as in Redis 7.0.15.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SetError {
    /// No directive has this name.
    #[error("ERR Unknown option or number of arguments for CONFIG SET - '{0}'")]
    Unknown(String),
    /// The named directive could not be set.
    #[error("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")]
    Failed {
        /// The directive as the client wrote it.
        name: String,
        /// The reason for the failure.
        reason: String,
    },
}

/// A change of directives that is being prepared. Each layer of the server adds the effects that the change has on it.
pub struct Update<'a> {
    next: Arc<Config>,
    /// The directives that change, each with its name as the client wrote it.
    changed: Vec<(Param, Vec<u8>)>,
    commits: Vec<Box<dyn FnOnce() + 'a>>,
    aborts: Vec<Box<dyn FnOnce() + 'a>>,
}

impl<'a> Update<'a> {
    /// Returns the configuration as it will be after the update.
    pub fn next(&self) -> &Arc<Config> {
        &self.next
    }

    /// Returns the first of `params` that the update changes. A directive marked `reread` changes whenever it is set.
    pub fn changed(&self, params: &[Param]) -> Option<Param> {
        self.find(params).map(|(param, _)| *param)
    }

    /// Refuses a change that asks for behaviour that Holdfast lacks.
    ///
    /// # Errors
    /// Returns the error reply, which says why the directive is not supported.
    pub fn refuse_unsupported(&self) -> Result<(), SetError> {
        let mut unsupported = self.changed.iter().filter(|(param, _)| param.row().unsupported);
        unsupported.try_for_each(|(param, name)| match self.next.why_ignored(*param) {
            Some(reason) => Err(SetError::failed(name, format!("not supported: {reason}"))),
            None => Ok(()),
        })
    }

    /// Runs `prepare` with the next configuration if one of `params` changes, and returns its result. The step must not
    /// change the running server, unless [`Update::on_abort`] undoes that.
    ///
    /// # Errors
    /// Returns the error reply for the reason that `prepare` returns.
    pub fn prepare<T>(
        &self,
        params: &[Param],
        prepare: impl FnOnce(&Arc<Config>) -> Result<T, String>,
    ) -> Result<Option<T>, SetError> {
        debug_assert!(params.iter().all(|param| param.row().fallible), "{params:?}");
        let run = |(_, name): &(Param, Vec<u8>)| {
            prepare(&self.next).map_err(|reason| SetError::failed(name, reason))
        };
        self.find(params).map(run).transpose()
    }

    /// Runs `commit` after the new values are published, if one of `params` changes.
    pub fn on_commit(&mut self, params: &[Param], commit: impl FnOnce() + 'a) {
        if self.find(params).is_some() {
            self.commits.push(Box::new(commit));
        }
    }

    /// Runs `undo` if one of `params` was to change and a later step fails.
    pub fn on_abort(&mut self, params: &[Param], undo: impl FnOnce() + 'a) {
        if self.find(params).is_some() {
            self.aborts.push(Box::new(undo));
        }
    }

    fn find(&self, params: &[Param]) -> Option<&(Param, Vec<u8>)> {
        self.changed.iter().find(|(param, _)| params.contains(param))
    }
}

impl SetError {
    /// Creates the error for a directive that could not be set.
    pub fn failed(name: &[u8], reason: impl ToString) -> Self {
        SetError::Failed {
            name: printable(name),
            reason: reason.to_string(),
        }
    }
}

/// Makes a name safe for a single-line error reply.
fn printable(name: &[u8]) -> String {
    String::from_utf8_lossy(name).replace(['\r', '\n'], " ")
}

impl Config {
    /// Sets all pairs or none, and returns the directives whose value changed, in the order given.
    ///
    /// `local_client` is true if the client is on this machine. It matters for `enable-protected-configs local`.
    /// `prepare` adds the effects of the change. Neither it nor the effects may wait for a stripe lock, because a
    /// transaction that holds one can be waiting to start its own update.
    ///
    /// # Errors
    /// Returns the error reply. Errors have the same precedence as in Redis 7.0.15: unknown names, then unchangeable or
    /// repeated directives, then invalid values, then the error from `prepare`.
    pub fn update<'a>(
        &self,
        pairs: &[(&[u8], &[u8])],
        local_client: bool,
        prepare: impl FnOnce(&mut Update<'a>) -> Result<(), SetError>,
    ) -> Result<Vec<Param>, SetError> {
        let _updating = self.updating.lock();
        let mut update = self.parse(pairs, local_client)?;
        if let Err(error) = prepare(&mut update) {
            update.aborts.into_iter().rev().for_each(|undo| undo());
            return Err(error);
        }
        let changed: Vec<Param> = update.changed.iter().map(|(param, _)| *param).collect();
        self.publish(&update.next, &changed);
        update.commits.into_iter().for_each(|commit| commit());
        Ok(changed)
    }

    /// Validates the names and values as [`Config::update`] does, without changing anything.
    ///
    /// # Errors
    /// Returns the error reply.
    pub fn check(&self, pairs: &[(&[u8], &[u8])], local_client: bool) -> Result<(), SetError> {
        self.parse(pairs, local_client).map(drop)
    }

    fn parse<'a>(&self, pairs: &[(&[u8], &[u8])], local_client: bool) -> Result<Update<'a>, SetError> {
        let params = self.check_names(pairs, local_client)?;
        let next = self.copy();
        for (&param, (name, text)) in params.iter().zip(pairs) {
            let row = param.row();
            let args = split_argument(row.kind.takes_multiple_args(), text);
            let new = value::parse(row, &args, &next.value(param));
            next.put(param, &new.map_err(|reason| SetError::failed(name, reason))?);
        }
        let mut changed: Vec<(Param, Vec<u8>)> = Vec::new();
        for (&param, (name, _)) in params.iter().zip(pairs) {
            let differs = param.row().reread || next.value(param) != self.value(param);
            // One command can set a directive twice, by its name and by its alias.
            if differs && changed.iter().all(|(known, _)| *known != param) {
                changed.push((param, name.to_vec()));
            }
        }
        Ok(Update {
            next: Arc::new(next),
            changed,
            commits: Vec::new(),
            aborts: Vec::new(),
        })
    }

    fn publish(&self, next: &Config, changed: &[Param]) {
        let _writing = self.writer.lock();
        for &param in changed {
            self.put(param, &next.value(param));
        }
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Resolves the names to directives and checks that all of them may be set.
    fn check_names(&self, pairs: &[(&[u8], &[u8])], local_client: bool) -> Result<Vec<Param>, SetError> {
        let mut params = Vec::with_capacity(pairs.len());
        for (index, (name, _)) in pairs.iter().enumerate() {
            let param = Param::find(name)
                .filter(|param| !param.row().kind.is_file_only())
                .ok_or_else(|| SetError::Unknown(printable(name)))?;
            match param.row().mutability {
                Mutability::Mutable => {}
                // Valkey can change this directive, so its users do not expect to need a restart.
                Mutability::Immutable if param == Param::IoThreads => {
                    let why = "can't set immutable config; set it in the configuration file or on the command line, \
                               and restart the server";
                    return Err(SetError::failed(name, why));
                }
                Mutability::Immutable => return Err(SetError::failed(name, "can't set immutable config")),
                Mutability::Protected if self.may_set_protected(local_client) => {}
                Mutability::Protected => return Err(SetError::failed(name, "can't set protected config")),
            }
            if pairs[..index]
                .iter()
                .any(|(earlier, _)| earlier.eq_ignore_ascii_case(name))
            {
                return Err(SetError::failed(name, "duplicate parameter"));
            }
            params.push(param);
        }
        Ok(params)
    }

    fn may_set_protected(&self, local_client: bool) -> bool {
        match self.enable_protected_configs() {
            Guard::No => false,
            Guard::Yes => true,
            Guard::Local => local_client,
        }
    }
}

/// Splits a CONFIG SET value at every space if the directive takes several arguments.
pub fn split_argument(takes_multiple_args: bool, text: &[u8]) -> Vec<&[u8]> {
    if takes_multiple_args {
        text.split(|&byte| byte == b' ').collect()
    } else {
        vec![text]
    }
}
