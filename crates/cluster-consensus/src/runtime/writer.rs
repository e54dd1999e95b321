//! The log writer thread. Write requests accumulate while the disk is busy, and the thread then commits them in one
//! transaction.
//!
//! Must not know: what the written data means.

use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;

use super::handle::DriverShared;
use crate::engine::Persist;
use crate::storage::Store;

/// Maximum number of writes per transaction.
const MAX_BATCH_WRITES: usize = 1024;
/// Delay before retrying a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// While a write keeps failing, the error is logged again after this many retries.
const RETRIES_PER_LOG_LINE: u32 = 60;
/// Interval at which an idle thread checks whether the encryption key has changed.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the thread that writes the Raft log. The thread exits when the returned sender is dropped. After each batch
/// of writes, it sends the batch's last sequence number to the `written` channel. No write is reported twice.
pub(super) fn start(
    store: Box<dyn Store>,
    written: UnboundedSender<u64>,
    shared: Arc<DriverShared>,
) -> std::io::Result<(mpsc::Sender<Persist>, JoinHandle<()>)> {
    let (sender, queue) = mpsc::channel();
    let thread = holdfast_base_threads::spawn("cluster-log", move || run(store, &queue, &written, &shared))?;
    Ok((sender, thread))
}

fn run(
    mut store: Box<dyn Store>,
    queue: &mpsc::Receiver<Persist>,
    written: &UnboundedSender<u64>,
    shared: &DriverShared,
) {
    let mut has_key_error = false;
    loop {
        let next = queue.recv_timeout(KEY_CHECK_INTERVAL);
        let error = store.follow_key().err();
        if let Some(error) = error.as_ref().filter(|_| !has_key_error) {
            tracing::error!(
                "{error}: the file may still need its earlier encryption key. Retrying every second"
            );
        }
        has_key_error = error.is_some();
        let first = match next {
            Ok(first) => first,
            Err(mpsc::RecvTimeoutError::Timeout) => continue,
            Err(mpsc::RecvTimeoutError::Disconnected) => return,
        };
        let mut batch = vec![first];
        while batch.len() < MAX_BATCH_WRITES
            && let Ok(next) = queue.try_recv()
        {
            batch.push(next);
        }
        let number = batch.last().map_or(0, |last| last.number);
        // Retry until the write succeeds. Raft waits for this write before it sends a vote or an acknowledgement, so a
        // node with a full disk sends neither.
        let mut tries = 0u32;
        while let Err(error) = store.write(&batch) {
            if tries.is_multiple_of(RETRIES_PER_LOG_LINE) {
                tracing::error!(
                    "{error}: this node cannot vote until its cluster log is writable, and will stop \
                     serving its slots. Retrying every second"
                );
            }
            shared.is_log_failing.store(true, Ordering::Relaxed);
            tries = tries.saturating_add(1);
            if written.is_closed() {
                return;
            }
            std::thread::sleep(RETRY_DELAY);
        }
        if tries > 0 {
            shared.is_log_failing.store(false, Ordering::Relaxed);
            tracing::warn!("the cluster's log is writable again after {tries} failures");
        }
        if written.send(number).is_err() {
            return;
        }
        drop(batch);
    }
}
