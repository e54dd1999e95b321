//! The `# Clients` section of INFO.

use super::row::InfoUnit::{Bytes, Milliseconds, Number};
use super::row::{InfoLines, gauge, text};
use super::snapshot::Snapshot;

pub(super) fn lines(s: &Snapshot<'_>, out: &mut InfoLines) {
    let links = s
        .server
        .cluster
        .get()
        .map_or(0, |cluster| cluster.plane().links().len());
    let (pause_reason, paused_actions, pause_left_ms) = s.server.engine.describe_pause();
    out.extend([
        gauge("connected_clients", Number, s.connections.count)
            .help("Open client connections, without replicas."),
        gauge("cluster_connections", Number, links).help("Connections of the cluster bus."),
        gauge("maxclients", Number, s.server.engine.config.maxclients()).help("Limit on client connections."),
        gauge("client_recent_max_input_buffer", Bytes, s.connections.max_input)
            .help("Largest input buffer of a client."),
        gauge("client_recent_max_output_buffer", Bytes, s.connections.max_output)
            .help("Largest output buffer of a client."),
        gauge("blocked_clients", Number, s.connections.blocked)
            .help("Clients waiting in a blocking command, or for the end of a pause."),
        gauge(
            "tracking_clients",
            Number,
            s.server.engine.tracking.figures().clients,
        )
        .help("Clients with CLIENT TRACKING enabled."),
        gauge("pubsub_clients", Number, s.connections.pubsub).help("Clients with subscriptions."),
        gauge("watching_clients", Number, s.connections.watching).help("Clients that watch keys."),
        gauge("clients_in_timeout_table", Number, s.connections.with_timeout)
            .help("Blocked clients that have a timeout."),
        gauge("total_watched_keys", Number, s.interest.0).help("Keys that clients watch."),
        gauge("total_blocking_keys", Number, s.interest.1).help("Keys that blocked clients wait for."),
        gauge(
            "total_blocking_keys_on_nokey",
            Number,
            s.server.engine.blocking.required_keys(&s.server.engine.clients),
        )
        .help("Keys whose deletion would unblock a client."),
        text("paused_reason", pause_reason).help("Why commands are paused, or none."),
        text("paused_actions", paused_actions).help("Commands that are paused: all, write or none."),
        gauge("paused_timeout_milliseconds", Milliseconds, pause_left_ms)
            .help("Time until CLIENT PAUSE ends."),
    ]);
}
