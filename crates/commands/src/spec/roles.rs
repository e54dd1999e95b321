//! The parts of a declaration that COMMAND does not show: what particular arguments mean, and what the command means
//! in a log (ADR 0057).
//!
//! Must not know: the code that acts on them.

/// A syntax that key specs cannot describe. [`crate::key_positions`] parses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyGrammar {
    /// The key specs describe the keys and their access flags.
    Specs,
    /// The option GET makes the command read its key.
    Set,
    /// A condition makes the command read its key.
    Delex,
    /// The operations determine whether the command writes.
    Bitfield,
    /// The patterns after BY and GET can read any key. STORE names a destination.
    Sort,
    /// Like [`Self::Sort`], without STORE.
    SortReadOnly,
    /// If the key argument is empty, the keys follow the option KEYS.
    Migrate,
    /// The keys follow the option STREAMS.
    Streams,
    /// STORE and STOREDIST name destinations. The value is the index of the first option.
    Georadius(u8),
}

impl KeyGrammar {
    /// Returns `true` if the command's options can read keys that the arguments do not name.
    pub const fn has_patterns(self) -> bool {
        matches!(self, Self::Sort | Self::SortReadOnly)
    }
}

/// Whether a command needs the values of its keys, which may be compressed or on disk (ADR 0072). Without them, it can
/// use a key's type, encoding, length and expiry, and can replace or delete the key.
#[derive(Clone, Copy, Debug)]
pub enum ValueNeed {
    /// It needs them.
    Always,
    /// It does not.
    Never,
    /// It needs them if it has one of `options`.
    WithOption {
        /// The index of the first option.
        from: u8,
        /// The names of the options.
        options: &'static [&'static str],
    },
    /// It does not, but it changes its keys, so the search indexes that cover them need the values.
    IfIndexed,
}

/// What a command without keys concerns. That decides where the standalone port runs it (ADR 0069).
///
/// Some flags imply a scope: `SETS_CONNECTION`, `NOT_FORWARDED` and `PREFIX` mean the connection, and `CLUSTER_WIDE` means
/// [`Self::AnyPrimary`]. So do the groups of search and time series, whose handlers ask the other nodes, and HELP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The command has keys, or its scope is implied.
    Implied,
    /// One primary can answer or act for the whole cluster.
    AnyPrimary,
    /// It runs on all primaries.
    Primaries(Merge),
    /// It runs on all primaries, and on the other nodes that are reachable.
    Nodes,
    /// It runs on the owner of the slot in its cursor.
    Cursor,
    /// It concerns one node, and cannot be combined. It fails if there are several primaries.
    OneNode,
    /// If argument 1 is one of these words, argument 2 is a key. Otherwise it runs on all primaries, with [`Merge::Same`].
    KeyAfter(&'static [&'static str]),
}

/// How the replies of several nodes become one. Except for `OneSucceeded`, the first error is the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// The first reply.
    AllSucceeded,
    /// The first reply that is no error, or else the error that says the most.
    OneSucceeded,
    /// The reply that all have given, or else an error.
    Same,
    /// The sum of integers.
    Sum,
    /// The lowest integer, or the lowest at each position of an array.
    Min,
    /// Like `Min`, with the highest.
    Max,
    /// One array with the elements of all.
    Concatenate,
    /// A random one of the replies that are not null.
    Random,
    /// The newest entries of a log, whose second field is a time. Argument 2 says how many, or else this number.
    Newest(usize),
    /// The text of INFO for the whole data set. Nodes that cannot be reached are left out.
    Info,
    /// The clients of the first reply, each with its most active line. Nodes that cannot be reached are left out.
    Clients,
}

/// How a command runs if its keys are on several nodes (ADR 0076).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    /// The values are copied to one node, which runs the command. This is correct for every command.
    Never,
    /// Each node runs it with its own keys. The reply is the sum of theirs.
    Sum,
    /// Each node runs it with its own keys. The reply has one element per key.
    PerKey,
    /// Each node runs it with its own keys. If one replies with an error or 0, that is the reply, and nothing changes.
    AllOrNothing,
    /// It runs for each key alone. Only the first run that does not reply null counts.
    FirstReady,
    /// It runs for each key alone. The reply lists the streams that have entries.
    Streams,
    /// It pops from the first list and pushes to the second. Arguments 3 and 4 name the ends, if it has both.
    MoveElements,
    /// It moves the member in argument 3 from the first set to the second.
    MoveMember,
}

/// The part of its only key's value on which a command's reply and change depend. A script over several nodes replays only
/// its earlier changes to that part (ADR 0076).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Any part. This is correct for every command.
    Whole,
    /// The fields or members that the arguments after the key name: the first, and then each that is this many further on.
    Elements(u8),
    /// The members that every second argument names, counted from the last.
    ScoredMembers,
    /// Only the length. It adds the arguments after the key to a list, and replies with the new length.
    Length,
}

/// Whether a command uses keys that it does not name, because the values of its keys link to them (ADR 0078). The engine
/// locks those keys too, except for a replayed command, which must not use them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkUse {
    /// It does not.
    Never,
    /// It may.
    Always,
    /// It may if one of its arguments is this word.
    WithOption(&'static str),
}

impl LinkUse {
    /// Returns `true` if a call with these arguments may use linked keys.
    pub fn applies<'a>(self, mut arguments: impl Iterator<Item = &'a [u8]>) -> bool {
        match self {
            Self::Never => false,
            Self::Always => true,
            Self::WithOption(option) => arguments.any(|word| word.eq_ignore_ascii_case(option.as_bytes())),
        }
    }
}

/// The arguments that logs and MONITOR must not show.
#[derive(Clone, Copy, Debug)]
pub enum SecretArgs {
    /// No argument is secret.
    None,
    /// All arguments starting at this index.
    From(u8),
    /// The values of the options whose names start with AUTH.
    AuthOptions {
        /// The index of the first option.
        first: u8,
        /// The name of each option and its number of values.
        options: &'static [(&'static str, usize)],
    },
    /// Pairs of a directive and its value follow the subcommand. The directive determines whether the value is secret.
    Directives,
}

/// The arguments that ACL checks as Pub/Sub channels. Unsubscribing needs no permission.
#[derive(Clone, Copy, Debug)]
pub enum ChannelArgs {
    /// No argument is checked.
    None,
    /// The first argument is a channel.
    First,
    /// All arguments are channels.
    All,
    /// All arguments are channel patterns.
    Patterns,
}

/// The databases that ACL checks.
#[derive(Clone, Copy, Debug)]
pub enum DatabaseArgs {
    /// The selected database, if the command uses data.
    Selected,
    /// Only the databases that the arguments name. There are at most two.
    Named,
    /// The selected database, and the one in argument 2.
    SelectedAndTarget,
    /// The selected database, and the one in the option DB, which follows two keys.
    SelectedAndOption,
    /// All databases.
    All,
}

/// What a command means to a reader of the AOF or the replication stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogRole {
    /// The reader runs the command, if it is allowed in a log.
    Ordinary,
    /// Starts a transaction.
    Multi,
    /// Runs the transaction.
    Exec,
    /// Abandons the transaction.
    Discard,
    /// Selects the database of the following commands.
    Select,
    /// Concerns only the link between a primary and its replica. The reader does not run it.
    Link,
}
