//! The queue of clients that are blocked on a key, oldest first.
//!
//! Must not know: what a client is, how a client is served.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

/// An opaque handle to the server's state for a blocked client.
pub type Waiting = Arc<dyn Any + Send + Sync>;

/// A client's position in the wait queues of its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitTicket {
    /// Identifies the condition that the client waits for. Clients with the same `class` wait for the same condition.
    /// If the first of them cannot be served, the others need not be checked.
    pub class: u64,
    /// Sequence number assigned when the client blocked. The client with the lowest number is served first.
    pub ticket: u64,
}

/// The clients blocked on one key. Adding, removing and finding the next client take logarithmic time.
#[derive(Debug, Default)]
pub struct WaitQueue(BTreeMap<WaitTicket, Waiting>);

impl WaitQueue {
    /// Adds a client. The client is added only once, even if its command lists the key twice.
    pub(super) fn enter(&mut self, place: WaitTicket, client: &Waiting) {
        self.0.entry(place).or_insert_with(|| Arc::clone(client));
    }

    /// Removes a client. Returns `true` if no client is left.
    pub(super) fn leave(&mut self, place: WaitTicket) -> bool {
        self.0.remove(&place);
        self.0.is_empty()
    }

    /// Returns the next client at or after queue position `from`. Only clients that wait for the same condition
    /// (`from.class`) are considered.
    pub fn next(&self, from: WaitTicket) -> Option<(WaitTicket, &Waiting)> {
        let last = WaitTicket {
            ticket: u64::MAX,
            ..from
        };
        let (place, client) = self.0.range(from..=last).next()?;
        Some((*place, client))
    }

    /// Groups the clients by the condition that they wait for (`WaitTicket::class`). Returns the ticket of the
    /// longest-waiting client in each group.
    pub fn fronts(&self) -> impl Iterator<Item = WaitTicket> {
        let behind = |place: &WaitTicket| {
            let next_class = WaitTicket {
                class: place.class.checked_add(1)?,
                ticket: 0,
            };
            self.0.range(next_class..).next().map(|(place, _)| *place)
        };
        let first = self.0.first_key_value().map(|(place, _)| *place);
        std::iter::successors(first, behind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_in_ticket_order_per_class() {
        let mut queue = WaitQueue::default();
        let client: Waiting = Arc::new(());
        let place = |class, ticket| WaitTicket { class, ticket };
        let places = [place(7, 1), place(0, 2), place(7, 3), place(u64::MAX, 4)];
        places.iter().for_each(|&place| queue.enter(place, &client));
        queue.enter(places[0], &client);
        assert_eq!(
            queue.fronts().collect::<Vec<_>>(),
            [places[1], places[0], places[3]]
        );
        let next = |queue: &WaitQueue, from| queue.next(from).map(|(place, _)| place);
        assert_eq!(next(&queue, place(7, 2)), Some(places[2]));
        assert_eq!(next(&queue, place(7, 4)), None);
        assert!(!queue.leave(places[0]) && !queue.leave(places[0]));
        assert_eq!(next(&queue, place(7, 0)), Some(places[2]));
        assert!(!queue.leave(places[1]) && !queue.leave(places[2]) && queue.leave(places[3]));
        assert_eq!(Arc::strong_count(&client), 1);
    }
}
