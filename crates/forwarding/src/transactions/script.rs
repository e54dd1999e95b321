//! Runs a script in an attempt. The script has a thread of its own, and its data commands come back to the attempt's task.
//!
//! Must not know: Lua, how a command is split.

use std::sync::Arc;

use holdfast_base_threads::jobs;
use holdfast_commands::spec::Flags;
use holdfast_engine::registry::CommandEntry;
use holdfast_engine::scripting::remote::{RemoteCall, RemoteKeys};
use holdfast_engine::session::Session;
use holdfast_resp::{OwnedFrame, Proto};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::attempt::{Attempt, Stop, invalid_reply};
use super::commands::Command;
use super::messages::Caller;

#[derive(Debug)]
struct Calls(mpsc::UnboundedSender<(RemoteCall, oneshot::Sender<Vec<u8>>)>);

impl RemoteKeys for Calls {
    fn call(&self, call: RemoteCall) -> Option<Vec<u8>> {
        let (sender, reply) = oneshot::channel();
        self.0.send((call, sender)).ok()?;
        reply.blocking_recv().ok()
    }

    fn is_over(&self) -> bool {
        self.0.is_closed()
    }
}

impl Attempt<'_> {
    /// Runs a command such as EVAL in `session`. Returns its reply.
    pub(super) async fn run_script(
        &mut self,
        session: &Arc<Mutex<Session>>,
        (db, entry, frame): (u32, &'static CommandEntry, &OwnedFrame),
        caller: Caller,
    ) -> Result<Vec<u8>, Stop> {
        let (sender, mut calls) = mpsc::unbounded_channel();
        let (session, frame) = (Arc::clone(session), frame.clone());
        let script = jobs::blocking(move || {
            let mut session = session.lock();
            session.select(db);
            let frame = frame.frame().expect("a command has a name");
            session.run_remote_script(entry, frame, Box::new(Calls(sender)))
        });
        let served = self.serve(&mut calls, caller).await;
        drop(calls);
        // Wait even after an error, so that the number of threads stays limited.
        let ended = script.await;
        served?;
        let ended = ended.map_err(|error| Stop::Error(format!("ERR The script could not run: {error}")))?;
        ended.map_err(Stop::Error)
    }

    /// Runs the script's commands until it has ended.
    async fn serve(
        &mut self,
        calls: &mut mpsc::UnboundedReceiver<(RemoteCall, oneshot::Sender<Vec<u8>>)>,
        caller: Caller,
    ) -> Result<(), Stop> {
        loop {
            let next = tokio::select! {
                next = calls.recv() => next,
                interrupted = self.next_replies() => return Err(interrupted.err().unwrap_or_else(invalid_reply)),
            };
            let Some((call, reply)) = next else { return Ok(()) };
            if call.has_read_time {
                self.note_time();
            }
            if let Some(frame) = call.frame.frame().filter(|_| call.entry.is(Flags::PUBLISHES)) {
                let _the_script_may_have_panicked =
                    reply.send(self.publish(call.db, call.entry, &frame)?.into());
                continue;
            }
            let command = Command {
                db: call.db,
                entry: call.entry,
                frame: &call.frame,
                caller: Caller {
                    is_resp3: call.proto == Proto::Resp3,
                    may_block: false,
                    in_script: true,
                    ignores_maxmemory: call.ignores_maxmemory,
                    ..caller
                },
                is_exclusive: call.may_write,
                is_resumed: false,
            };
            let answer = self.run_script_call(&command).await?;
            self.reply_bytes -= answer.reply.len(); // 'reserve-shares scripts' counts it
            let _the_script_may_have_panicked = reply.send(answer.reply.into());
        }
    }
}
