//! ACL: <https://redis.io/docs/latest/operate/oss_and_stack/management/security/acl/>. [`holdfast_acl`] implements the
//! rules, and [`holdfast_engine::acl`] applies them to connections.

mod file;
mod inquire;
mod log;
mod users;

use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{CommandGroup, Spec};

use super::{Call, ServerCommand, ServerError, ServerResult, help};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[
    &ACL,
    &ACL_HELP,
    &inquire::ACL_CAT,
    &inquire::ACL_DRYRUN,
    &inquire::ACL_GENPASS,
    &inquire::ACL_WHOAMI,
    &file::ACL_LOAD,
    &file::ACL_SAVE,
    &log::ACL_LOG,
    &users::ACL_DELUSER,
    &users::ACL_GETUSER,
    &users::ACL_LIST,
    &users::ACL_SETUSER,
    &users::ACL_USERS,
];

const ACL: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "acl",
        arity: -2,
        group: CommandGroup::Server,
        since: "6.0.0",
        summary: "Groups the subcommands for users and their permissions.",
        complexity: "Depends on the subcommand",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const ACL_HELP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "acl|help",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Server,
        since: "6.0.0",
        summary: "Lists the subcommands of ACL.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| help(call, "ACL", HELP)),
};

const HELP: &[(&str, &str)] = &[
    ("CAT [<category>]", "The categories, or the commands of one."),
    (
        "DELUSER <username> [<username> ...]",
        "Remove users and close their connections.",
    ),
    (
        "DRYRUN <username> <command> [<arg> ...]",
        "Tell whether the user may run the command, without running it.",
    ),
    ("GETUSER <username>", "The user's permissions."),
    (
        "GENPASS [<bits>]",
        "A random password in hexadecimal digits; 256 bits unless told otherwise.",
    ),
    ("LIST", "The users with their rules."),
    (
        "LOAD",
        "Reload the ACL file; nothing changes if a line is invalid.",
    ),
    ("LOG [<count>|RESET]", "Show or reset the log of recent denials."),
    ("SAVE", "Write the users to the ACL file."),
    (
        "SETUSER <username> <rule> [<rule> ...]",
        "Create or modify a user; the rules are applied atomically.",
    ),
    ("USERS", "The names of the users."),
    ("WHOAMI", "The user of this connection."),
];
