//! Multi-threaded locking tests.

use std::sync::Barrier;
use std::thread;

use super::*;

fn set(stripes: &[u16]) -> StripeSet {
    let mut set = StripeSet::none();
    stripes.iter().for_each(|&s| set.add(s));
    set
}

/// Simulates a script that writes to `stripe`. Each call adds a dummy blocked client to the stripe, so the test can
/// count those clients to get the number of writes.
fn count(locked: &mut Locked<'_>, stripe: u16) {
    static CLASSES: AtomicU64 = AtomicU64::new(0);
    let place = WaitTicket {
        class: CLASSES.fetch_add(1, Ordering::Relaxed),
        ticket: 0,
    };
    let client: Waiting = Arc::new(());
    locked.stripe(stripe).wait_for(0, b"k", place, &client);
}

#[test]
fn concurrent_locking_never_deadlocks_or_loses_updates() {
    const STRIPES: u16 = 16;
    const ROUNDS: u16 = 400;
    const THREADS: u16 = 8;
    let keyspace = Keyspace::new(1, STRIPES as usize);
    let begin = Barrier::new(THREADS as usize);
    let done: Vec<[u64; 2]> = thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS)
            .map(|t| {
                let (keyspace, begin) = (&keyspace, &begin);
                scope.spawn(move || {
                    begin.wait();
                    let mut done = [0, 0];
                    for i in 0..ROUNDS {
                        let (a, b) = ((t * 5 + i * 3) % STRIPES, (t * 11 + i * 7) % STRIPES);
                        let mut locked = match i % 4 {
                            0 => keyspace.lock(&StripeSet::All),
                            1 => keyspace.lock(&set(&[a, b, (a + b) % STRIPES])),
                            _ => keyspace.lock(&set(&[a])),
                        };
                        count(&mut locked, a);
                        done[0] += 1;
                        if !locked.holds(b) {
                            continue;
                        }
                        count(&mut locked, b);
                        done[1] += 1;
                    }
                    done
                })
            })
            .collect();
        threads.into_iter().map(|t| t.join().unwrap()).collect()
    });
    let mut locked = keyspace.lock(&StripeSet::All);
    let counted: usize = locked
        .each()
        .map(|(_, stripe)| stripe.queue(0, b"k").map_or(0, |queue| queue.fronts().count()))
        .sum();
    assert_eq!(counted as u64, done.iter().flatten().sum::<u64>());
    assert!(done.iter().any(|[_, second]| *second > 0));
}

#[test]
fn a_wait_gives_up_when_asked() {
    let keyspace = Keyspace::new(1, 4);
    let held = keyspace.lock_one(2);
    let give_up = AtomicBool::new(true);
    assert!(keyspace.lock_one_unless(2, &give_up).is_none());
    assert!(keyspace.lock_unless(&StripeSet::All, &give_up).is_none());
    assert!(keyspace.lock_unless(&set(&[1, 2]), &give_up).is_none());
    assert!(
        keyspace.lock_one_unless(1, &give_up).is_some(),
        "it need not wait"
    );
    drop(held);
    assert!(keyspace.lock_unless(&StripeSet::All, &give_up).is_some());
}

#[test]
fn a_step_of_background_work_lets_a_waiting_thread_go_first() {
    let keyspace = Keyspace::new(1, 4);
    for round in 1..=20 {
        let step = keyspace.lock_for_step(2);
        thread::scope(|scope| {
            scope.spawn(|| keyspace.lock_one(2).note_logged(round));
            while keyspace.stalled_threads.load(Ordering::SeqCst) == 0 || keyspace.parked[2].is_empty() {
                thread::yield_now();
            }
            drop(step);
            assert_eq!(keyspace.lock_for_step(2).logged_to(), round);
        });
    }
}
