//! Checks a user's permission to run a command: first the command, then its keys, then its channels.
//!
//! Permissions from different selectors are not combined. A single selector must allow the command with all of its keys
//! and channels.

use holdfast_commands::flags;
use holdfast_commands::key_positions::{Argv, KeyRef, KeyRefs, copy_target, find_keys};
use holdfast_commands::spec::{ChannelArgs, DatabaseArgs, Flags, KeyFlags, Spec};
use holdfast_resp::parse_i64;
use holdfast_storage::glob;

use crate::selector::{KeyPattern, Selector};
use crate::user::User;

/// The reason why a command was denied. The variants are in ascending order of priority. If several reasons apply, the
/// highest-priority reason is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The user may not run the command.
    Command,
    /// The user may not use the database with this number.
    Database(u32),
    /// The user may not access the key at this argument index.
    Key(usize),
    /// The user may not use the channel at this argument index.
    Channel(usize),
}

/// An option that makes SORT read keys that are not listed in its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortOption {
    /// `BY pattern`, which reads the sort weights from other keys.
    By,
    /// `GET pattern`, which makes SORT return the values of other keys.
    Get,
}

impl User {
    /// Verifies that the user may run a command. `id` is the command's catalog id, and `db` is the selected database.
    ///
    /// # Errors
    /// Returns an error if no selector allows the command. Each selector may fail for a different reason, but only one
    /// reason is reported. A denied channel takes precedence over a denied key, and a denied key over a denied command.
    /// Among denials of the same kind, the highest argument index wins.
    pub fn check<V: Argv + ?Sized>(&self, id: usize, spec: &Spec, argv: &V, db: u32) -> Result<(), Denied> {
        let mut keys = Keys::Unknown;
        let mut worst = Denied::Command;
        for selector in self.selectors() {
            match selector.check(id, spec, argv, db, &mut keys) {
                Ok(()) => return Ok(()),
                Err(denied) => worst = worst.max(denied),
            }
        }
        Err(worst)
    }

    /// Returns the first SORT or SORT_RO option that the user may not use. BY and GET build key names from the data, so
    /// they could read any key. They therefore require read access to all keys.
    ///
    /// Returns `None` if an invalid argument precedes the option. The command's handler will reject that argument
    /// anyway.
    pub fn forbidden_sort_option<V: Argv + ?Sized>(
        &self,
        id: usize,
        spec: &Spec,
        argv: &V,
        db: u32,
    ) -> Option<SortOption> {
        let option = first_reading_option(argv)?;
        let mut keys = Keys::Unknown;
        let may = self
            .selectors()
            .any(|s| s.reads_every_key() && s.check(id, spec, argv, db, &mut keys).is_ok());
        (!may).then_some(option)
    }

    /// Returns `true` if the user may run a command on every key of database `db` that starts with one of `prefixes`.
    /// `access` tells how the command uses these keys.
    pub fn covers_prefixes<V: Argv + ?Sized>(
        &self,
        (id, spec, argv): (usize, &Spec, &V),
        db: u32,
        prefixes: &[&[u8]],
        access: KeyFlags,
    ) -> bool {
        self.selectors().any(|selector| {
            selector.check(id, spec, argv, db, &mut Keys::Unknown).is_ok()
                && prefixes
                    .iter()
                    .all(|prefix| selector.covers_prefix(prefix, access))
        })
    }

    /// Returns `true` if the user may run the command `id`, at least with some arguments.
    pub fn may_run(&self, id: usize) -> bool {
        self.selectors()
            .any(|selector| selector.has(id) || !selector.first_args(id).is_empty())
    }

    /// Returns `true` if a key pattern lets the user read `key` in database `db`.
    pub fn may_read_key(&self, db: u32, key: &[u8]) -> bool {
        self.selectors()
            .any(|selector| selector.allows_database(db) && selector.allows_key(key, KeyFlags::ACCESS))
    }

    /// Returns `true` if the user may subscribe to the channel.
    pub fn may_subscribe(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.selectors().any(|s| s.allows_channel(channel, is_pattern))
    }
}

/// Returns `true` if `pattern` may end inside an unclosed `[...]`, where `*` is an ordinary character.
fn has_open_class(pattern: &[u8]) -> bool {
    let (mut is_open, mut bytes) = (false, pattern.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'[' => is_open = true,
            // A `]` after `-` can be the end of a range.
            b'-' if is_open => _ = bytes.next(),
            b']' => is_open = false,
            _ => {}
        }
    }
    is_open
}

/// The keys of a command, extracted on first use.
enum Keys {
    Unknown,
    Found(KeyRefs),
}

impl Keys {
    fn get<V: Argv + ?Sized>(&mut self, spec: &Spec, argv: &V) -> &[KeyRef] {
        if matches!(self, Self::Unknown) {
            let mut found = KeyRefs::new();
            // Ignore malformed arguments, because the handler will report them. This is safe: even after an error,
            // `found` contains every key that the handler can access.
            let _malformed = find_keys(spec, argv, &mut found);
            *self = Self::Found(found);
        }
        match self {
            Self::Found(keys) => keys,
            Self::Unknown => &[],
        }
    }
}

impl Selector {
    fn check<V: Argv + ?Sized>(
        &self,
        id: usize,
        spec: &Spec,
        argv: &V,
        db: u32,
        keys: &mut Keys,
    ) -> Result<(), Denied> {
        if !self.allows_command(id, spec, argv) {
            return Err(Denied::Command);
        }
        if !self.allows_all_databases() {
            self.check_databases(spec, argv, db)?;
        }
        if !self.all_keys && !spec.keys.is_empty() {
            let allowed = |key: &&KeyRef| {
                key.flags.has(KeyFlags::NOT_KEY) || self.allows_key(argv.arg(key.index as usize), key.flags)
            };
            if let Some(key) = keys.get(spec, argv).iter().find(|key| !allowed(key)) {
                return Err(Denied::Key(key.index as usize));
            }
        }
        if !self.all_channels {
            let (places, is_pattern) = channels(spec, argv);
            for place in places {
                if !self.allows_channel(argv.arg(place), is_pattern) {
                    return Err(Denied::Channel(place));
                }
            }
        }
        Ok(())
    }

    /// Checks that the selector allows every database given in the command's arguments. If the command accesses data in
    /// the currently selected database, that database must be allowed too.
    fn check_databases<V: Argv + ?Sized>(&self, spec: &Spec, argv: &V, db: u32) -> Result<(), Denied> {
        // Ignore an invalid database number here, because the command's handler rejects it.
        let number = |at: usize| {
            let word = (at < argv.argc()).then(|| argv.arg(at))?;
            u32::try_from(parse_i64(word)?).ok()
        };
        let on_data = flags!(Acl: KEYSPACE, READ, WRITE);
        let here = (!spec.keys.is_empty() || spec.acl_categories().any(on_data)).then_some(db);
        let named = match spec.databases {
            DatabaseArgs::Selected => [here, None],
            DatabaseArgs::Named => [number(1), number(2)],
            DatabaseArgs::SelectedAndTarget => [here, number(2)],
            DatabaseArgs::SelectedAndOption => [here, copy_target(argv).and_then(number)],
            DatabaseArgs::All => return Err(Denied::Database(db)),
        };
        match named.into_iter().flatten().find(|&db| !self.allows_database(db)) {
            None => Ok(()),
            Some(db) => Err(Denied::Database(db)),
        }
    }

    fn allows_command<V: Argv + ?Sized>(&self, id: usize, spec: &Spec, argv: &V) -> bool {
        self.has(id)
            || spec.flags.has(Flags::NO_AUTH)
            || argv.argc() > 1
                && self
                    .first_args(id)
                    .iter()
                    .any(|known| known.eq_ignore_ascii_case(argv.arg(1)))
    }

    fn allows_key(&self, key: &[u8], flags: KeyFlags) -> bool {
        self.all_keys
            || self
                .patterns_for(flags)
                .any(|pattern| glob::matches(pattern, key, false))
    }

    /// Returns `true` if a key pattern permits every key that starts with `prefix`. That is the case if the pattern
    /// matches `prefix` itself and ends with the wildcard `*`.
    fn covers_prefix(&self, prefix: &[u8], flags: KeyFlags) -> bool {
        let covers = |pattern: &[u8]| {
            pattern == b"*"
                || pattern.ends_with(b"*")
                    && !pattern.ends_with(b"\\*")
                    && !has_open_class(pattern)
                    && glob::matches(pattern, prefix, false)
        };
        self.all_keys || self.patterns_for(flags).any(covers)
    }

    /// Returns the key patterns that permit the access that `flags` describes.
    fn patterns_for(&self, flags: KeyFlags) -> impl Iterator<Item = &[u8]> {
        let reads = flags.has(KeyFlags::ACCESS);
        let writes = flags.any(KeyFlags::INSERT.or(KeyFlags::DELETE).or(KeyFlags::UPDATE));
        self.keys
            .iter()
            .filter(move |known| (known.read || !reads) && (known.write || !writes))
            .map(|known| &*known.pattern)
    }

    fn reads_every_key(&self) -> bool {
        let reads_all = |known: &KeyPattern| known.read && *known.pattern == *b"*";
        self.all_keys || self.keys.iter().any(reads_all)
    }

    /// Returns `true` if the channel is allowed. A PSUBSCRIBE pattern must be identical to an allowed pattern.
    fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let allows = |known: &[u8]| {
            if is_pattern {
                known == channel
            } else {
                glob::matches(known, channel, false)
            }
        };
        self.all_channels || self.channels.iter().any(|known| allows(known))
    }
}

/// Returns the range of arguments that are channel names, and a flag that is true if the names are patterns.
fn channels<V: Argv + ?Sized>(spec: &Spec, argv: &V) -> (std::ops::Range<usize>, bool) {
    match spec.channels {
        ChannelArgs::None => (0..0, false),
        ChannelArgs::First => (1..2.min(argv.argc()), false),
        ChannelArgs::All => (1..argv.argc(), false),
        ChannelArgs::Patterns => (1..argv.argc(), true),
    }
}

/// Finds the first option that makes SORT read other keys. Such an option is GET, or BY with a pattern. Returns `None`
/// if there is no such option, or if the search reaches an invalid argument first.
fn first_reading_option<V: Argv + ?Sized>(argv: &V) -> Option<SortOption> {
    let is = |i: usize, word: &str| argv.arg(i).eq_ignore_ascii_case(word.as_bytes());
    let argc = argv.argc();
    let mut i = 2;
    while i < argc {
        let left = argc - i - 1;
        if is(i, "asc") || is(i, "desc") || is(i, "alpha") {
            i += 1;
        } else if is(i, "limit") && left >= 2 {
            parse_i64(argv.arg(i + 1)).and(parse_i64(argv.arg(i + 2)))?;
            i += 3;
        } else if is(i, "store") && left >= 1 {
            i += 2;
        } else if is(i, "by") && left >= 1 {
            if argv.arg(i + 1).contains(&b'*') {
                return Some(SortOption::By);
            }
            i += 2;
        } else if is(i, "get") && left >= 1 {
            return Some(SortOption::Get);
        } else {
            return None;
        }
    }
    None
}

#[cfg(test)]
mod tests;
