//! The `aof-sync` thread. With `appendfsync everysec`, it calls fsync, so that the AOF writer does not block.

use std::io;
use std::sync::mpsc::{Sender, SyncSender, sync_channel};
use std::thread::Thread;

use holdfast_persistence_files::aof::Increment;
use holdfast_persistence_files::fs::SyncFile;

use super::AofPosition;
use super::writer::Message;

/// The writer's handle to the background sync thread.
#[derive(Debug)]
pub struct Syncer {
    jobs: SyncSender<SyncJob>,
    handle: Option<Box<dyn SyncFile>>,
    /// Identifies the AOF file that `handle` refers to. Incremented whenever the writer switches files.
    file: u64,
}

#[derive(Debug)]
struct SyncJob {
    handle: Box<dyn SyncFile>,
    file: u64,
    place: AofPosition,
}

/// A finished sync.
#[derive(Debug)]
pub struct Done {
    job: SyncJob,
    result: io::Result<()>,
}

impl Syncer {
    /// Starts the sync thread. After each sync, the thread sends the result to `outbox` and wakes the thread `asker`.
    pub fn start(outbox: Sender<Message>, asker: Thread) -> io::Result<Self> {
        let (jobs, todo) = sync_channel::<SyncJob>(1);
        holdfast_base_threads::spawn("aof-sync", move || {
            while let Ok(mut job) = todo.recv() {
                let result = job.handle.sync();
                if outbox.send(Message::Synced(Done { job, result })).is_err() {
                    return;
                }
                asker.unpark();
            }
        })?;
        Ok(Self {
            jobs,
            handle: None,
            file: 0,
        })
    }

    /// Starts syncing `file` up to `place`. Only one sync may run at a time.
    ///
    /// # Errors
    /// Returns an error if no file handle is available or the thread has exited.
    pub fn begin(&mut self, file: &Increment, place: AofPosition) -> io::Result<()> {
        let handle = match self.handle.take() {
            Some(handle) => handle,
            None => file.handle()?,
        };
        let job = SyncJob {
            handle,
            file: self.file,
            place,
        };
        self.jobs
            .send(job)
            .map_err(|_| io::Error::other("the fsync thread has exited"))
    }

    /// Returns the result of a finished fsync. Returns `None` if the writer has since switched to another AOF file.
    pub fn take_result(&mut self, done: Done) -> Option<(AofPosition, io::Result<()>)> {
        if done.job.file != self.file {
            return None;
        }
        self.handle = Some(done.job.handle);
        Some((done.job.place, done.result))
    }

    /// Drops the cached file handle. Call this when the AOF writer switches to another file.
    pub fn forget_handle(&mut self) {
        self.handle = None;
        self.file += 1;
    }
}
