//! CONFIG SET: changes several directives atomically.

use std::sync::atomic::Ordering;

use super::params::Param;
use super::row::Mutability;
use super::value::{self, ConfigValue};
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

/// A list of directives and their values.
type Values = Vec<(Param, ConfigValue)>;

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
    /// Sets all pairs atomically and returns the directives whose value changed, in the order given.
    ///
    /// `local_client` is true if the client is on this machine. It matters for `enable-protected-configs local`.
    ///
    /// # Errors
    /// Returns the error reply. Errors have the same precedence as in Redis 7.0.15: unknown names, then unchangeable or
    /// repeated directives, then invalid values.
    pub fn set(&self, pairs: &[(&[u8], &[u8])], local_client: bool) -> Result<Vec<Param>, SetError> {
        self.set_and_apply(pairs, local_client, |_| Ok(()))
    }

    /// Sets the pairs like [`Config::set`], then calls `apply` with the changed directives so that the server can act
    /// on them. A directive marked `reread` always counts as changed, so that its file is reloaded.
    ///
    /// If `apply` fails, all old values are restored and `apply` is called again with the same list. The error says
    /// which directive failed.
    ///
    /// `apply` must not change the configuration, because the writer lock is held.
    ///
    /// # Errors
    /// Returns the errors of [`Config::set`], or the error from `apply`.
    pub fn set_and_apply<F>(
        &self,
        pairs: &[(&[u8], &[u8])],
        local_client: bool,
        mut apply: F,
    ) -> Result<Vec<Param>, SetError>
    where
        F: FnMut(&[Param]) -> Result<(), (Param, String)>,
    {
        let params = self.check_names(pairs, local_client)?;
        let _writing = self.writer.lock();
        let (before, after) = self.parsed(&params, pairs)?;
        self.put_all(&after);
        let mut changed: Vec<Param> = Vec::new();
        for (param, old) in &before {
            let differs = param.row().reread || self.value(*param) != *old;
            if differs && !changed.contains(param) {
                changed.push(*param);
            }
        }
        if let Err((culprit, reason)) = apply(&changed) {
            self.put_all(&before);
            // Ignore the result: the old values worked before, and there is no way to report a second failure.
            let _ = apply(&changed);
            let asked = params.iter().position(|&param| param == culprit);
            let name = asked.map_or(culprit.name().as_bytes(), |index| pairs[index].0);
            return Err(SetError::failed(name, reason));
        }
        Ok(changed)
    }

    /// Validates these pairs as [`Config::set`] does, without applying them.
    ///
    /// # Errors
    /// Returns the same errors as [`Config::set`].
    pub fn check(&self, pairs: &[(&[u8], &[u8])], local_client: bool) -> Result<(), SetError> {
        let params = self.check_names(pairs, local_client)?;
        self.parsed(&params, pairs).map(drop)
    }

    /// Returns the current and the new values of the directives.
    fn parsed(&self, params: &[Param], pairs: &[(&[u8], &[u8])]) -> Result<(Values, Values), SetError> {
        let mut before: Values = Vec::with_capacity(pairs.len());
        let mut after: Values = Vec::with_capacity(pairs.len());
        for (&param, (name, text)) in params.iter().zip(pairs) {
            // One command can set a directive twice, by its name and by its alias. The second assignment then starts
            // from the result of the first.
            let earlier = after.iter().rev().find(|(known, _)| *known == param);
            let current = earlier.map_or_else(|| self.value(param), |(_, value)| value.clone());
            let row = param.row();
            let args: Vec<&[u8]> = split_argument(row.kind.takes_multiple_args(), text);
            let new = value::parse(row, &args, &current).map_err(|reason| SetError::failed(name, reason))?;
            before.push((param, self.value(param)));
            after.push((param, new));
        }
        Ok((before, after))
    }

    fn put_all(&self, values: &[(Param, ConfigValue)]) {
        for (param, value) in values {
            self.put(*param, value);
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
