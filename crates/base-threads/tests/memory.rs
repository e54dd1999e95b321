//! Checks that the sum of the per-thread memory counters matches the allocator's own total. All checks run in a single
//! test, because both totals are process-wide and parallel tests would disturb them.

use std::sync::mpsc::channel;

use holdfast_base_memory::allocated;
use holdfast_base_threads::{blocking, runtime, spawn};
use tikv_jemalloc_ctl::{epoch, stats};

#[global_allocator]
static ALLOCATOR: holdfast_storage::Allocator = holdfast_storage::Allocator;

const MB: usize = 1 << 20;

/// Asserts that the sum of the per-thread counters matches the allocator's total. The tolerance grows with the number
/// of `threads`, because the allocator's total includes each thread's cache.
fn assert_exact(when: &str, threads: usize) {
    epoch::advance().expect("the allocator answers");
    let allocated = stats::allocated::read().expect("the allocator answers");
    let used = allocated::total() as usize;
    assert!(
        used.abs_diff(allocated) < MB + threads * MB / 8,
        "{when}: {used}, but {allocated} are allocated"
    );
}

#[test]
fn the_sum_is_right_whichever_thread_allocates_and_frees() {
    assert_exact("at first", 2);
    // Start more threads than the counter table has entries. Each thread allocates memory that another thread frees.
    let (give, take) = channel();
    let threads: Vec<_> = (0..300)
        .map(|_| {
            let (give, (go_on, wait)) = (give.clone(), channel::<()>());
            let thread = spawn("giver", move || {
                let _taker_waits = give.send(vec![1u8; MB / 2]);

                let _told = wait.recv();
            });
            (thread.expect("a thread starts"), go_on)
        })
        .collect();
    let gifts: Vec<Vec<u8>> = take.iter().take(300).collect();
    assert_exact("while they run", 300);
    for (thread, go_on) in threads {
        drop(go_on);
        thread.join().expect("it does not panic");
    }
    assert_exact("after their end", 2);
    drop(gifts);
    assert_exact("when what they left is free", 2);

    // Check that a thread that runs an async runtime reports its memory usage when it becomes idle.
    let (sender, receiver) = channel();
    let (go_on, wait) = tokio::sync::oneshot::channel::<()>();
    let thread = spawn("runtime", move || {
        let runtime = runtime().build().expect("a runtime");
        runtime.block_on(async move {
            let own = vec![1u8; 10 * MB];
            let pooled = blocking(|| vec![1u8; 10 * MB]).await.expect("it does not panic");
            tokio::spawn(async move { sender.send(()) });
            let _told = wait.await;
            drop((own, pooled));
        });
    });
    receiver.recv().expect("it tells");
    let sum = || allocated::total() as usize;
    while sum() < 20 * MB {
        std::thread::yield_now();
    }
    assert_exact("while a runtime waits", 4);
    let _gone = go_on.send(());
    thread
        .expect("a thread starts")
        .join()
        .expect("it does not panic");
    assert_exact("after a runtime's end", 2);
}
