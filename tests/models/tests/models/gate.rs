//! The reply gate: a reply is sent when its write is confirmed, never before, and never after a demotion has lost it.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Poll;

use holdfast_models::client::Client;
use holdfast_models::gate::GateSource::{AppendOnlyFile, InSyncReplicas};
use holdfast_models::gate::{Gate, GateSource};
use shuttle::future::block_on;
use shuttle::thread;

/// A gate with one event loop.
struct Primary {
    gate: Gate,
    /// The offset that each source really has.
    stored: [AtomicU64; 2],
}

impl Primary {
    fn start(sources: &[GateSource]) -> Arc<Self> {
        let (gate, stored) = (Gate::new(1), Default::default());
        sources.iter().for_each(|source| gate.turn_on(*source, 0));
        let primary = Arc::new(Self { gate, stored });
        let lane = Arc::clone(&primary);
        shuttle::future::spawn(async move { lane.gate.serve(0).await });
        primary
    }

    fn spawn(self: &Arc<Self>, run: impl FnOnce(&Self) + Send + 'static) {
        let primary = Arc::clone(self);
        thread::spawn(move || run(&primary));
    }

    fn confirm(&self, source: GateSource, offset: u64) {
        self.stored[source as usize].store(offset, SeqCst);
        self.gate.advance(source, offset);
    }

    fn has(&self, source: GateSource, offset: u64) -> bool {
        self.stored[source as usize].load(SeqCst) >= offset
    }

    /// Waits like the server's `poll_flush`, for a reply from era 0. Returns `false` if the reply must be dropped.
    fn send_reply(&self, offset: u64, wrote: bool) -> bool {
        let (gate, client, mut is_registered) = (&self.gate, Arc::<Client>::default(), false);
        block_on(poll_fn(|cx| {
            client.waker.register(cx.waker());
            loop {
                let open = gate.open_for(&client, 0);
                if gate.is_fully_open(0) || open.allows_reply(offset, wrote) {
                    return Poll::Ready(true);
                }
                if open.is_over {
                    return Poll::Ready(false);
                }
                is_registered &= client.released_in.load(SeqCst) == 0;
                if std::mem::replace(&mut is_registered, true)
                    || (gate.wait(0, offset, &client) && gate.era() == 0)
                {
                    return Poll::Pending;
                }
            }
        }))
    }
}

#[test]
fn a_reply_waits_for_the_file_and_the_replicas() {
    super::check(|| {
        let primary = Primary::start(&[AppendOnlyFile, InSyncReplicas]);
        for offset in [1, 2] {
            primary.spawn(move |primary| {
                assert!(primary.send_reply(offset, true));
                assert!(primary.has(AppendOnlyFile, offset) && primary.has(InSyncReplicas, offset));
            });
        }
        primary.spawn(|primary| (1..=2).for_each(|offset| primary.confirm(AppendOnlyFile, offset)));
        primary.confirm(InSyncReplicas, 2);
    });
}

#[test]
fn a_demotion_drops_the_replies_that_the_replicas_lack() {
    super::check(|| {
        let primary = Primary::start(&[InSyncReplicas]);
        primary.spawn(|primary| assert!(primary.send_reply(1, true)));
        primary.spawn(|primary| assert!(!primary.send_reply(2, true)));
        primary.spawn(|primary| assert!(!block_on(primary.gate.wait_for_reads(2, 0))));
        primary.confirm(InSyncReplicas, 1);
        primary.gate.end_era();
    });
}

#[test]
fn a_failed_source_releases_reads() {
    for scenario in [|| fail(AppendOnlyFile), || fail(InSyncReplicas)] {
        super::check(scenario);
    }
}

fn fail(source: GateSource) {
    let primary = Primary::start(&[source]);
    primary.spawn(|primary| assert!(primary.send_reply(1, false)));
    primary.spawn(|primary| assert!(block_on(primary.gate.wait_for_reads(1, 0))));
    primary.gate.set_stuck_source(source, true);
}

#[test]
fn a_write_outlasts_a_failed_source() {
    for scenario in [|| recover(AppendOnlyFile), || recover(InSyncReplicas)] {
        super::check(scenario);
    }
}

fn recover(source: GateSource) {
    let primary = Primary::start(&[source]);
    primary.spawn(move |primary| assert!(primary.send_reply(1, true) && primary.has(source, 1)));
    primary.gate.set_stuck_source(source, true);
    primary.gate.set_stuck_source(source, false);
    primary.confirm(source, 1);
}
