//! Wakes the tasks that wait for a condition, oldest first (ADR 0059).
//!
//! ```text
//! waiting task                            any thread
//! subscribe                               change the state
//! loop { changed().await; check it }     notify
//! ```
//!
//! No wakeup is lost, because every check follows the subscription. A check either sees a change, or the `notify` after
//! that change completes the following `changed`. The state may be stored anywhere, even in relaxed atomics.
//!
//! Must not know: the conditions, timers, runtimes.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering, fence};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// Tells its subscribers that their condition may have changed.
#[derive(Debug, Default)]
pub struct Notifier {
    subscribers: AtomicUsize,
    queue: Mutex<WakerQueue>,
}

#[derive(Debug, Default)]
struct WakerQueue {
    /// The number of notifications that had a subscriber.
    generation: u64,
    next_ticket: u64,
    /// The sleeping subscribers, by ticket.
    wakers: BTreeMap<u64, Waker>,
}

/// A place in the queue of a [`Notifier`]. The subscriber keeps this place until it drops the subscription, however
/// often it is woken. `N` is a reference or an `Arc`.
#[derive(Debug)]
pub struct Subscription<N: Deref<Target = Notifier>> {
    notifier: N,
    ticket: u64,
    /// The generation at the last wakeup, or `None` before the first.
    seen: Option<u64>,
}

impl Notifier {
    /// Wakes all subscribers, oldest first. Call this after the change. Takes no lock if there is no subscriber, and
    /// may be called with any lock held.
    #[inline]
    pub fn notify(&self) {
        // Pairs with the fence in `Subscription::new`: this thread sees the subscriber, or the subscriber sees the change.
        fence(Ordering::SeqCst);
        if self.subscribers.load(Ordering::Relaxed) != 0 {
            self.wake_subscribers();
        }
    }

    /// Waits until `check` returns `Some`. Calls `check` at once, and again after each notification.
    pub async fn until<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        let mut subscription = Subscription::new(self);
        loop {
            subscription.changed().await;
            if let Some(result) = check() {
                return result;
            }
        }
    }

    #[cold]
    fn wake_subscribers(&self) {
        let mut queue = self.queue.lock();
        queue.generation += 1;
        let wakers = std::mem::take(&mut queue.wakers);
        drop(queue);
        wakers.into_values().for_each(Waker::wake);
    }
}

impl<N: Deref<Target = Notifier>> Subscription<N> {
    /// Joins the end of the queue.
    pub fn new(notifier: N) -> Self {
        notifier.subscribers.fetch_add(1, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        let mut queue = notifier.queue.lock();
        let ticket = queue.next_ticket;
        queue.next_ticket += 1;
        drop(queue);
        Self {
            notifier,
            ticket,
            seen: None,
        }
    }

    /// Waits until the condition must be checked. The first call returns at once, because the condition may have changed
    /// just before the subscription. Later calls wait for a notification since the previous call returned.
    pub async fn changed(&mut self) {
        poll_fn(|cx| self.poll_changed(cx)).await;
    }

    /// Polls for [`Self::changed`].
    pub fn poll_changed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut queue = self.notifier.queue.lock();
        if self.seen.replace(queue.generation) != Some(queue.generation) {
            return Poll::Ready(());
        }
        queue.wakers.insert(self.ticket, cx.waker().clone());
        Poll::Pending
    }
}

impl<N: Deref<Target = Notifier>> Drop for Subscription<N> {
    fn drop(&mut self) {
        self.notifier.queue.lock().wakers.remove(&self.ticket);
        self.notifier.subscribers.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Wake;

    use super::*;

    /// Appends its number to a shared list when it is woken.
    struct Recorder(usize, Arc<Mutex<Vec<usize>>>);

    impl Wake for Recorder {
        fn wake(self: Arc<Self>) {
            self.1.lock().push(self.0);
        }
    }

    #[test]
    fn subscribers_keep_their_place_until_they_leave() {
        let (notifier, woken) = (Notifier::default(), Arc::new(Mutex::new(Vec::new())));
        let mut subscriptions: Vec<_> = (0..3).map(|_| Subscription::new(&notifier)).collect();
        let mut is_ready = |number: usize| {
            let waker = Waker::from(Arc::new(Recorder(number, Arc::clone(&woken))));
            let polled = subscriptions[number].poll_changed(&mut Context::from_waker(&waker));
            polled.is_ready()
        };
        for number in [2, 0, 1] {
            assert!(is_ready(number), "the first check is due at once");
            assert!(!is_ready(number));
        }
        notifier.notify();
        for number in [1, 2, 0] {
            assert!(is_ready(number) && !is_ready(number));
        }
        subscriptions.remove(1);
        notifier.notify();
        assert_eq!(*woken.lock(), [0, 1, 2, 0, 2]);
    }
}
