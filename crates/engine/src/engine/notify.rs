//! Publishes keyspace events according to `notify-keyspace-events`. See
//! <https://redis.io/docs/latest/develop/pubsub/keyspace-notifications>.
//!
//! Must not know: what commands do, which clients subscribe.

use holdfast_config::events;
use holdfast_storage::effects::{Class, KeyEvent};

use super::Engine;

/// Each event class, with its flag in `notify-keyspace-events`.
const CLASSES: [(i64, Class); 15] = [
    (events::GENERIC, Class::Generic),
    (events::STRING, Class::String),
    (events::LIST, Class::List),
    (events::SET, Class::Set),
    (events::HASH, Class::Hash),
    (events::ZSET, Class::Zset),
    (events::EXPIRED, Class::Expired),
    (events::EVICTED, Class::Evicted),
    (events::STREAM, Class::Stream),
    (events::KEY_MISS, Class::KeyMiss),
    (events::MODULE, Class::Module),
    (events::ARRAY, Class::Array),
    (events::NEW, Class::New),
    (events::OVERWRITTEN, Class::Overwritten),
    (events::TYPE_CHANGED, Class::TypeChanged),
];

impl Engine {
    /// Returns the event classes enabled by `notify-keyspace-events`.
    pub(super) fn event_mask(&self) -> u16 {
        let flags = self.config.notify_keyspace_events();
        if flags & (events::KEYSPACE | events::KEYEVENT | events::SUBKEYS) == 0 {
            return 0;
        }
        let enabled = CLASSES.iter().filter(|(flag, _)| flags & flag != 0);
        enabled.fold(0, |mask, (_, class)| mask | *class as u16)
    }

    /// Returns `true` if `notify-keyspace-events` enables subkey notifications, which list the affected hash fields.
    pub(super) fn wants_subkeys(&self) -> bool {
        let flags = self.config.notify_keyspace_events();
        flags & events::SUBKEYS != 0 && flags & events::HASH != 0
    }

    /// Publishes keyspace events.
    pub fn publish_events(&self, events: &[KeyEvent]) {
        if !self.pubsub.is_used() {
            return;
        }
        let flags = self.config.notify_keyspace_events();
        for key_event @ KeyEvent {
            db,
            event,
            key,
            subkeys,
        } in events
        {
            let db = db.to_string();
            let (db, name) = (db.as_bytes(), event.1.as_bytes());
            if flags & events::KEYSPACE != 0 {
                self.pubsub
                    .publish_event(&[b"__keyspace@", db, b"__:", key].concat(), name);
            }
            if flags & events::KEYEVENT != 0 {
                self.pubsub
                    .publish_event(&[b"__keyevent@", db, b"__:", name].concat(), key);
            }
            if !subkeys.is_empty() {
                self.publish_subkeys(key_event);
            }
        }
    }

    /// Publishes an event's subkey notifications, in the formats of Redis 8.8. These list the affected hash fields.
    fn publish_subkeys(
        &self,
        KeyEvent {
            db,
            event,
            key,
            subkeys,
        }: &KeyEvent,
    ) {
        let flags = self.config.notify_keyspace_events();
        let name = event.1.as_bytes();
        let fields: Vec<_> = subkeys.iter().map(|field| length_prefixed(field)).collect();
        let fields = fields.join(&b',');
        let channel = |kind: &str, rest: &[u8]| [format!("__{kind}@{db}__:").as_bytes(), rest].concat();
        let pair = |left: &[u8], right: &[u8]| [left, right].join(&b'|');
        if flags & events::SUBKEYSPACE != 0 {
            self.pubsub
                .publish_event(&channel("subkeyspace", key), &pair(name, &fields));
        }
        if flags & events::SUBKEYEVENT != 0 {
            let message = pair(&length_prefixed(key), &fields);
            self.pubsub.publish_event(&channel("subkeyevent", name), &message);
        }
        // Skip keys that contain a newline, because the channel name uses a newline to separate the key from the field.
        if flags & events::SUBKEYSPACE_ITEM != 0 && !key.contains(&b'\n') {
            let prefix = channel("subkeyspaceitem", key);
            for field in subkeys {
                self.pubsub
                    .publish_event(&[&prefix[..], field].join(&b'\n'), name);
            }
        }
        if flags & events::SUBKEYSPACE_EVENT != 0 {
            self.pubsub
                .publish_event(&channel("subkeyspaceevent", &pair(name, key)), &fields);
        }
    }
}

/// Formats a name as `length:name`.
fn length_prefixed(name: &[u8]) -> Vec<u8> {
    [format!("{}:", name.len()).as_bytes(), name].concat()
}
