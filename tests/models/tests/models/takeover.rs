//! The takeover of an event loop (ADR 0038). The runtime of the models panics if two threads own the loop.

use std::sync::atomic::Ordering::SeqCst;

use holdfast_models::event_loop::EventLoop;
use holdfast_models::pool::{LoopPool, PoolOptions};
use holdfast_models::runtime::Runtime;
use shuttle::sync::mpsc::channel;
use shuttle::thread;

/// Runs `scenario` with a loop that has several connections, and then stops the pool.
fn with_loop(scenario: impl FnOnce(&std::sync::Arc<EventLoop>)) {
    let options = PoolOptions {
        standby_threads: 1,
        stack_bytes: 0,
        on_thread_start: Box::new(|_| {}),
        on_check: Box::new(|| {}),
    };
    let pool = LoopPool::start(options).expect("threads start");
    let event_loop = EventLoop::new(Runtime::default(), Default::default(), || {});
    event_loop.connections.store(2, SeqCst);
    pool.add(&event_loop).expect("threads start");
    scenario(&event_loop);
    pool.join();
}

#[test]
fn a_task_that_ends_during_a_takeover_leaves_one_owner() {
    super::check(|| {
        with_loop(|event_loop| {
            for _ in 0..2 {
                let (finish, finished) = channel();
                event_loop.spawn(async move {
                    (0..4).for_each(|_| thread::yield_now());
                    finish.send(()).unwrap();
                    (0..4).for_each(|_| thread::yield_now());
                });
                finished.recv().unwrap();
            }
        });
    });
}

#[test]
fn a_blocked_task_does_not_stop_the_loop() {
    super::check(|| {
        with_loop(|event_loop| {
            let ((release, released), (finish, finished)) = (channel(), channel());
            event_loop.spawn(async move { finish.send(released.recv()).unwrap() });
            event_loop.spawn(async move { release.send(()).unwrap() });
            finished.recv().unwrap().unwrap();
        });
    });
}
