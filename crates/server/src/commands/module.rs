//! MODULE. It lists the built-in features that Redis implements as modules. Loading a module always fails.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Scope, Spec};
use holdfast_engine::session::Flow;
use holdfast_resp::Reply;

use super::{Call, ServerCommand, ServerError, ServerResult, help};
use crate::commands::Action;
use crate::extensions::MODULES;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[
    &MODULE,
    &MODULE_HELP,
    &MODULE_LIST,
    &MODULE_LOAD,
    &MODULE_LOADEX,
    &MODULE_UNLOAD,
];

const MODULE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "module",
        arity: -2,
        group: CommandGroup::Server,
        since: "4.0.0",
        summary: "Groups the subcommands for modules.",
        complexity: "Depends on the subcommand",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const MODULE_HELP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "module|help",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Server,
        since: "5.0.0",
        summary: "Lists the subcommands of MODULE.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        help(
            call,
            "MODULE",
            &[
                ("LIST", "List the built-in modules."),
                ("LOAD <path> [<arg> ...]", "Always an error."),
                (
                    "LOADEX <path> [[CONFIG NAME VALUE] [CONFIG NAME VALUE]] [ARGS ...]",
                    "Always an error.",
                ),
                ("UNLOAD <name>", "Always an error."),
            ],
        )
    }),
};

const MODULE_LIST: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "module|list",
        arity: 2,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: ADMIN, NOSCRIPT),
        group: CommandGroup::Server,
        since: "4.0.0",
        summary: "Lists the loaded modules.",
        complexity: "O(1)",
        tips: &["nondeterministic_output_order"],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        write_list(&mut call.w.reply);
        Ok(Flow::Continue)
    }),
};

const MODULE_LOAD: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "module|load",
        arity: -3,
        scope: Scope::OneNode,
        flags: flags!(Flags: ADMIN, NOSCRIPT, NO_ASYNC_LOADING, MODULE_GUARD),
        group: CommandGroup::Server,
        since: "4.0.0",
        summary: "Always fails, because modules cannot be loaded.",
        complexity: "O(1)",
        args: &[Arg::string("path"), Arg::string("arg").opt().multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(load),
};

const MODULE_LOADEX: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "module|loadex",
        arity: -3,
        scope: Scope::OneNode,
        flags: flags!(Flags: ADMIN, NOSCRIPT, NO_ASYNC_LOADING, MODULE_GUARD),
        group: CommandGroup::Server,
        since: "7.0.0",
        summary: "Always fails, because modules cannot be loaded.",
        complexity: "O(1)",
        args: &[
            Arg::string("path"),
            Arg::block("configs", &[Arg::string("name"), Arg::string("value")])
                .token("CONFIG")
                .opt()
                .multi_token(),
            Arg::block("args", &[Arg::string("arg")])
                .token("ARGS")
                .opt()
                .multi(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(load),
};

const MODULE_UNLOAD: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "module|unload",
        arity: 3,
        scope: Scope::OneNode,
        flags: flags!(Flags: ADMIN, NOSCRIPT, NO_ASYNC_LOADING, MODULE_GUARD),
        group: CommandGroup::Server,
        since: "4.0.0",
        summary: "Always fails, because modules cannot be unloaded.",
        complexity: "O(1)",
        args: &[Arg::string("name")],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|_, args| {
        let is_built_in = MODULES.iter().any(|(name, _)| args.is(2, name));
        Err(ServerError::new(if is_built_in {
            "ERR Error unloading module: the module can't be unloaded"
        } else {
            "ERR Error unloading module: no such module with that name"
        }))
    }),
};

/// Writes the list of modules for MODULE LIST and HELLO.
pub(super) fn write_list(reply: &mut Reply) {
    reply.array(MODULES.len());
    for &(name, version) in MODULES {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(name.as_bytes());
        reply.bulk(b"ver");
        reply.int(version);
        reply.bulk(b"path");
        reply.bulk(b"");
        reply.bulk(b"args");
        reply.array(0);
    }
}

fn load(_: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let path = String::from_utf8_lossy(args.get(2)).into_owned();
    tracing::warn!(path, "Module failed to load: this server has no modules");
    Err(ServerError::new(
        "ERR Error loading the extension. Please check the server logs.",
    ))
}
