//! The definition of one configuration directive: its name, value type, mutability and description.
//!
//! A definition is a constant and does not hold the directive's current value. The definitions are in `params.rs`.
//! Parsing and printing are in `value.rs`.

/// An additional validator for a directive. It receives the value as text, with numbers in decimal, and returns an
/// error message if the value is invalid.
pub type Rule = fn(&[u8]) -> Result<(), &'static str>;

/// One directive of the configuration.
#[derive(Debug, Clone, Copy)]
pub struct Directive {
    /// Name as CONFIG GET prints it, lower case.
    pub name: &'static str,
    /// An older name for the directive (`slave-priority`, `hash-max-ziplist-entries`).
    pub alias: Option<&'static str>,
    /// The value type.
    pub kind: DirectiveKind,
    /// The default in configuration file syntax, with arguments separated by single spaces.
    pub default: &'static str,
    /// A function that computes a machine-dependent default. If it is set, `default` is only documentation.
    pub computed: Option<fn() -> String>,
    /// Whether the directive can be changed at runtime.
    pub mutability: Mutability,
    /// The nodes on which CONFIG SET changes the directive.
    pub scope: Scope,
    /// True if a valid value can fail to take effect, as a port does that is in use.
    pub fallible: bool,
    /// True if a pattern such as `CONFIG GET *` omits this directive. CONFIG GET still returns it when given its exact
    /// name. Redis hides its test-only directives in this way.
    pub hidden: bool,
    /// True if CONFIG GET does not show the value. Redis's own passwords are shown, because its tools read them.
    pub write_only: bool,
    /// Whether the server uses or ignores the directive.
    pub status: Status,
    /// True if the directive is ignored, and another value than its default would promise behaviour that Holdfast
    /// lacks. CONFIG SET refuses such a value.
    pub unsupported: bool,
    /// True if the value is the path of a file that CONFIG SET reloads even when the path is unchanged. Redis does this
    /// for certificates.
    pub reread: bool,
    /// An additional validator, run after the value has been parsed.
    pub check: Option<Rule>,
    /// Our own description of the directive, for the sample file.
    pub doc: &'static str,
}

/// Whether a directive can be changed at runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutability {
    /// CONFIG SET may change the directive.
    Mutable,
    /// The directive can be set only at startup.
    Immutable,
    /// CONFIG SET may change the directive only if `enable-protected-configs` allows that.
    Protected,
}

/// The nodes on which CONFIG SET changes a directive. See docs/internals/adr/0021-cluster-wide-settings.md.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Only the node that receives the command. This is the scope of machine resources, passwords and diagnostics. It
    /// is also the scope of what a node does while the cluster is down, because that cluster cannot commit a change.
    Node,
    /// Like `Node`, for a directive that tells this node from the others, such as its address. It cannot be set through
    /// the standalone port, which passes CONFIG SET on to all nodes.
    Identity,
    /// All nodes, because clients should see the same value everywhere, or because a failover must not change it.
    Cluster,
}

/// Whether a directive has any effect in Holdfast.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The server uses the directive's value.
    Used,
    /// The server accepts the directive for compatibility with Redis, but ignores it. The string explains why.
    Ignored(&'static str),
}

/// One keyword of an enumerated directive, with its stored code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Choice {
    /// The keyword, matched case-insensitively.
    pub name: &'static str,
    /// The stored number. Keywords with the same code are synonyms, and CONFIG GET prints the first of them.
    pub code: i64,
}

/// The value type of a directive.
#[derive(Debug, Clone, Copy)]
pub enum DirectiveKind {
    /// `yes` or `no`; stored as 1 or 0.
    Bool,
    /// A decimal integer in `min..=max`, written strictly (no sign `+`, no leading zero).
    Int {
        /// Minimum value.
        min: i64,
        /// Maximum value.
        max: i64,
    },
    /// A size in bytes with an optional unit: `b`, `k`, `m` or `g` (powers of 1000), or `kb`, `mb` or `gb` (powers of
    /// 1024).
    Memory {
        /// Minimum size in bytes.
        min: u64,
        /// Maximum size in bytes. Values above `i64::MAX` are stored as `i64::MAX`.
        max: u64,
    },
    /// A memory size with an optional unit, or a percentage of `maxmemory`. The percentage `n%` is stored as `-n`.
    MemoryOrPercent,
    /// An octal number in `0..=max`.
    Octal {
        /// Maximum value.
        max: i64,
    },
    /// One keyword from a list.
    Choice(&'static [Choice]),
    /// Several keywords from a list, stored as the bitwise OR of their codes.
    Flags(&'static [Choice]),
    /// One argument of arbitrary bytes.
    Text,
    /// One argument of arbitrary bytes that must never be logged.
    Secret,
    /// A directory that exists; kept as an absolute path.
    Directory,
    /// Up to `max` arguments.
    Words {
        /// Maximum number of arguments.
        max: usize,
    },
    /// `host port`, or `no one`.
    ReplicaOf,
    /// Save points, each written as `<seconds> <changes>`.
    Save,
    /// Output buffer limits, each written as `<class> <hard limit> <soft limit> <soft seconds>`.
    OutputLimits,
    /// A string of event class letters for `notify-keyspace-events`, such as `KEA`.
    Notify,
    /// Three OOM killer scores: for a primary, for a replica and for a background child process.
    OomScores,
    /// Percentiles between 0 and 100.
    Percentiles,
    /// A directive that can be set only in a configuration file, where it may be repeated. Each of its lines has at
    /// least `min_words` arguments.
    Lines {
        /// Minimum number of arguments.
        min_words: usize,
        /// Maximum number of arguments.
        max_words: usize,
    },
}

impl DirectiveKind {
    /// Returns `true` if the directive takes several arguments in a file. CONFIG SET splits the value of such a
    /// directive at spaces.
    pub const fn takes_multiple_args(&self) -> bool {
        match self {
            DirectiveKind::Flags(_)
            | DirectiveKind::Words { .. }
            | DirectiveKind::ReplicaOf
            | DirectiveKind::Save
            | DirectiveKind::OutputLimits
            | DirectiveKind::OomScores
            | DirectiveKind::Percentiles
            | DirectiveKind::Lines { .. } => true,
            DirectiveKind::Bool
            | DirectiveKind::Int { .. }
            | DirectiveKind::Memory { .. }
            | DirectiveKind::MemoryOrPercent
            | DirectiveKind::Octal { .. }
            | DirectiveKind::Choice(_)
            | DirectiveKind::Text
            | DirectiveKind::Secret
            | DirectiveKind::Directory
            | DirectiveKind::Notify => false,
        }
    }

    /// Returns `true` if the value is stored as a number.
    pub const fn is_number(&self) -> bool {
        match self {
            DirectiveKind::Bool
            | DirectiveKind::Int { .. }
            | DirectiveKind::Memory { .. }
            | DirectiveKind::MemoryOrPercent
            | DirectiveKind::Octal { .. }
            | DirectiveKind::Choice(_)
            | DirectiveKind::Flags(_)
            | DirectiveKind::Notify => true,
            DirectiveKind::Text
            | DirectiveKind::Secret
            | DirectiveKind::Directory
            | DirectiveKind::Words { .. }
            | DirectiveKind::ReplicaOf
            | DirectiveKind::Save
            | DirectiveKind::OutputLimits
            | DirectiveKind::OomScores
            | DirectiveKind::Percentiles
            | DirectiveKind::Lines { .. } => false,
        }
    }

    /// Returns `true` if the directive is valid only in a file and is unknown to CONFIG GET and SET.
    pub const fn is_file_only(&self) -> bool {
        matches!(self, DirectiveKind::Lines { .. })
    }
}

impl Directive {
    /// Creates a directive with the default properties: mutable, per node, visible, not ignored, and without an alias.
    pub const fn new(
        name: &'static str,
        kind: DirectiveKind,
        default: &'static str,
        doc: &'static str,
    ) -> Self {
        Directive {
            name,
            alias: None,
            kind,
            default,
            computed: None,
            mutability: Mutability::Mutable,
            scope: Scope::Node,
            fallible: false,
            hidden: false,
            write_only: false,
            status: Status::Used,
            reread: false,
            unsupported: false,
            check: None,
            doc,
        }
    }

    /// Adds an older name as an alias.
    pub const fn alias(mut self, alias: &'static str) -> Self {
        self.alias = Some(alias);
        self
    }

    /// Makes the directive immutable after startup.
    pub const fn fixed(mut self) -> Self {
        self.mutability = Mutability::Immutable;
        self
    }

    /// Allows changes only if `enable-protected-configs` permits them.
    pub const fn protected(mut self) -> Self {
        self.mutability = Mutability::Protected;
        self
    }

    /// Makes CONFIG SET change the directive on all nodes of a cluster.
    pub const fn cluster_wide(mut self) -> Self {
        self.scope = Scope::Cluster;
        self
    }

    /// Gives the directive [`Scope::Identity`].
    pub const fn identity(mut self) -> Self {
        self.scope = Scope::Identity;
        self
    }

    /// Marks a directive that is passed to [`Update::prepare`](crate::Update::prepare).
    pub const fn fallible(mut self) -> Self {
        self.fallible = true;
        self
    }

    /// Hides the directive from CONFIG GET patterns.
    pub const fn hidden(mut self) -> Self {
        self.hidden = true;
        self
    }

    /// Hides the value from CONFIG GET.
    pub const fn write_only(mut self) -> Self {
        self.write_only = true;
        self
    }

    /// Marks the directive as accepted but ignored.
    pub const fn ignored(mut self, reason: &'static str) -> Self {
        self.status = Status::Ignored(reason);
        self
    }

    /// Marks the directive as ignored at startup, and refused by CONFIG SET.
    pub const fn unsupported(mut self, reason: &'static str) -> Self {
        self.unsupported = true;
        self.ignored(reason)
    }

    /// Makes CONFIG SET reapply the directive even if its value is unchanged. The value is a path, and the file's
    /// contents may have changed.
    pub const fn reread(mut self) -> Self {
        self.reread = true;
        self
    }

    /// Sets a machine-dependent default.
    pub const fn computed(mut self, default: fn() -> String) -> Self {
        self.computed = Some(default);
        self
    }

    /// Adds a validator.
    pub const fn check(mut self, rule: Rule) -> Self {
        self.check = Some(rule);
        self
    }

    /// Returns the default that applies on this machine.
    pub fn default_text(&self) -> std::borrow::Cow<'static, str> {
        match self.computed {
            Some(compute) => compute().into(),
            None => self.default.into(),
        }
    }
}
