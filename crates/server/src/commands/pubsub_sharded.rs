//! SSUBSCRIBE, SUNSUBSCRIBE, SPUBLISH and their PUBSUB subcommands:
//! <https://redis.io/docs/latest/develop/interact/pubsub/#sharded-pubsub>. Sharded channels have their own namespace:
//! their messages never reach a regular channel or pattern of the same name.

use holdfast_cluster::react;
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, ChannelArgs, CommandGroup, KeySpec, Scope, Spec};
use holdfast_engine::pubsub::PubSub;
use holdfast_engine::session::{ChannelKind, Flow};

use super::pubsub::{
    SubscriptionKind, forward_to_cluster, reply_subscriber_counts, show_channels, subscribe, unsubscribe,
};
use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[
    &SSUBSCRIBE,
    &SUNSUBSCRIBE,
    &SPUBLISH,
    &PUBSUB_SHARDCHANNELS,
    &PUBSUB_SHARDNUMSUB,
];

const SSUBSCRIBE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "ssubscribe",
        arity: -2,
        flags: flags!(Flags: PUBSUB, NOSCRIPT, LOADING, STALE, ALLOW_SUBSCRIBED, SHARDED_PUBSUB, NO_CONSOLE, SETS_CONNECTION),
        keys: &[KeySpec::range(1, -1, 1, flags!(KeyFlags: NOT_KEY))],
        channels: ChannelArgs::All,
        group: CommandGroup::Pubsub,
        since: "7.0.0",
        summary: "Listens to shard channels.",
        complexity: "O(N), N: channels given",
        args: &[Arg::string("shardchannel").multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: Action::Server(|call, args| {
        if call.locked.is_some() {
            // As in Redis, SSUBSCRIBE is not allowed in a transaction, although SUBSCRIBE and PSUBSCRIBE are.
            return Err(ServerError::new(
                "ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client",
            ));
        }
        let flow = subscribe(call, args, &SHARD_CHANNELS);
        // If the cluster state changed during this command, the channel's slot may now belong to another node.
        // Unsubscribe the client from all shard channels whose slots this node no longer serves.
        if call.w.router.as_ref().is_some_and(|router| !router.is_current()) {
            react::request_shard_unsubscribe(&call.session.client);
        }
        flow
    }),
};

const SUNSUBSCRIBE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "sunsubscribe",
        arity: -1,
        flags: flags!(
            Flags: PUBSUB, NOSCRIPT, LOADING, STALE, ALLOW_SUBSCRIBED, SHARDED_PUBSUB, CHANGES_DELIVERY,
            NO_CONSOLE, SETS_CONNECTION
        ),
        keys: &[KeySpec::range(1, -1, 1, flags!(KeyFlags: NOT_KEY))],
        group: CommandGroup::Pubsub,
        since: "7.0.0",
        summary: "Stops listening to shard channels.",
        complexity: "O(N), N: channels unsubscribed from",
        args: &[Arg::string("shardchannel").opt().multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(|call, args| unsubscribe(call, args, &SHARD_CHANNELS)),
};

const SPUBLISH: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "spublish",
        arity: 3,
        flags: flags!(Flags: PUBSUB, LOADING, STALE, FAST, MAY_REPLICATE, LOGGED, PUBLISHES, SHARDED_PUBSUB, NO_STRIPES),
        keys: &[KeySpec::one(1, flags!(KeyFlags: NOT_KEY))],
        channels: ChannelArgs::First,
        group: CommandGroup::Pubsub,
        since: "7.0.0",
        summary: "Sends a message to a shard's channel.",
        complexity: "O(N), N: subscribers of the channel",
        args: &[Arg::string("shardchannel"), Arg::string("message")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(spublish),
};

const PUBSUB_SHARDCHANNELS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "pubsub|shardchannels",
        arity: -2,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: PUBSUB, LOADING, STALE),
        group: CommandGroup::Pubsub,
        since: "7.0.0",
        summary: "Lists the shard channels that have subscribers.",
        complexity: "O(N), N: shard channels",
        args: &[Arg::pattern("pattern").opt()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(|call, args| show_channels(call, args, PubSub::shard_channels)),
};

const PUBSUB_SHARDNUMSUB: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "pubsub|shardnumsub",
        arity: -2,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: PUBSUB, LOADING, STALE),
        group: CommandGroup::Pubsub,
        since: "7.0.0",
        summary: "Counts the subscribers of shard channels.",
        complexity: "O(N), N: channels given",
        args: &[Arg::string("shardchannel").opt().multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: Action::Server(|call, args| reply_subscriber_counts(call, args, PubSub::shard_subscriber_count)),
};

const SHARD_CHANNELS: SubscriptionKind = SubscriptionKind {
    subscribe: "ssubscribe",
    unsubscribe: "sunsubscribe",
    channels: ChannelKind::Shard,
    count: |s| s.shard_channels.len(),
};

fn spublish(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let receivers = super::pubsub::deliver(call, args, true);
    forward_to_cluster(call, args, true);
    call.w.reply.int(receivers as i64);
    Ok(Flow::Continue)
}
