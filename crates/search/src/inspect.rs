//! The commands that read the catalog: FT._LIST, FT.INFO, FT.ALIASLIST, FT.SYNDUMP and FT.DICTDUMP.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, KeyFlags, Spec};
use holdfast_engine::registry::Action;
use holdfast_engine::session::{Flow, ServerError, ServerRequest, ServerResult};
use holdfast_resp::Reply;

use crate::catalog::SearchCatalog;
use crate::distributed::queries;
use crate::entries::CatalogError;
use crate::live::LiveIndex;
use crate::report::IndexReport;
use crate::service::SearchCommand;
use crate::service::{SearchService, permit, permit_dictionary};
use crate::style::{catalog_error, uses_maps};

/// The commands declared in this module.
pub(crate) const COMMANDS: &[&SearchCommand] = &[&LIST, &INFO, &ALIASLIST, &SYNDUMP, &DICTDUMP];

const LIST: SearchCommand = SearchCommand {
    spec: &Spec {
        name: "ft._list",
        arity: 1,
        flags: flags!(Flags: READONLY, MODULE),
        acl: flags!(Acl: SEARCH, ADMIN),
        group: CommandGroup::Search,
        since: "2.0.0",
        summary: "Returns the names of all indexes.",
        complexity: "O(N), N: indexes",

        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(list),
};

const SCOPE: Arg = Arg::one_of(
    "scope",
    &[
        Arg::word("local", "LOCAL"),
        Arg::word("primary", "PRIMARY"),
        Arg::word("cluster", "CLUSTER"),
    ],
)
.opt();

const INFO: SearchCommand = SearchCommand {
    spec: &Spec {
        name: "ft.info",
        arity: -2,
        flags: flags!(Flags: READONLY, MODULE),
        acl: flags!(Acl: SEARCH),
        group: CommandGroup::Search,
        since: "1.0.0",
        summary: "Returns the definition, size and build progress of an index.",
        complexity: "O(N), N: fields",
        args: &[Arg::string("index"), SCOPE],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(info),
};

const ALIASLIST: SearchCommand = SearchCommand {
    spec: &Spec {
        name: "ft.aliaslist",
        arity: 2,
        flags: flags!(Flags: READONLY, MODULE),
        acl: flags!(Acl: SEARCH),
        group: CommandGroup::Search,
        since: "8.10.0",
        summary: "Returns the aliases of an index.",
        complexity: "O(N), N: aliases of all indexes",
        args: &[Arg::string("index")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(alias_list),
};

const SYNDUMP: SearchCommand = SearchCommand {
    spec: &Spec {
        name: "ft.syndump",
        arity: 2,
        flags: flags!(Flags: READONLY, MODULE),
        acl: flags!(Acl: SEARCH),
        group: CommandGroup::Search,
        since: "1.2.0",
        summary: "Returns each synonym of an index with its groups.",
        complexity: "O(N), N: synonyms of the index",
        args: &[Arg::string("index")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(synonym_dump),
};

const DICTDUMP: SearchCommand = SearchCommand {
    spec: &Spec {
        name: "ft.dictdump",
        arity: 2,
        flags: flags!(Flags: READONLY, MODULE),
        acl: flags!(Acl: SEARCH),
        group: CommandGroup::Search,
        since: "1.4.0",
        summary: "Returns the terms of a dictionary.",
        complexity: "O(N), N: terms in the dictionary",
        args: &[Arg::string("dictionary")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(dictionary_dump),
};

fn list(service: &Arc<SearchService>, request: &mut ServerRequest<'_, '_>, _: Args<'_>) -> ServerResult {
    let catalog = read_catalog(service, request)?;
    reply_with_set(
        &mut request.w.reply,
        catalog.indexes().map(|index| index.definition.name.as_bytes()),
    )
}

fn info(service: &Arc<SearchService>, request: &mut ServerRequest<'_, '_>, args: Args<'_>) -> ServerResult {
    let (index, _) = open(service, request, args)?;
    let (mut scope, mut accepts_gaps) = (None, false);
    for position in 2..args.len() {
        match &args.get(position).to_ascii_uppercase()[..] {
            b"LOCAL" => scope = Some("local"),
            b"PRIMARY" => scope = Some("primary"),
            b"CLUSTER" => scope = Some("cluster"),
            b"ALLSHARDS" => accepts_gaps = false,
            b"SOMESHARDS" => accepts_gaps = true,
            // Each node installs the coordinator's definitions before it answers, so every reply is consistent.
            b"CONSISTENT" | b"INCONSISTENT" => {}
            _ => return Err(ServerError::new(CatalogError::UnknownArgument)),
        }
    }
    if let (Some(scope @ ("primary" | "cluster")), None) = (scope, service.keeper.cluster()) {
        let option = scope.to_ascii_uppercase();
        return Err(ServerError(format!(
            "ERR {option} option is not valid in this configuration"
        )));
    }
    if scope != Some("local")
        && let Some(cluster) = service.cluster_to_ask(request)?
    {
        return queries::info(cluster, request, index, scope, accepts_gaps);
    }
    IndexReport::write_sum(
        vec![IndexReport::of(&index)],
        false,
        &index.definition,
        None,
        &mut request.w.reply,
    );
    Ok(Flow::Continue)
}

fn alias_list(
    service: &Arc<SearchService>,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
) -> ServerResult {
    let (index, catalog) = open(service, request, args)?;
    let name = index.definition.name.as_bytes();
    if name != args.get(1) {
        return Err(ServerError::new(CatalogError::UnknownIndex));
    }
    let aliases = catalog.aliases().filter(|(_, target)| *target == name);
    reply_with_set(&mut request.w.reply, aliases.map(|(alias, _)| alias))
}

fn synonym_dump(
    service: &Arc<SearchService>,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
) -> ServerResult {
    let (index, _) = open(service, request, args)?;
    let (terms, reply) = (index.synonyms.dump(), &mut request.w.reply);
    reply.map(terms.len());
    for (term, groups) in terms {
        reply.bulk(term);
        reply.array(groups.len());
        groups.into_iter().for_each(|group| reply.bulk(group));
    }
    Ok(Flow::Continue)
}

fn dictionary_dump(
    service: &Arc<SearchService>,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
) -> ServerResult {
    permit_dictionary(request, args, args.get(1), KeyFlags::ACCESS)?;
    let catalog = read_catalog(service, request)?;
    let terms = catalog.dictionary(args.get(1)).into_iter().flatten();
    reply_with_set(&mut request.w.reply, terms.map(Vec::as_slice))
}

/// Returns the current catalog, and delays the reply until its changes are durable.
fn read_catalog(
    service: &SearchService,
    request: &mut ServerRequest<'_, '_>,
) -> Result<Arc<SearchCatalog>, ServerError> {
    let catalog = service.catalog_for(request)?;
    request
        .w
        .record_read_dependency(service.engine.log.last_change_offset());
    Ok(catalog)
}

/// Finds the index that the first argument names. Unlike a query, this does not reset the timer of a TEMPORARY index.
fn open(
    service: &SearchService,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
) -> Result<(Arc<LiveIndex>, Arc<SearchCatalog>), ServerError> {
    let catalog = read_catalog(service, request)?;
    let index = catalog.index(args.get(1)).cloned();
    let index = index.ok_or_else(|| {
        catalog_error(
            &CatalogError::UnknownIndex,
            request.w.reply.library_style,
            args.get(1),
        )
    })?;
    permit(request, (args, 1), &index.definition, KeyFlags::ACCESS)?;
    Ok((index, catalog))
}

fn reply_with_set<'a>(reply: &mut Reply, members: impl Iterator<Item = &'a [u8]>) -> ServerResult {
    let members: Vec<_> = members.collect();
    match uses_maps(reply) {
        true => reply.set(members.len()),
        false => reply.array(members.len()),
    }
    members.into_iter().for_each(|member| reply.bulk(member));
    Ok(Flow::Continue)
}
