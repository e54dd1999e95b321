//! Checks that the sum of the per-thread memory counters matches the allocator's own total. All checks run in a single
//! test, because both totals are process-wide and parallel tests would disturb them.

use std::sync::mpsc::channel;

use holdfast_base_threads::budget::MemoryCharge;
use holdfast_base_threads::{blocking, memory, runtime, spawn};
use tikv_jemalloc_ctl::{epoch, stats};

#[global_allocator]
static ALLOCATOR: holdfast_storage::Allocator = holdfast_storage::Allocator;

const MB: usize = 1 << 20;

/// Asserts that the sum of the per-thread counters matches the allocator's total. The tolerance grows with the number
/// of `threads`, because the allocator's total includes each thread's cache.
fn assert_exact(when: &str, threads: usize) {
    memory::publish();
    epoch::advance().expect("the allocator answers");
    let allocated = stats::allocated::read().expect("the allocator answers");
    let used = memory::used() as usize;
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
                memory::publish();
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
    let sum = || memory::used() as usize;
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
    check_growth();
}

/// Checks that one thread sees every way in which another thread can raise the memory that counts toward a limit.
fn check_growth() {
    let growth_during = |work: fn() -> Vec<Vec<u8>>| {
        let before = memory::growth();
        let kept = spawn("grower", work).expect("a thread starts").join();
        let grown = memory::growth() - before;
        drop(kept);
        grown
    };
    let least = 4 * MB as i64 - memory::GROWTH_STEP_BYTES;
    let in_small_steps = || {
        let step = |_| (vec![1u8; 1024], memory::publish()).0;
        (0..4096).map(step).collect()
    };
    assert!(growth_during(in_small_steps) >= least);
    let as_a_client_buffer = || {
        let buffer = vec![1u8; 4 * MB];
        memory::note_client_buffers(4 * MB as i64);
        memory::publish();
        vec![buffer]
    };
    assert!(growth_during(as_a_client_buffer) < MB as i64);
    let until_a_charge_ends = || {
        let (buffer, mut charge) = (vec![1u8; 4 * MB], MemoryCharge::default());
        charge.set(4 * MB as u64);
        let before = memory::growth();
        drop(charge);
        assert!(memory::growth() - before >= 4 * MB as i64);
        vec![buffer]
    };
    assert!(growth_during(until_a_charge_ends) >= least);
}
