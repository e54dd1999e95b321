//! Publishes keyspace events according to `notify-keyspace-events`. See
//! <https://redis.io/docs/latest/develop/pubsub/keyspace-notifications>.
//!
//! Must not know: what commands do, which clients subscribe.

use holdfast_config::{Param, events};
use holdfast_storage::effects::{Class, KeyEvent};

use super::Engine;

impl Engine {
    /// Returns the event classes enabled by `notify-keyspace-events`.
    pub(super) fn event_mask(&self) -> u16 {
        self.notify_flags().map_or(0, |n| n.classes)
    }

    /// Returns `true` if `notify-keyspace-events` enables subkey notifications, which list the affected hash fields.
    pub(super) fn wants_subkeys(&self) -> bool {
        let flags = self.config.notify_keyspace_events();
        flags & events::SUBKEYS != 0 && flags & events::HASH != 0
    }

    fn notify_flags(&self) -> Option<Notify> {
        Notify::parse(&self.config.print(Param::NotifyKeyspaceEvents))
    }

    /// Publishes keyspace events.
    pub fn publish_events(&self, events: &[KeyEvent]) {
        let Some(notify) = self.notify_flags() else { return };
        if !self.pubsub.is_used() {
            return;
        }
        for key_event @ KeyEvent {
            db,
            event,
            key,
            subkeys,
        } in events
        {
            if notify.keyspace {
                let channel = [format!("__keyspace@{db}__:").as_bytes(), key].concat();
                self.pubsub.publish(&channel, event.1.as_bytes());
            }
            if notify.keyevent {
                self.pubsub
                    .publish(format!("__keyevent@{db}__:{}", event.1).as_bytes(), key);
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
                .publish(&channel("subkeyspace", key), &pair(name, &fields));
        }
        if flags & events::SUBKEYEVENT != 0 {
            let message = pair(&length_prefixed(key), &fields);
            self.pubsub.publish(&channel("subkeyevent", name), &message);
        }
        // Skip keys that contain a newline, because the channel name uses a newline to separate the key from the field.
        if flags & events::SUBKEYSPACE_ITEM != 0 && !key.contains(&b'\n') {
            let prefix = channel("subkeyspaceitem", key);
            for field in subkeys {
                self.pubsub.publish(&[&prefix[..], field].join(&b'\n'), name);
            }
        }
        if flags & events::SUBKEYSPACE_EVENT != 0 {
            self.pubsub
                .publish(&channel("subkeyspaceevent", &pair(name, key)), &fields);
        }
    }
}

/// Formats a name as `length:name`.
fn length_prefixed(name: &[u8]) -> Vec<u8> {
    [format!("{}:", name.len()).as_bytes(), name].concat()
}

/// The flags of `notify-keyspace-events`.
struct Notify {
    keyspace: bool,
    keyevent: bool,
    classes: u16,
}

impl Notify {
    fn parse(text: &[u8]) -> Option<Self> {
        let mut n = Self {
            keyspace: false,
            keyevent: false,
            classes: 0,
        };
        for b in text {
            n.classes |= match b {
                b'K' => {
                    n.keyspace = true;
                    0
                }
                b'E' => {
                    n.keyevent = true;
                    0
                }
                b'A' => {
                    Class::Generic as u16
                        | Class::String as u16
                        | Class::List as u16
                        | Class::Set as u16
                        | Class::Hash as u16
                        | Class::Zset as u16
                        | Class::Expired as u16
                        | Class::Evicted as u16
                        | Class::Stream as u16
                        | Class::Module as u16
                        | Class::Array as u16
                }
                b'g' => Class::Generic as u16,
                b'$' => Class::String as u16,
                b'l' => Class::List as u16,
                b's' => Class::Set as u16,
                b'h' => Class::Hash as u16,
                b'z' => Class::Zset as u16,
                b'x' => Class::Expired as u16,
                b'e' => Class::Evicted as u16,
                b't' => Class::Stream as u16,
                b'm' => Class::KeyMiss as u16,
                b'd' => Class::Module as u16,
                b'a' => Class::Array as u16,
                b'n' => Class::New as u16,
                b'o' => Class::Overwritten as u16,
                b'c' => Class::TypeChanged as u16,
                _ => 0,
            };
        }
        let has_channel = text.iter().any(|letter| b"KESTIV".contains(letter));
        (has_channel && n.classes != 0).then_some(n)
    }
}
