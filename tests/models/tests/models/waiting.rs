//! The notifier that waiting commands subscribe to (ADR 0059).

use std::sync::Arc;

use holdfast_models::{Notifier, Subscription};
use shuttle::future::block_on;
use shuttle::scheduler::DfsScheduler;
use shuttle::sync::atomic::AtomicU32;
use shuttle::sync::atomic::Ordering::SeqCst;
use shuttle::{Runner, thread};

/// Starts a thread that increments `state` and notifies.
fn change(state: &Arc<AtomicU32>, notifier: &Arc<Notifier>) {
    let (state, notifier) = (Arc::clone(state), Arc::clone(notifier));
    thread::spawn(move || {
        state.fetch_add(1, SeqCst);
        notifier.notify();
    });
}

/// Waits like a session, which subscribes only after its first attempt has failed.
fn run_command(notifier: &Notifier, may_run: impl Fn() -> bool) {
    let mut place = None;
    while !may_run() {
        block_on(place.get_or_insert_with(|| Subscription::new(notifier)).changed());
    }
}

#[test]
fn no_schedule_loses_the_wakeup_of_one_command() {
    Runner::new(DfsScheduler::new(None, false), super::config()).run(|| {
        let (state, notifier) = (Arc::default(), Arc::default());
        change(&state, &notifier);
        run_command(&notifier, || state.load(SeqCst) == 1);
    });
}

#[test]
fn commands_that_come_and_go_are_all_woken() {
    super::check(|| {
        let (state, notifier) = (Arc::<AtomicU32>::default(), Arc::<Notifier>::default());
        for needed in [1, 2] {
            let (own_state, own_notifier) = (Arc::clone(&state), Arc::clone(&notifier));
            thread::spawn(move || run_command(&own_notifier, || own_state.load(SeqCst) >= needed));
            change(&state, &notifier);
        }
        block_on(notifier.until(|| (state.load(SeqCst) == 2).then_some(())));
    });
}
