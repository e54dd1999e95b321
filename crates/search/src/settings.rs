//! FT.CONFIG, which reads and sets the `search-*` directives under their older names.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Spec};
use holdfast_config::Param;
use holdfast_engine::reconfigure;
use holdfast_engine::registry::Action;
use holdfast_engine::session::{Flow, ServerError, ServerRequest, ServerResult};
use holdfast_resp::Proto;
use holdfast_storage::glob;

use crate::service::SearchCommand;
use crate::service::SearchService;

/// The commands declared in this module.
pub(crate) const COMMANDS: &[&SearchCommand] = &[&CONFIG, &GET, &SET];

/// The options of FT.CONFIG, with their directives.
const OPTIONS: &[(&str, Param)] = &[
    ("CURSOR_MAX_IDLE", Param::SearchCursorMaxIdle),
    ("DEFAULT_DIALECT", Param::SearchDefaultDialect),
    ("MAXAGGREGATERESULTS", Param::SearchMaxAggregateResults),
    ("MAXEXPANSIONS", Param::SearchMaxPrefixExpansions),
    ("MAXPREFIXEXPANSIONS", Param::SearchMaxPrefixExpansions),
    ("MAXSEARCHRESULTS", Param::SearchMaxSearchResults),
    ("MINPREFIX", Param::SearchMinPrefix),
    ("ON_TIMEOUT", Param::SearchOnTimeout),
    ("TIMEOUT", Param::SearchTimeout),
];

const CONFIG: SearchCommand = SearchCommand {
    spec: &Spec {
        name: "ft.config",
        arity: -2,
        flags: flags!(Flags: MODULE),
        acl: flags!(Acl: SEARCH),
        group: CommandGroup::Search,
        since: "1.0.0",
        summary: "Groups the commands for search options.",
        complexity: "Depends on the subcommand",

        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const GET: SearchCommand = SearchCommand {
    spec: &Spec {
        name: "ft.config|get",
        arity: 3,
        flags: flags!(Flags: MODULE, LOADING, STALE),
        acl: flags!(Acl: SEARCH),
        group: CommandGroup::Search,
        since: "1.0.0",
        summary: "Returns the search options whose names match a pattern.",
        complexity: "O(1)",
        args: &[Arg::pattern("option")],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(get),
};

const SET: SearchCommand = SearchCommand {
    spec: &Spec {
        name: "ft.config|set",
        arity: 4,
        flags: flags!(Flags: ADMIN, MODULE, NOSCRIPT, LOADING, STALE),
        acl: flags!(Acl: SEARCH),
        group: CommandGroup::Search,
        since: "1.0.0",
        summary: "Sets a search option.",
        complexity: "O(1)",
        args: &[Arg::string("option"), Arg::string("value")],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(set),
};

fn get(service: &Arc<SearchService>, request: &mut ServerRequest<'_, '_>, args: Args<'_>) -> ServerResult {
    let is_wanted = |(name, _): &&(&str, Param)| glob::matches(args.get(2), name.as_bytes(), true);
    let (options, reply) = (OPTIONS.iter().filter(is_wanted), &mut request.w.reply);
    let is_map = reply.proto() == Proto::Resp3;
    match is_map {
        true => reply.map(options.clone().count()),
        false => reply.array(options.clone().count()),
    }
    for (name, param) in options {
        if !is_map {
            reply.array(2);
        }
        reply.bulk(name.as_bytes());
        reply.bulk(&service.engine.config.print(*param));
    }
    Ok(Flow::Continue)
}

fn set(service: &Arc<SearchService>, request: &mut ServerRequest<'_, '_>, args: Args<'_>) -> ServerResult {
    let option = OPTIONS.iter().find(|(name, _)| args.is(2, name));
    let (_, param) = option.ok_or_else(|| ServerError::new("Invalid option"))?;
    let unlimited = i64::MAX.to_string();
    let value = match (param, args.get(3)) {
        (Param::SearchMaxSearchResults | Param::SearchMaxAggregateResults, b"-1") => unlimited.as_bytes(),
        (_, value) => value,
    };
    let is_local = request.session.client.is_local();
    let (engine, pair) = (&service.engine, (param.name().as_bytes(), value));
    engine
        .config
        .update(&[pair], is_local, |update| reconfigure::prepare(engine, update))
        .map_err(ServerError::new)?;
    request.ok()
}
