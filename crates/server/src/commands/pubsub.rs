//! The SUBSCRIBE family, PUBLISH and PUBSUB: <https://redis.io/docs/latest/develop/interact/pubsub/>.

use std::sync::Arc;

use holdfast_cluster::in_sync::messages::OutgoingMessage;
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, ChannelArgs, CommandGroup, Scope, Spec};
use holdfast_engine::client::flag;
use holdfast_engine::pubsub::PubSub;
use holdfast_engine::registry::Registry;
use holdfast_engine::session::{ChannelKind, Flow, Replies, Session};
use holdfast_engine::worker::Source;
use holdfast_engine::{acl, execute};
use holdfast_resp::{OwnedFrame, Reply, encode_command};

use super::{Call, ServerCommand, ServerResult, help};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[
    &SUBSCRIBE,
    &UNSUBSCRIBE,
    &PSUBSCRIBE,
    &PUNSUBSCRIBE,
    &PUBLISH,
    &PUBSUB,
    &PUBSUB_CHANNELS,
    &PUBSUB_NUMSUB,
    &PUBSUB_NUMPAT,
    &PUBSUB_HELP,
];

pub(super) const SUBSCRIBE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "subscribe",
        arity: -2,
        flags: flags!(Flags: PUBSUB, NOSCRIPT, LOADING, STALE, ALLOW_SUBSCRIBED, NO_CONSOLE, SETS_CONNECTION),
        channels: ChannelArgs::All,
        group: CommandGroup::Pubsub,
        since: "2.0.0",
        summary: "Listens to channels.",
        complexity: "O(N), N: channels given",
        args: &[Arg::string("channel").multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: Action::Server(|call, args| subscribe(call, args, &CHANNELS)),
};

pub(super) const PSUBSCRIBE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "psubscribe",
        arity: -2,
        flags: flags!(Flags: PUBSUB, NOSCRIPT, LOADING, STALE, ALLOW_SUBSCRIBED, NO_CONSOLE, SETS_CONNECTION),
        channels: ChannelArgs::Patterns,
        group: CommandGroup::Pubsub,
        since: "2.0.0",
        summary: "Listens to the channels that match patterns.",
        complexity: "O(N), N: patterns given",
        args: &[Arg::block("pattern", &[Arg::pattern("pattern")]).multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: Action::Server(|call, args| subscribe(call, args, &PATTERNS)),
};

pub(super) const UNSUBSCRIBE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "unsubscribe",
        arity: -1,
        flags: flags!(Flags: PUBSUB, NOSCRIPT, LOADING, STALE, ALLOW_SUBSCRIBED, CHANGES_DELIVERY, NO_CONSOLE, SETS_CONNECTION),
        group: CommandGroup::Pubsub,
        since: "2.0.0",
        summary: "Stops listening to channels.",
        complexity: "O(N), N: channels unsubscribed from",
        args: &[Arg::string("channel").opt().multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(|call, args| unsubscribe(call, args, &CHANNELS)),
};

pub(super) const PUNSUBSCRIBE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "punsubscribe",
        arity: -1,
        flags: flags!(Flags: PUBSUB, NOSCRIPT, LOADING, STALE, ALLOW_SUBSCRIBED, CHANGES_DELIVERY, NO_CONSOLE, SETS_CONNECTION),
        group: CommandGroup::Pubsub,
        since: "2.0.0",
        summary: "Stops listening to patterns.",
        complexity: "O(N), N: patterns unsubscribed from",
        args: &[Arg::pattern("pattern").opt().multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(|call, args| unsubscribe(call, args, &PATTERNS)),
};

const PUBLISH: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "publish",
        arity: 3,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: PUBSUB, LOADING, STALE, FAST, MAY_REPLICATE, LOGGED, PUBLISHES, NO_STRIPES),
        channels: ChannelArgs::First,
        group: CommandGroup::Pubsub,
        since: "2.0.0",
        summary: "Sends a message to a channel.",
        complexity: "O(N+M), N: subscribers of the channel, M: patterns subscribed to by anyone",
        args: &[Arg::string("channel"), Arg::string("message")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(publish),
};

const PUBSUB: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "pubsub",
        arity: -2,
        group: CommandGroup::Pubsub,
        since: "2.8.0",
        summary: "Groups the subcommands for publish/subscribe.",
        complexity: "Depends on the subcommand",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const PUBSUB_CHANNELS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "pubsub|channels",
        arity: -2,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: PUBSUB, LOADING, STALE),
        group: CommandGroup::Pubsub,
        since: "2.8.0",
        summary: "Lists the channels that have subscribers.",
        complexity: "O(N), N: channels",
        args: &[Arg::pattern("pattern").opt()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(channels),
};

const PUBSUB_NUMSUB: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "pubsub|numsub",
        arity: -2,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: PUBSUB, LOADING, STALE),
        group: CommandGroup::Pubsub,
        since: "2.8.0",
        summary: "Counts the subscribers of channels.",
        complexity: "O(N), N: channels given",
        args: &[Arg::string("channel").opt().multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: Action::Server(numsub),
};

const PUBSUB_NUMPAT: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "pubsub|numpat",
        arity: 2,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: PUBSUB, LOADING, STALE),
        group: CommandGroup::Pubsub,
        since: "2.8.0",
        summary: "Counts the patterns that clients are subscribed to.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        let n = call.server.engine.pubsub.pattern_count();
        call.w.reply.int(n as i64);
        Ok(Flow::Continue)
    }),
};

const PUBSUB_HELP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "pubsub|help",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Pubsub,
        since: "6.2.0",
        summary: "Lists the subcommands of PUBSUB.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        help(
            call,
            "PUBSUB",
            &[
                (
                    "CHANNELS [<pattern>]",
                    "Channels with subscribers, all or those that match the pattern.",
                ),
                ("NUMPAT", "Number of patterns that clients are subscribed to."),
                (
                    "NUMSUB [<channel> ...]",
                    "Number of subscribers of each channel, patterns not counted.",
                ),
                (
                    "SHARDCHANNELS [<pattern>]",
                    "Shard channels with subscribers, all or those that match the pattern.",
                ),
                (
                    "SHARDNUMSUB [<shardchannel> ...]",
                    "Number of subscribers of each of these shard channels.",
                ),
            ],
        )
    }),
};

/// The replies for one kind of subscription: channel, pattern or sharded channel.
pub(super) struct SubscriptionKind {
    pub subscribe: &'static str,
    pub unsubscribe: &'static str,
    pub channels: ChannelKind,
    /// Returns the subscription count to include in the reply to a subscribe or unsubscribe command.
    pub count: fn(&Session) -> usize,
}

pub(super) const CHANNELS: SubscriptionKind = SubscriptionKind {
    subscribe: "subscribe",
    unsubscribe: "unsubscribe",
    channels: ChannelKind::Channel,
    count: |s| s.channels.len() + s.patterns.len(),
};

pub(super) const PATTERNS: SubscriptionKind = SubscriptionKind {
    subscribe: "psubscribe",
    unsubscribe: "punsubscribe",
    channels: ChannelKind::Pattern,
    count: |s| s.channels.len() + s.patterns.len(),
};

fn confirm(reply: &mut Reply, what: &str, name: Option<&[u8]>, count: usize) {
    reply.push(3);
    reply.bulk(what.as_bytes());
    match name {
        Some(name) => reply.bulk(name),
        None => reply.null(),
    }
    reply.int(count as i64);
}

/// Sends subscribe and unsubscribe confirmations even if CLIENT REPLY has turned replies off. Confirmations count as
/// Pub/Sub messages, not as replies.
fn send_if_muted(call: &mut Call<'_, '_>, from: usize) {
    if call.session.replies != Replies::On && call.locked.is_none() {
        call.session.client.send(&call.w.reply.buffer()[from..]);
    }
}

pub(super) fn subscribe(call: &mut Call<'_, '_>, args: Args<'_>, kind: &SubscriptionKind) -> ServerResult {
    let from = call.w.reply.len();
    for name in args.from(1) {
        call.session.set_subscribed(kind.channels, name, true);
        confirm(
            &mut call.w.reply,
            kind.subscribe,
            Some(name),
            (kind.count)(call.session),
        );
    }
    send_if_muted(call, from);
    call.session.note_subscriptions();
    if !call.session.is_unrestricted() && !call.session.is_sentinel {
        // Check the permissions again, because access may have been revoked since the first check. A revocation
        // disconnects only the existing subscribers, so it could have missed this client.
        let user = call.session.login.user();
        let is_pattern = kind.subscribe == PATTERNS.subscribe;
        if !args.from(1).all(|name| user.may_subscribe(name, is_pattern)) {
            return Ok(Flow::Close);
        }
    }
    Ok(Flow::Continue)
}

pub(super) fn unsubscribe(call: &mut Call<'_, '_>, args: Args<'_>, kind: &SubscriptionKind) -> ServerResult {
    let from = call.w.reply.len();
    let names: Vec<Box<[u8]>> = if args.len() > 1 {
        args.from(1).map(Box::from).collect()
    } else {
        call.session.subscribed(kind.channels).iter().cloned().collect()
    };
    if names.is_empty() {
        confirm(
            &mut call.w.reply,
            kind.unsubscribe,
            None,
            (kind.count)(call.session),
        );
    }
    for name in names {
        call.session.set_subscribed(kind.channels, &name, false);
        confirm(
            &mut call.w.reply,
            kind.unsubscribe,
            Some(&name),
            (kind.count)(call.session),
        );
    }
    send_if_muted(call, from);
    if call.locked.is_none() {
        call.deliver_mail(from); // inside a transaction, EXEC delivers the pending messages
    }
    call.session.note_subscriptions();
    Ok(Flow::Continue)
}

/// The Sentinel discovery channel. Its messages need no replication, because sentinels publish to each server directly.
///
/// Replicating them would also be harmful during a failover. Each message advances the replication offset, so other
/// replicas could get ahead of the promoted replica. They would then need a full sync.
const SENTINEL_CHANNEL: &[u8] = b"__sentinel__:hello";

/// Sends a message to this node's subscribers, and returns their number. If the running transaction may still be undone, the
/// message waits until it has committed.
pub(super) fn deliver(call: &mut Call<'_, '_>, args: Args<'_>, sharded: bool) -> usize {
    let send = move |pubsub: &PubSub, channel: &[u8], message: &[u8]| match sharded {
        true => pubsub.spublish(channel, message),
        false => pubsub.publish(channel, message),
    };
    let pubsub = &call.server.engine.pubsub;
    if !call
        .w
        .command
        .transaction
        .as_ref()
        .is_some_and(|transaction| transaction.delays_messages)
    {
        return send(pubsub, args.get(1), args.get(2));
    }
    let (channel, message) = (args.get(1).to_vec(), args.get(2).to_vec());
    execute::after_logging(call.w, move |w| _ = send(&w.engine.pubsub, &channel, &message));
    match sharded {
        true => pubsub.shard_subscriber_count(args.get(1)),
        false => pubsub.receivers(args.get(1)),
    }
}

fn publish(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if call.session.is_standalone
        && let Some(forwarding) = call.server.forwarding.get()
        && forwarding.publishes_elsewhere()
    {
        let (forwarding, client) = (Arc::clone(forwarding), Arc::clone(&call.session.client));
        let message = OutgoingMessage::new(args.get(1), args.get(2), false);
        execute::after_logging(call.w, move |_| forwarding.publish_for(client, message));
        call.w
            .reply
            .int(call.server.engine.pubsub.receivers(args.get(1)) as i64);
        return Ok(Flow::Continue);
    }
    let receivers = deliver(call, args, false);
    if args.get(1) == SENTINEL_CHANNEL {
        handle_sentinel_hello(call, args.get(2));
    } else {
        forward_to_cluster(call, args, false);
    }
    call.w.reply.int(receivers as i64);
    Ok(Flow::Continue)
}

/// Starts refusing writes if a sentinel announces that another server has replaced this primary. The announcement is
/// ignored unless the publishing user may run REPLICAOF or SLAVEOF.
fn handle_sentinel_hello(call: &mut Call<'_, '_>, message: &[u8]) {
    let server = Arc::clone(call.server);
    let Ok(own) = call.session.client.laddr.parse() else {
        return; // a Unix socket
    };
    if server.cluster.get().is_some() {
        return;
    }
    let may_replace = ["SLAVEOF", "REPLICAOF"].into_iter().any(|name| {
        let command = OwnedFrame::from_args([name.as_bytes(), &b"no"[..], &b"one"[..]]);
        let entry = Registry::get().find(name.as_bytes());
        let permitted = entry.zip(command.frame());
        permitted.is_some_and(|(entry, frame)| acl::allows(call.session, entry, &frame))
    });
    if !may_replace {
        return;
    }
    if let Some(link) = server.replication.follower.link() {
        link.note_sentinel();
        return;
    }
    server
        .replication
        .sentinel
        .handle_hello(&server.engine, own, message);
}

/// Forwards a published message to subscribers on other cluster nodes or on replicas.
pub(super) fn forward_to_cluster(call: &mut Call<'_, '_>, args: Args<'_>, sharded: bool) {
    let server = Arc::clone(call.server);
    match server.cluster.get() {
        Some(cluster) if call.session.client.has_flag(flag::NO_REPLICATION_ACKS) => {
            let (channel, message) = (args.get(1).to_vec(), args.get(2).to_vec());
            let cluster = Arc::clone(cluster);
            execute::after_logging(call.w, move |_| {
                cluster.plane().publish(&channel, &message, sharded);
            });
        }
        Some(cluster) => {
            let message = OutgoingMessage::new(args.get(1), args.get(2), sharded);
            let cluster = Arc::clone(cluster);
            execute::after_logging(call.w, move |_| cluster.in_sync.send_message(&cluster, message));
        }
        // There is no need to log the message if the server keeps no backlog for replicas.
        None if call.w.source != Source::Clients || !server.engine.role.has_backlog() => {}
        None => {
            let mut command = Vec::new();
            encode_command(&mut command, &args.frame().iter().collect::<Vec<_>>());
            execute::after_logging(call.w, move |w| {
                w.logged |= server.replication.append_message(&command).is_some();
            });
        }
    }
}

fn channels(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    show_channels(call, args, PubSub::channels)
}

fn numsub(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    reply_subscriber_counts(call, args, PubSub::listeners)
}

/// A function that lists the channels matching an optional pattern.
type Names = fn(&PubSub, Option<&[u8]>) -> Vec<Box<[u8]>>;

pub(super) fn show_channels(call: &mut Call<'_, '_>, args: Args<'_>, names: Names) -> ServerResult {
    if args.len() > 3 {
        return Err(super::wrong_subcommand(call.entry, args));
    }
    let names = names(&call.server.engine.pubsub, args.opt(2));
    call.w.reply.array(names.len());
    for name in names {
        call.w.reply.bulk(&name);
    }
    Ok(Flow::Continue)
}

pub(super) fn reply_subscriber_counts(
    call: &mut Call<'_, '_>,
    args: Args<'_>,
    count: fn(&PubSub, &[u8]) -> usize,
) -> ServerResult {
    call.w.reply.array((args.len() - 2) * 2);
    for channel in args.from(2) {
        let count = count(&call.server.engine.pubsub, channel);
        call.w.reply.bulk(channel);
        call.w.reply.int(count as i64);
    }
    Ok(Flow::Continue)
}
