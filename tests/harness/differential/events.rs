//! Collects keyspace events. A marker event follows each group of commands, to show which group caused an event.

use anyhow::{Context, Result, ensure};

use super::driver::Difference;
use super::oracle::Oracle;
use super::pool::{Args, cmd};
use crate::client::Client;
use crate::words::{join_short, quote_if_needed};

const MARKER_KEY: &str = "event-marker";

/// The channel and the key of an event.
type Event = (String, Vec<u8>);

/// Enables every keyspace event class that the reference server supports, and subscribes to the events.
pub(super) fn subscribe(client: &mut Client, against: Oracle) -> Result<()> {
    let classes = match against {
        Oracle::Redis8 | Oracle::Holdfast => "EAmnoc",
        Oracle::Redis7 | Oracle::Valkey9 => "EAmn",
    };
    let reply = client.call(&["CONFIG", "SET", "notify-keyspace-events", classes])?;
    ensure!(!reply.is_error(), "enabling events: {reply:?}");
    client.command("PSUBSCRIBE __keyevent@*")?;
    Ok(())
}

/// Returns a command to send after a group of commands. When the subscriber receives its `keymiss` event, it has
/// received all keyspace events of that group. PUBLISH would not do, because in a cluster its message can overtake them.
pub(super) fn marker() -> Args {
    cmd("GET").arg(MARKER_KEY).0
}

pub(super) fn is_marker(args: &Args) -> bool {
    args.get(1).is_some_and(|key| key == MARKER_KEY.as_bytes())
}

/// Returns the events before the next marker.
pub(super) fn receive(client: &mut Client) -> Result<Vec<Event>> {
    let mut events = Vec::new();
    loop {
        let reply = client.receive()?;
        let (channel, key) = reply
            .elements()
            .and_then(|parts| parts.get(2)?.text().zip(parts.get(3)?.bytes()))
            .with_context(|| format!("expected a message, got {reply:?}"))?;
        if key == MARKER_KEY.as_bytes() {
            return Ok(events);
        }
        events.push((channel.to_owned(), key.to_vec()));
    }
}

/// Reports that the two servers published different events for the commands in `unit`.
pub(super) fn difference(unit: &[Args], subject: &[Event], oracle: &[Event]) -> Difference {
    let show = |events: &[Event]| {
        let show_one = |(channel, key): &Event| {
            format!(
                "{} {}",
                channel.trim_start_matches("__keyevent"),
                quote_if_needed(key)
            )
        };
        events.iter().map(show_one).collect::<Vec<_>>().join(", ")
    };
    let name = unit
        .last()
        .and_then(|args| args.first())
        .map(|name| quote_if_needed(name).to_uppercase());
    let commands: Vec<_> = unit.iter().map(|args| join_short(args)).collect();
    Difference {
        kind: format!(
            "EVENTS {} {:?}",
            name.unwrap_or_default(),
            subject.len().cmp(&oracle.len())
        ),
        text: format!(
            "events of {}\n  subject {}\n  oracle  {}",
            commands.join(" ; "),
            show(subject),
            show(oracle)
        ),
    }
}
