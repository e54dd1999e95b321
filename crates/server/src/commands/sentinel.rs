//! All commands of the sentinel port: <https://valkey.io/topics/sentinel-clients/>. The replies have the shapes of Redis
//! 7.0.15 and Valkey 9.1, without the fields that describe a sentinel's probes.
//!
//! Clients of this port may be anonymous. No command here may reveal more than addresses, or keep much memory.

use std::fmt::Write;

use holdfast_cluster::Cluster;
use holdfast_cluster_state::state::{Node, View};
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::spec::{CommandGroup, Flags, Spec};
use holdfast_engine::session::Flow;
use holdfast_resp::Reply;

use super::pubsub::{self, SubscriptionKind};
use super::{Action, Call, ServerCommand, ServerError, ServerResult, auth, client, connection, help};
use crate::sentinel::{self, Address};

/// Declares a command of another port for this port too, optionally with another handler.
macro_rules! shared {
    ($command:path) => {
        shared!($command, $command.run)
    };
    ($command:path, $run:expr) => {
        &ServerCommand {
            spec: &Spec {
                flags: $command.spec.flags.or(Flags::ONLY_SENTINEL),
                deprecated: None,
                ..*$command.spec
            },
            cost: Cost::Constant,
            run: $run,
        }
    };
}

/// Declares a command that only this port has.
macro_rules! own {
    ($name:literal, $arity:literal, $run:expr) => {
        &ServerCommand {
            spec: &Spec {
                name: $name,
                arity: $arity,
                flags: Flags::ONLY_SENTINEL,
                group: CommandGroup::Sentinel,
                ..Spec::DEFAULT
            },
            cost: Cost::Constant,
            run: $run,
        }
    };
}

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[
    shared!(auth::AUTH),
    shared!(auth::HELLO),
    shared!(auth::QUIT),
    shared!(client::CLIENT),
    shared!(client::CLIENT_GETNAME),
    shared!(client::CLIENT_ID),
    shared!(client::CLIENT_SETINFO),
    shared!(client::CLIENT_SETNAME),
    shared!(connection::PING),
    shared!(
        pubsub::SUBSCRIBE,
        Action::Server(|call, args| subscribe(call, args, &pubsub::CHANNELS))
    ),
    shared!(
        pubsub::PSUBSCRIBE,
        Action::Server(|call, args| subscribe(call, args, &pubsub::PATTERNS))
    ),
    shared!(pubsub::UNSUBSCRIBE),
    shared!(pubsub::PUNSUBSCRIBE),
    own!("client|help", 2, Action::Server(client_help)),
    own!("info", -1, Action::Server(info)),
    own!("role", 1, Action::Server(role)),
    own!("sentinel", -2, Action::Container),
    own!("sentinel|ckquorum", 3, Action::Server(check_quorum)),
    own!("sentinel|failover", -3, Action::Server(failover)),
    own!("sentinel|get-master-addr-by-name", 3, Action::Server(address)),
    own!("sentinel|get-primary-addr-by-name", 3, Action::Server(address)),
    own!("sentinel|help", 2, Action::Server(sentinel_help)),
    own!("sentinel|master", 3, Action::Server(primary)),
    own!("sentinel|masters", 2, Action::Server(primaries)),
    own!("sentinel|myid", 2, Action::Server(my_id)),
    own!("sentinel|primaries", 2, Action::Server(primaries)),
    own!("sentinel|primary", 3, Action::Server(primary)),
    own!("sentinel|replicas", 3, Action::Server(replicas)),
    own!("sentinel|sentinels", 3, Action::Server(sentinels)),
    own!("sentinel|slaves", 3, Action::Server(replicas)),
];

/// Maximum number of channels and patterns of one client. A sentinel has about 40 kinds of event.
const MAX_SUBSCRIPTIONS: usize = 64;
/// Maximum length of a channel name or pattern, in bytes.
const MAX_CHANNEL_BYTES: usize = 64;
/// Maximum number of nodes in the reply to SENTINEL SENTINELS.
const MAX_LISTED_SENTINELS: usize = 16;

type Fields = Vec<(&'static str, String)>;

fn cluster<'a>(call: &Call<'a, '_>) -> Result<&'a Cluster, ServerError> {
    let cluster = call.server.cluster.get().map(|cluster| &**cluster);
    cluster.ok_or_else(|| ServerError::new("LOADING The node is starting"))
}

/// Returns the cluster if the command names it.
fn named_cluster<'a>(call: &Call<'a, '_>, args: Args<'_>) -> Result<&'a Cluster, ServerError> {
    if args.get(2) != call.server.engine.config.sentinel_master_name().as_bytes() {
        return Err(ServerError::new("ERR No such master with that name"));
    }
    cluster(call)
}

/// Returns the address that clients should use.
fn primary_address(call: &Call<'_, '_>, cluster: &Cluster) -> Option<Address> {
    let view = cluster.view();
    let (node, _) = sentinel::primary(cluster, &view)?;
    Address::standalone(&cluster.engine.config, &call.session.client, node)
}

/// Returns the other nodes that have a sentinel port.
fn other_sentinels(view: &View) -> impl Iterator<Item = &Node> {
    let has_port = |node: &Node| node.endpoint.sentinel_port != 0 || node.endpoint.sentinel_tls_port != 0;
    view.state
        .nodes
        .values()
        .filter(move |node| node.id != view.me && has_port(node))
}

fn describe(name: String, node: &Node, address: Address, flags: &str) -> Fields {
    vec![
        ("name", name),
        ("ip", address.host),
        ("port", address.port.to_string()),
        ("runid", node.id.as_str().to_owned()),
        ("flags", flags.to_owned()),
    ]
}

fn describe_primary(call: &Call<'_, '_>, cluster: &Cluster) -> Option<Fields> {
    let (view, config) = (cluster.view(), &cluster.engine.config);
    let (node, group) = sentinel::primary(cluster, &view)?;
    let address = Address::standalone(config, &call.session.client, node)?;
    let mut fields = describe(config.sentinel_master_name(), node, address, "master");
    fields.extend([
        (
            "down-after-milliseconds",
            cluster.routing.failover_time(config).as_millis().to_string(),
        ),
        ("role-reported", "master".to_owned()),
        ("config-epoch", group.epoch.to_string()),
        ("num-slaves", "0".to_owned()),
        ("num-other-sentinels", other_sentinels(&view).count().to_string()),
        ("quorum", (view.state.voters().count() / 2 + 1).to_string()),
    ]);
    Some(fields)
}

fn write_fields(reply: &mut Reply, fields: &Fields) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

fn reply_with_list(call: &mut Call<'_, '_>, list: &[Fields]) -> ServerResult {
    call.w.reply.array(list.len());
    list.iter()
        .for_each(|fields| write_fields(&mut call.w.reply, fields));
    Ok(Flow::Continue)
}

/// Replies with null if no primary is known. Clients then ask the next sentinel, which not all do after an error.
fn address(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let cluster = named_cluster(call, args).ok();
    match cluster.and_then(|cluster| primary_address(call, cluster)) {
        Some(Address { host, port }) => {
            call.w.reply.array(2);
            call.w.reply.bulk(host.as_bytes());
            call.w.reply.bulk(port.to_string().as_bytes());
        }
        None => call.w.reply.null_array(),
    }
    Ok(Flow::Continue)
}

/// Replies with an empty list if no primary is known, so that clients ask the next sentinel.
fn primaries(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let fields = cluster(call)
        .ok()
        .and_then(|cluster| describe_primary(call, cluster));
    reply_with_list(call, fields.as_slice())
}

fn primary(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let fields = describe_primary(call, named_cluster(call, args)?);
    let fields =
        fields.ok_or_else(|| ServerError::new("MASTERDOWN This node knows no primary that is up"))?;
    write_fields(&mut call.w.reply, &fields);
    Ok(Flow::Continue)
}

/// Lists no replicas, so that clients read from the primary. A replica's standalone port would forward their reads to
/// the primary anyway, and some clients reject it because it reports the role `master`.
fn replicas(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    named_cluster(call, args)?;
    reply_with_list(call, &[])
}

fn sentinels(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let cluster = named_cluster(call, args)?;
    let view = cluster.view();
    let describe = |node: &Node| {
        let address = Address::sentinel(&cluster.engine.config, &call.session.client, node)?;
        let flags = match cluster.plane().peer(node.id).failed {
            true => "s_down,sentinel,disconnected",
            false => "sentinel",
        };
        Some(describe(node.id.as_str().to_owned(), node, address, flags))
    };
    let list: Vec<Fields> = other_sentinels(&view)
        .filter_map(describe)
        .take(MAX_LISTED_SENTINELS)
        .collect();
    reply_with_list(call, &list)
}

fn check_quorum(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let cluster = named_cluster(call, args)?;
    if !sentinel::is_in_contact(cluster) {
        return Err(ServerError::new(
            "NOQUORUM This node has no contact with a majority of the voters",
        ));
    }
    let view = cluster.view();
    let is_up = |node: &&Node| node.id == view.me || !cluster.plane().peer(node.id).failed;
    let usable = view.state.voters().filter(is_up).count();
    call.w.reply.simple(&format!(
        "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
    ));
    Ok(Flow::Continue)
}

fn my_id(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let me = cluster(call)?.view().me;
    call.w.reply.bulk(me.as_str().as_bytes());
    Ok(Flow::Continue)
}

fn failover(_: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    Err(ServerError::new(
        "ERR The sentinel port changes nothing. Send CLUSTER FAILOVER to a replica's own port",
    ))
}

fn role(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let reply = &mut call.w.reply;
    reply.array(2);
    reply.bulk(b"sentinel");
    reply.array(1);
    reply.bulk(call.server.engine.config.sentinel_master_name().as_bytes());
    Ok(Flow::Continue)
}

fn info(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let (cluster, config) = (cluster(call)?, &call.server.engine.config);
    let (view, version) = (cluster.view(), config.reported_redis_version());
    let server = format!(
        "redis_version:{version}\r\nredis_mode:sentinel\r\nrun_id:{}\r\n",
        view.me.as_str()
    );
    let address = primary_address(call, cluster);
    let mut sentinel = format!("sentinel_masters:{}\r\n", u8::from(address.is_some()));
    if let Some(Address { host, port }) = address {
        let (name, count) = (config.sentinel_master_name(), other_sentinels(&view).count() + 1);
        let _always = write!(
            sentinel,
            "master0:name={name},status=ok,address={host}:{port},slaves=0,sentinels={count}\r\n"
        );
    }
    let is_wanted = |title: &str| {
        let names = [title, "default", "all", "everything"];
        args.len() == 1
            || args.from(1).any(|word| {
                names
                    .iter()
                    .any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
            })
    };
    let sections = [("Server", server), ("Sentinel", sentinel)];
    let sections = sections.iter().filter(|(title, _)| is_wanted(title));
    let texts: Vec<String> = sections
        .map(|(title, lines)| format!("# {title}\r\n{lines}"))
        .collect();
    call.w.reply.verbatim("txt", texts.join("\r\n").as_bytes());
    Ok(Flow::Continue)
}

fn subscribe(call: &mut Call<'_, '_>, args: Args<'_>, kind: &SubscriptionKind) -> ServerResult {
    let known = call.session.subscribed(kind.channels);
    let added = args.from(1).filter(|name| !known.contains(*name)).count();
    if call.session.subscriptions() + added > MAX_SUBSCRIPTIONS
        || args.from(1).any(|name| name.len() > MAX_CHANNEL_BYTES)
    {
        return Err(ServerError(format!(
            "ERR The sentinel port allows {MAX_SUBSCRIPTIONS} subscriptions of up to {MAX_CHANNEL_BYTES} bytes"
        )));
    }
    pubsub::subscribe(call, args, kind)
}

fn sentinel_help(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let lines = [
        (
            "CKQUORUM <name>",
            "Checks that this node reaches a majority of the voters.",
        ),
        (
            "GET-MASTER-ADDR-BY-NAME <name>",
            "Returns the address of the primary's standalone port.",
        ),
        ("MASTER <name>", "Describes the primary."),
        ("MASTERS", "Describes the primary, in a list."),
        ("MYID", "Returns this node's ID."),
        (
            "REPLICAS <name>",
            "Returns an empty list, because the primary serves all reads.",
        ),
        ("SENTINELS <name>", "Lists the sentinel ports of the other nodes."),
    ];
    help(call, "SENTINEL", &lines)
}

fn client_help(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let lines = [
        ("GETNAME", "Returns the name of this connection."),
        ("ID", "Returns the ID of this connection."),
        (
            "SETINFO <LIB-NAME|LIB-VER> <value>",
            "Records the client's library.",
        ),
        ("SETNAME <name>", "Names this connection."),
    ];
    help(call, "CLIENT", &lines)
}
