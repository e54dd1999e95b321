//! Command declarations. They are the single source for everything that describes commands: COMMAND, COMMAND DOCS,
//! arity checks, key extraction, ACL categories and docs/reference/commands.md.
//!
//! Must not know: handlers, sessions, data.

mod roles;

use std::fmt;

pub use roles::{
    ChannelArgs, DatabaseArgs, KeyGrammar, LinkUse, LogRole, Merge, Reach, Scope, SecretArgs, Split,
    ValueNeed,
};

/// The declaration of a command or subcommand. As in Redis, a subcommand's name has the form `container|sub`.
#[derive(Debug)]
pub struct Spec {
    /// The lower-case name, such as `client|list` for a subcommand.
    pub name: &'static str,
    /// Number of arguments, including the command and subcommand names. A negative value -N means at least N.
    pub arity: i16,
    /// Command flags, as COMMAND INFO shows them.
    pub flags: Flags,
    /// Explicitly declared ACL categories. The flags imply further categories: see `acl_categories`.
    pub acl: Acl,
    /// Positions of the keys in the arguments.
    pub keys: &'static [KeySpec],
    /// The syntax that determines the keys where `keys` cannot.
    pub key_grammar: KeyGrammar,
    /// Whether cold values must be loaded for the command.
    pub values: ValueNeed,
    /// How the command runs if its keys are on several nodes.
    pub split: Split,
    /// The part of the value that the command uses.
    pub reach: Reach,
    /// What the command concerns if it has no keys.
    pub scope: Scope,
    /// Whether the command uses the keys that the values of its keys link to.
    pub links: LinkUse,
    /// The likely index of the first field or member, such as 2 for `HGET key field`. A pipeline prefetches it.
    pub element: Option<u8>,
    /// The arguments that are secret.
    pub secrets: SecretArgs,
    /// The arguments that are Pub/Sub channels.
    pub channels: ChannelArgs,
    /// The databases that the command uses.
    pub databases: DatabaseArgs,
    /// What the command means in the AOF and the replication stream.
    pub log_role: LogRole,
    /// The group shown by COMMAND DOCS.
    pub group: CommandGroup,
    /// First Redis version with this command.
    pub since: &'static str,
    /// A one-sentence description.
    pub summary: &'static str,
    /// Time complexity.
    pub complexity: &'static str,
    /// Command tips (`nondeterministic_output`, `request_policy:all_shards`, ...).
    pub tips: &'static [&'static str],
    /// The arguments shown by COMMAND DOCS.
    pub args: &'static [Arg],
    /// Deprecation details, or `None` if the command is not deprecated.
    pub deprecated: Option<Deprecated>,
}

/// Deprecation details of a command: the version that deprecated it, and what to use instead.
#[derive(Debug)]
pub struct Deprecated {
    /// The version that deprecated the command.
    pub since: &'static str,
    /// Text that tells users what to use instead of the deprecated command.
    pub replaced_by: &'static str,
}

macro_rules! bit_set {
    ($(#[$meta:meta])* $name:ident: $repr:ty { $($(#[$m:meta])* $flag:ident = $bit:expr, $text:literal;)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
        pub struct $name($repr);
        impl $name {
            /// The empty set.
            pub const NONE: Self = Self(0);
            $($(#[$m])* pub const $flag: Self = Self(1 << $bit);)*
            /// Returns the union of both sets. Usable in constants.
            pub const fn or(self, other: Self) -> Self { Self(self.0 | other.0) }
            /// Returns the members of `self` that are not in `other`.
            pub const fn without(self, other: Self) -> Self { Self(self.0 & !other.0) }
            /// Returns `true` if every member of `other` is in `self`.
            pub const fn has(self, other: Self) -> bool { self.0 & other.0 == other.0 }
            /// Returns `true` if any member of `other` is in `self`.
            pub const fn any(self, other: Self) -> bool { self.0 & other.0 != 0 }
            /// Returns `true` if no flag is set.
            pub const fn is_empty(self) -> bool { self.0 == 0 }
            /// All flags with their Redis names, in Redis's order.
            pub const ALL: &'static [(Self, &'static str)] = &[$((Self::$flag, $text)),*];
            /// Returns the Redis names of the flags that are set. Flags without a Redis name are skipped.
            pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
                Self::ALL.iter().filter(move |(f, n)| self.has(*f) && !n.is_empty()).map(|(_, n)| *n)
            }
        }
        impl std::ops::BitOr for $name { type Output = Self; fn bitor(self, o: Self) -> Self { self.or(o) } }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { f.debug_set().entries(self.names()).finish() }
        }
    };
}

bit_set! {
    /// Command flags. Combine them with `flags!(Flags: WRITE, FAST)`.
    Flags: u64 {
        /// May change data.
        WRITE = 0, "write";
        /// Only reads data.
        READONLY = 1, "readonly";
        /// Refused when memory is over `maxmemory`.
        DENYOOM = 2, "denyoom";
        /// Module command.
        MODULE = 3, "module";
        /// The command is an administrative command.
        ADMIN = 4, "admin";
        /// The command is a Pub/Sub command.
        PUBSUB = 5, "pubsub";
        /// Not allowed in scripts.
        NOSCRIPT = 6, "noscript";
        /// May block the client.
        BLOCKING = 7, "blocking";
        /// Allowed while data is being loaded.
        LOADING = 8, "loading";
        /// Allowed on a replica with stale data.
        STALE = 9, "stale";
        /// Not shown to MONITOR.
        SKIP_MONITOR = 10, "skip_monitor";
        /// Not shown in SLOWLOG.
        SKIP_SLOWLOG = 11, "skip_slowlog";
        /// The command is routed as if the client had sent ASKING first.
        ASKING = 12, "asking";
        /// The command takes O(1) or O(log n) time.
        FAST = 13, "fast";
        /// Needs no authentication.
        NO_AUTH = 14, "no_auth";
        /// The command is not a write, but may still be replicated. CLIENT PAUSE WRITE therefore pauses the command.
        /// Redis 7.0.15 has this flag too, but omits it from COMMAND INFO.
        MAY_REPLICATE = 15, "";
        /// Available in Sentinel mode.
        SENTINEL = 16, "sentinel";
        /// Available only in Sentinel mode.
        ONLY_SENTINEL = 17, "only_sentinel";
        /// The command has key specs but may be called without any keys, like EVAL.
        NO_MANDATORY_KEYS = 18, "no_mandatory_keys";
        /// The command is rejected during async loading, when a replica serves its old data set while loading a new
        /// one.
        NO_ASYNC_LOADING = 19, "no_async_loading";
        /// Not allowed inside MULTI.
        NO_MULTI = 20, "no_multi";
        /// The legacy "first key", "last key" and "step" fields cannot describe all of the command's keys. The keys
        /// must be found through key specs or command-specific logic.
        MOVABLEKEYS = 21, "movablekeys";
        /// The command is allowed even while the server is busy with a script that has exceeded its time limit.
        ALLOW_BUSY = 22, "allow_busy";
        /// The command locks every stripe, because its keys are not known in advance. This flag is specific to Holdfast
        /// and has no Redis name.
        ALL_STRIPES = 23, "";
        /// The command locks the stripes one at a time, like SCAN. This flag is specific to Holdfast and has no Redis
        /// name.
        STRIPE_BY_STRIPE = 25, "";
        /// The command is intended for use between servers or in tests. This flag appears in COMMAND DOCS, but not in
        /// COMMAND INFO.
        SYSCMD = 24, "";
        /// The command is not a data command, but is allowed in the AOF, the replication stream and slot migrations.
        /// This flag is specific to Holdfast and has no Redis name.
        LOGGED = 26, "";
        /// Runs immediately inside MULTI instead of being queued.
        NOT_QUEUED = 27, "";
        /// The command runs the MULTI queue (EXEC). Admission therefore also checks the flags of the queued commands.
        RUNS_QUEUE = 28, "";
        /// Allowed on a RESP2 connection that has subscriptions.
        ALLOW_SUBSCRIBED = 29, "";
        /// Allowed during CLIENT PAUSE ALL.
        ALLOW_PAUSED = 30, "";
        /// Publishes a Pub/Sub message.
        PUBLISHES = 31, "";
        /// The command takes sharded Pub/Sub channels. A channel name maps to a slot in the same way as a key name.
        SHARDED_PUBSUB = 32, "";
        /// The command affects how the client receives Pub/Sub messages: it unsubscribes or switches the RESP version.
        CHANGES_DELIVERY = 33, "";
        /// If the key is deleted while the command is blocked, the command fails instead of continuing to wait.
        NEEDS_KEY = 34, "";
        /// This server command has no effects outside the script that calls it. The script can safely be restarted even
        /// if it has already run the command.
        REPEATABLE = 35, "";
        /// The command is used for health checks. When writes are refused because of a disk error or data loss, this
        /// command fails too, so that monitoring notices the problem.
        HEALTH_CHECK = 36, "";
        /// This server command uses no data. A transaction or script locks all stripes for any other server command.
        NO_STRIPES = 37, "";
        /// The command moves keys to another node, so it runs locally while its slot is migrating or importing.
        MIGRATES_KEYS = 38, "";
        /// The key argument is a cursor that only selects a slot. Routing does not check whether such a key exists.
        SLOT_CURSOR = 39, "";
        /// In a cluster, this write is committed through Raft and applies to all nodes, so a replica accepts it too.
        CLUSTER_WIDE = 40, "";
        /// `enable-debug-command` decides who may run this administrative command.
        DEBUG_GUARD = 41, "";
        /// `enable-module-command` decides who may run this administrative command.
        MODULE_GUARD = 42, "";
        /// Allowed while a restore is incomplete, because an operator needs it to inspect the restore.
        ALLOW_RESTORING = 43, "";
        /// An earlier ASKING stays in effect for the next command.
        KEEPS_ASKING = 44, "";
        /// An earlier CLIENT CACHING stays in effect for the next command.
        KEEPS_CACHING = 45, "";
        /// The command controls a slot import. On the import's connection, only such a command gets a reply.
        IMPORT_CONTROL = 46, "";
        /// The command only deletes its keys, each independently of the others.
        DELETES_KEYS = 47, "";
        /// The script that this command runs is a function of a library.
        CALLS_FUNCTION = 48, "";
        /// Refused over HTTP. The command either breaks the rule of one reply per command, or switches the user, which
        /// would bypass the login limit and protected mode.
        NO_CONSOLE = 49, "";
        /// The command names its script by the SHA1 digest.
        CALLS_DIGEST = 50, "";
        /// The command changes the settings or subscriptions of its connection. The standalone port runs it on the node
        /// that the client is connected to, and tells the other nodes the result.
        SETS_CONNECTION = 51, "";
        /// The standalone port never forwards this command, unless it is queued in a transaction.
        NOT_FORWARDED = 52, "";
        /// The command only modifies the commands that follow it, so it need not wait for earlier forwarded ones.
        PREFIX = 53, "";
        /// The promotion of a replica may need this command, so it runs on a stale one. Redis does not give it `STALE`.
        PRECEDES_PROMOTION = 54, "";
        /// Argument 3 names a fieldset of the connection. The session replaces it before it does anything else.
        USES_FIELDSET = 62, "";
    }
}

bit_set! {
    /// ACL categories.
    Acl: u32 {
        /// keyspace
        KEYSPACE = 0, "keyspace";
        /// read
        READ = 1, "read";
        /// write
        WRITE = 2, "write";
        /// set
        SET = 3, "set";
        /// sortedset
        SORTEDSET = 4, "sortedset";
        /// list
        LIST = 5, "list";
        /// hash
        HASH = 6, "hash";
        /// string
        STRING = 7, "string";
        /// array
        ARRAY = 21, "array";
        /// bitmap
        BITMAP = 8, "bitmap";
        /// hyperloglog
        HYPERLOGLOG = 9, "hyperloglog";
        /// geo
        GEO = 10, "geo";
        /// stream
        STREAM = 11, "stream";
        /// pubsub
        PUBSUB = 12, "pubsub";
        /// admin
        ADMIN = 13, "admin";
        /// fast
        FAST = 14, "fast";
        /// slow
        SLOW = 15, "slow";
        /// blocking
        BLOCKING = 16, "blocking";
        /// dangerous
        DANGEROUS = 17, "dangerous";
        /// connection
        CONNECTION = 18, "connection";
        /// transaction
        TRANSACTION = 19, "transaction";
        /// scripting
        SCRIPTING = 20, "scripting";
        /// json
        JSON = 22, "json";
        /// search
        SEARCH = 23, "search";
        /// bloom
        BLOOM = 24, "bloom";
        /// cuckoo
        CUCKOO = 25, "cuckoo";
        /// cms
        CMS = 26, "cms";
        /// topk
        TOPK = 27, "topk";
        /// tdigest
        TDIGEST = 28, "tdigest";
        /// timeseries
        TIMESERIES = 29, "timeseries";
    }
}

bit_set! {
    /// Flags that describe how a command accesses a key.
    KeyFlags: u16 {
        /// The command reads and modifies the key.
        RW = 0, "RW";
        /// The command only reads the key.
        RO = 1, "RO";
        /// The command overwrites the key.
        OW = 2, "OW";
        /// The command removes the key.
        RM = 3, "RM";
        /// The command returns, copies or otherwise uses the value's data.
        ACCESS = 4, "access";
        /// The value's data is changed.
        UPDATE = 5, "update";
        /// Data is added.
        INSERT = 6, "insert";
        /// Data is deleted.
        DELETE = 7, "delete";
        /// The argument is not a key, but is routed like a key. Used for sharded pub/sub channels.
        NOT_KEY = 8, "not_key";
        /// This spec may not find all keys.
        INCOMPLETE = 9, "incomplete";
        /// How the key is accessed depends on the command's options. For example, SET reads the key only with GET.
        VARIABLE_FLAGS = 10, "variable_flags";
    }
}

/// Combines flags of one type: `flags!(Flags: WRITE, FAST)`.
#[macro_export]
macro_rules! flags {
    ($t:ident: $($f:ident),* $(,)?) => { $crate::spec::$t::NONE$(.or($crate::spec::$t::$f))* };
}

/// Group of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub enum CommandGroup {
    Array,
    Bitmap,
    Bloom,
    Cluster,
    Connection,
    CountMin,
    Cuckoo,
    Generic,
    Geo,
    Hash,
    Hyperloglog,
    Json,
    List,
    Pubsub,
    Scripting,
    Search,
    Sentinel,
    Server,
    Set,
    SortedSet,
    Stream,
    String,
    TDigest,
    TopK,
    TimeSeries,
    Transactions,
    VectorSet,
}

impl CommandGroup {
    /// Returns the group name shown by COMMAND DOCS. If Redis implements these commands in a module, returns the
    /// module's name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Array => "array",
            Self::Bitmap => "bitmap",
            Self::Bloom => "bf",
            Self::Cluster => "cluster",
            Self::Connection => "connection",
            Self::CountMin => "cms",
            Self::Cuckoo => "cf",
            Self::Generic => "generic",
            Self::Geo => "geo",
            Self::Hash => "hash",
            Self::Hyperloglog => "hyperloglog",
            Self::Json => "json",
            Self::List => "list",
            Self::Pubsub => "pubsub",
            Self::Scripting => "scripting",
            Self::Search => "search",
            Self::Sentinel => "sentinel",
            Self::Server => "server",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::Stream => "stream",
            Self::String => "string",
            Self::TDigest => "tdigest",
            Self::TopK => "topk",
            Self::TimeSeries => "timeseries",
            Self::Transactions => "transactions",
            Self::VectorSet => "vectorset",
        }
    }
}

/// A key specification, as shown by COMMAND INFO. It gives a starting point in the arguments, and a method for finding
/// the keys from that point.
#[derive(Debug)]
pub struct KeySpec {
    /// Note shown in COMMAND INFO; empty for none.
    pub notes: &'static str,
    /// How the command accesses these keys.
    pub flags: KeyFlags,
    /// Where in the arguments the search for keys begins.
    pub begin: BeginSearch,
    /// How keys are found from the starting point.
    pub find: Find,
}

/// The starting point of the search for keys.
#[derive(Debug, Clone, Copy)]
pub enum BeginSearch {
    /// The search starts at this argument index. The command name is argument 0.
    Index(u8),
    /// The keys come after a keyword. The search for the keyword starts at the given argument index. If the index is
    /// negative, the search runs backward from the end.
    Keyword(&'static str, i8),
    /// Command-specific logic determines the starting point.
    Unknown,
}

/// How to find a command's keys, starting from the argument that [`BeginSearch`] selects.
#[derive(Debug, Clone, Copy)]
pub enum Find {
    /// The keys run from the starting point to `last`, in steps of `step` arguments.
    ///
    /// `last` is relative to the starting point. A negative `last` counts from the end of the arguments, so -1 is the
    /// last argument.
    ///
    /// If `last` is -1, `limit` can restrict the keys to a fraction of the remaining arguments. For example, a limit of
    /// 2 selects the first half. A limit of 0 or 1 selects all remaining arguments.
    Range {
        /// Index of the last key.
        last: i16,
        /// Distance between keys.
        step: u8,
        /// Restricts the keys to a fraction of the remaining arguments. For example, 2 means that only the first half
        /// are keys. 0 means no restriction.
        limit: u8,
    },
    /// An argument gives the number of keys. That argument is at offset `num`, and the first key is at offset `first`.
    /// Both offsets are relative to the starting point.
    KeyNum {
        /// Offset of the key count.
        num: u8,
        /// Position of the first key, relative to the argument where the search for keys starts.
        first: u8,
        /// Distance between keys.
        step: u8,
    },
    /// Command-specific logic finds the keys.
    Unknown,
}

/// The description of one argument, as shown by COMMAND DOCS. Build it with the const functions below.
#[derive(Debug, Clone, Copy)]
pub struct Arg {
    /// The argument's name.
    pub name: &'static str,
    /// The argument's type.
    pub kind: ArgKind,
    /// The keyword that precedes the value. An argument of type `pure-token` has only the keyword and no value.
    pub token: Option<&'static str>,
    /// Index of the key spec, if the argument is a key.
    pub key_spec: Option<u8>,
    /// May be left out.
    pub optional: bool,
    /// May be repeated.
    pub multiple: bool,
    /// Whether the token is repeated before each value.
    pub multiple_token: bool,
    /// The version that added the argument. Empty if the command always had it.
    pub since: &'static str,
    /// The nested arguments, if this argument is a choice (`one_of`) or a group (`block`).
    pub args: &'static [Arg],
}

/// Type of an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ArgKind {
    String,
    Integer,
    Double,
    Key,
    Pattern,
    UnixTime,
    PureToken,
    OneOf,
    Block,
}

impl ArgKind {
    /// Returns the name that COMMAND DOCS uses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Integer => "integer",
            Self::Double => "double",
            Self::Key => "key",
            Self::Pattern => "pattern",
            Self::UnixTime => "unix-time",
            Self::PureToken => "pure-token",
            Self::OneOf => "oneof",
            Self::Block => "block",
        }
    }
}

impl Arg {
    const fn new(name: &'static str, kind: ArgKind) -> Self {
        Self {
            name,
            kind,
            token: None,
            key_spec: None,
            optional: false,
            multiple: false,
            multiple_token: false,
            since: "",
            args: &[],
        }
    }
    /// Creates a string argument.
    pub const fn string(name: &'static str) -> Self {
        Self::new(name, ArgKind::String)
    }
    /// Creates an integer argument.
    pub const fn integer(name: &'static str) -> Self {
        Self::new(name, ArgKind::Integer)
    }
    /// Creates a double argument.
    pub const fn double(name: &'static str) -> Self {
        Self::new(name, ArgKind::Double)
    }
    /// Creates a glob pattern argument.
    pub const fn pattern(name: &'static str) -> Self {
        Self::new(name, ArgKind::Pattern)
    }
    /// Creates a Unix time argument.
    pub const fn unix_time(name: &'static str) -> Self {
        Self::new(name, ArgKind::UnixTime)
    }
    /// Creates a key argument that belongs to key spec number `spec`.
    pub const fn key(name: &'static str, spec: u8) -> Self {
        let mut a = Self::new(name, ArgKind::Key);
        a.key_spec = Some(spec);
        a
    }
    /// Creates a literal keyword argument.
    pub const fn word(name: &'static str, token: &'static str) -> Self {
        Self::new(name, ArgKind::PureToken).token(token)
    }
    /// Creates a choice between several arguments.
    pub const fn one_of(name: &'static str, args: &'static [Arg]) -> Self {
        let mut a = Self::new(name, ArgKind::OneOf);
        a.args = args;
        a
    }
    /// Creates a group of arguments that belong together.
    pub const fn block(name: &'static str, args: &'static [Arg]) -> Self {
        let mut a = Self::new(name, ArgKind::Block);
        a.args = args;
        a
    }
    /// Sets the keyword that precedes the argument.
    pub const fn token(mut self, token: &'static str) -> Self {
        self.token = Some(token);
        self
    }
    /// Makes the argument optional.
    pub const fn opt(mut self) -> Self {
        self.optional = true;
        self
    }
    /// Makes the argument repeatable.
    pub const fn multi(mut self) -> Self {
        self.multiple = true;
        self
    }
    /// Marks the argument as repeatable. Its keyword must be repeated before each value.
    pub const fn multi_token(mut self) -> Self {
        self.multiple = true;
        self.multiple_token = true;
        self
    }
    /// Associates this argument with the key spec at index `spec`. Use this for an argument that refers to keys without
    /// being a key, such as a SORT pattern.
    pub const fn in_key_spec(mut self, spec: u8) -> Self {
        self.key_spec = Some(spec);
        self
    }
    /// Sets the version that added the argument.
    pub const fn since(mut self, version: &'static str) -> Self {
        self.since = version;
        self
    }
}

impl KeySpec {
    /// Creates a spec for a single key at `index`.
    pub const fn one(index: u8, flags: KeyFlags) -> Self {
        Self::range(index, 0, 1, flags)
    }
    /// Creates a spec for keys starting at `first`. See [`Find::Range`].
    pub const fn range(first: u8, last: i16, step: u8, flags: KeyFlags) -> Self {
        Self {
            notes: "",
            flags,
            begin: BeginSearch::Index(first),
            find: Find::Range { last, step, limit: 0 },
        }
    }
    /// Creates a spec for `numkeys key [key ...]`, where `numkeys` is at argument index `num`.
    pub const fn counted(num: u8, flags: KeyFlags) -> Self {
        Self {
            notes: "",
            flags,
            begin: BeginSearch::Index(num),
            find: Find::KeyNum {
                num: 0,
                first: 1,
                step: 1,
            },
        }
    }
}

impl Spec {
    /// Default field values. A command declaration fills in its remaining fields with `..Spec::DEFAULT`.
    pub const DEFAULT: Self = Self {
        name: "",
        arity: 1,
        flags: Flags::NONE,
        acl: Acl::NONE,
        keys: &[],
        key_grammar: KeyGrammar::Specs,
        values: ValueNeed::Always,
        split: Split::Never,
        reach: Reach::Whole,
        scope: Scope::Implied,
        links: LinkUse::Never,
        element: None,
        secrets: SecretArgs::None,
        channels: ChannelArgs::None,
        databases: DatabaseArgs::Selected,
        log_role: LogRole::Ordinary,
        group: CommandGroup::Generic,
        since: "1.0.0",
        summary: "",
        complexity: "",
        tips: &[],
        args: &[],
        deprecated: None,
    };

    /// Returns all ACL categories, both declared and implied by the flags.
    ///
    /// The write, admin, pub/sub, blocking and fast flags imply the category of the same name. Admin also implies
    /// `dangerous`. A command that is not fast is `slow`. A read-only command is in `read` unless it runs scripts.
    pub const fn acl_categories(&self) -> Acl {
        let implied = [
            (Flags::WRITE, Acl::WRITE),
            (Flags::ADMIN, Acl::ADMIN.or(Acl::DANGEROUS)),
            (Flags::PUBSUB, Acl::PUBSUB),
            (Flags::BLOCKING, Acl::BLOCKING),
            (Flags::FAST, Acl::FAST),
        ];
        let mut all = self.acl;
        let mut i = 0;
        while i < implied.len() {
            if self.flags.has(implied[i].0) {
                all = all.or(implied[i].1);
            }
            i += 1;
        }
        if self.flags.has(Flags::READONLY) && !all.has(Acl::SCRIPTING) {
            all = all.or(Acl::READ);
        }
        if !all.has(Acl::FAST) {
            all = all.or(Acl::SLOW);
        }
        all
    }

    /// Returns the name of the module that provides this command in Redis, if any.
    pub fn module(&self) -> Option<&'static str> {
        use CommandGroup::{Bloom, CountMin, Cuckoo, TDigest, TopK};
        let is_sketch = matches!(self.group, CountMin | Cuckoo | TDigest | TopK);
        let group = if is_sketch { Bloom } else { self.group };
        self.flags.has(Flags::MODULE).then(|| group.name())
    }

    /// Returns the error for a wrong number of arguments. As in Redis, the name of a module command is shown in upper
    /// case.
    pub fn arity_error(&self) -> String {
        let mut name = self.name.to_owned();
        if self.module().is_some() {
            name.make_ascii_uppercase();
        }
        format!("ERR wrong number of arguments for '{name}' command")
    }

    /// Returns `true` if the arity allows `argc` arguments, including the command name.
    #[inline]
    pub const fn arity_ok(&self, argc: usize) -> bool {
        if self.arity >= 0 {
            argc == self.arity as usize
        } else {
            argc >= self.arity.unsigned_abs() as usize
        }
    }
}
