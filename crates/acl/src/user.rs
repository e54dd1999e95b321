//! A user: flags, passwords and selectors. Users are treated as immutable: ACL SETUSER creates a new value.

use sha2::{Digest as _, Sha256};

use crate::catalog::Defaults;
use crate::rule::RuleError;
use crate::selector::Selector;

/// SHA-256 of a password.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PasswordHash([u8; 32]);

/// Maximum number of items in a user's definition. Items are passwords, patterns, command rules, selectors, and allowed
/// first arguments (as in `+select|0`).
const MAX_ITEMS: usize = 10_000;

impl PasswordHash {
    /// Hashes a password.
    pub fn of(password: &[u8]) -> Self {
        Self(Sha256::digest(password).into())
    }

    /// Parses 64 lowercase hex digits.
    ///
    /// # Errors
    /// Returns [`RuleError::BadHash`] for any other input.
    pub fn parse(digits: &[u8]) -> Result<Self, RuleError> {
        if digits.iter().any(u8::is_ascii_uppercase) {
            return Err(RuleError::BadHash);
        }
        let mut bytes = [0; 32];
        hex::decode_to_slice(digits, &mut bytes).map_err(|_| RuleError::BadHash)?;
        Ok(Self(bytes))
    }

    /// Returns the digest as 64 hex digits.
    pub fn hex(&self) -> String {
        hex::encode(self.0)
    }
}

impl std::fmt::Debug for PasswordHash {
    /// Omits the digest to keep it out of logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Digest")
    }
}

/// Whether RESTORE payloads get deep validation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sanitize {
    /// The payloads that this user passes to RESTORE are validated.
    #[default]
    Yes,
    /// Deep validation is skipped.
    Skip,
}

/// An ACL user: flags, passwords and selectors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    enabled: bool,
    no_password: bool,
    sanitize: Sanitize,
    passwords: Vec<PasswordHash>,
    root: Selector,
    selectors: Vec<Selector>,
}

impl User {
    /// Creates a disabled user with no passwords and no access to commands or keys.
    pub fn new(defaults: &Defaults<'_>) -> Self {
        Self {
            enabled: false,
            no_password: false,
            sanitize: Sanitize::Yes,
            passwords: Vec::new(),
            root: Selector::new(defaults),
            selectors: Vec::new(),
        }
    }

    /// Creates a user with full access and no password. This is the initial user for unauthenticated clients.
    pub fn unlimited(defaults: &Defaults<'_>) -> Self {
        let mut user = Self::new(defaults);
        for rule in ["on", "nopass", "allkeys", "allchannels", "allcommands"] {
            let applied = user.apply(rule.as_bytes(), defaults);
            debug_assert!(applied.is_ok(), "{rule} is a rule");
        }
        user
    }

    /// Applies one rule. A whole selector counts as one rule ([`crate::join_selectors`]).
    ///
    /// # Errors
    /// Returns an error if the rule is invalid. The invalid rule has no effect, but rules from earlier calls are not
    /// undone.
    pub fn apply(&mut self, rule: &[u8], defaults: &Defaults<'_>) -> Result<(), RuleError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        if rule.is_empty() {
            return Ok(());
        }
        if is("on") {
            self.enabled = true;
        } else if is("off") {
            self.enabled = false;
        } else if is("nopass") {
            (self.no_password, self.passwords) = (true, Vec::new());
        } else if is("resetpass") {
            (self.no_password, self.passwords) = (false, Vec::new());
        } else if is("sanitize-payload") {
            self.sanitize = Sanitize::Yes;
        } else if is("skip-sanitize-payload") {
            self.sanitize = Sanitize::Skip;
        } else if is("clearselectors") {
            self.selectors.clear();
        } else if is("reset") {
            *self = Self::new(defaults);
        } else {
            match rule {
                [b'>', password @ ..] => self.add_password(PasswordHash::of(password)),
                [b'#', hash @ ..] => self.add_password(PasswordHash::parse(hash)?),
                [b'<', password @ ..] => self.remove_password(PasswordHash::of(password))?,
                [b'!', hash @ ..] => self.remove_password(PasswordHash::parse(hash)?)?,
                [b'(', .., b')'] => self.selectors.push(Selector::parse(rule, defaults)?),
                _ => self.root.apply(rule, defaults.catalog)?,
            }
        }
        if self.size() > MAX_ITEMS {
            return Err(RuleError::TooMany);
        }
        Ok(())
    }

    /// Replaces all passwords, as `requirepass` does. An empty password means that none is required.
    pub fn set_password(&mut self, password: &[u8]) {
        (self.no_password, self.passwords) = (true, Vec::new());
        if !password.is_empty() {
            self.add_password(PasswordHash::of(password));
        }
    }

    fn add_password(&mut self, digest: PasswordHash) {
        self.no_password = false;
        if !self.passwords.contains(&digest) {
            self.passwords.push(digest);
        }
    }

    fn remove_password(&mut self, digest: PasswordHash) -> Result<(), RuleError> {
        let at = self.passwords.iter().position(|known| *known == digest);
        self.passwords.remove(at.ok_or(RuleError::NoSuchPassword)?);
        Ok(())
    }

    fn size(&self) -> usize {
        let of_selectors: usize = self.selectors().map(Selector::size).sum();
        of_selectors + self.passwords.len() + self.selectors.len()
    }

    /// True if the user may log in.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Returns `true` if the user accepts any password (`nopass`).
    pub fn needs_no_password(&self) -> bool {
        self.no_password
    }

    /// Returns `true` if any client can log in as this user: it is enabled, and needs no password.
    pub fn is_open(&self) -> bool {
        self.enabled && self.no_password
    }

    /// Returns `true` if every login that `other` accepts is valid for this user too.
    pub fn accepts_logins_of(&self, other: &Self) -> bool {
        let has_passwords =
            || !other.no_password && other.passwords.iter().all(|hash| self.passwords.contains(hash));
        !other.enabled || (self.enabled && (self.no_password || has_passwords()))
    }

    /// Takes the passwords and the flags `on` and `nopass` from `other`. The permissions do not change.
    pub fn copy_login(&mut self, other: &Self) {
        (self.enabled, self.no_password) = (other.enabled, other.no_password);
        self.passwords.clone_from(&other.passwords);
    }

    /// Returns `true` if the user has all permissions.
    pub fn is_unrestricted(&self, defaults: &Defaults<'_>) -> bool {
        self.root.is_unrestricted(defaults.catalog)
    }

    /// Returns `true` if the user may log in with this password. Only hashes are compared, so the time taken reveals
    /// nothing about the stored password.
    pub fn accepts(&self, password: &[u8]) -> bool {
        self.enabled && (self.no_password || self.passwords.contains(&PasswordHash::of(password)))
    }

    /// Returns the password digests.
    pub fn passwords(&self) -> &[PasswordHash] {
        &self.passwords
    }

    /// Returns the root selector.
    pub fn root(&self) -> &Selector {
        &self.root
    }

    /// Returns the additional, parenthesized selectors.
    pub fn extra_selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// Returns the root selector followed by the additional selectors.
    pub(crate) fn selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// Returns the flags as ACL GETUSER shows them.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.enabled { "on" } else { "off" }];
        if self.no_password {
            flags.push("nopass");
        }
        match self.sanitize {
            Sanitize::Yes => flags.push("sanitize-payload"),
            Sanitize::Skip => flags.push("skip-sanitize-payload"),
        }
        flags
    }

    /// Returns the rules that define this user, in the format of ACL LIST and the ACL file.
    pub fn text(&self) -> Vec<u8> {
        let mut words: Vec<Vec<u8>> = self.flags().into_iter().map(|flag| flag.into()).collect();
        words.extend(
            self.passwords
                .iter()
                .map(|digest| format!("#{}", digest.hex()).into_bytes()),
        );
        words.extend(self.root.words());
        words.extend(self.selectors.iter().map(Selector::text));
        words.join(&b' ')
    }
}

#[cfg(test)]
mod tests;
