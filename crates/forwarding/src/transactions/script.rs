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
use tokio::sync::mpsc;

use super::attempt::{Attempt, Stop, invalid_reply};
use super::commands::Command;
use super::messages::Caller;

/// The script's end of its connection to the attempt.
#[derive(Debug)]
struct ScriptEnd {
    calls: mpsc::UnboundedSender<RemoteCall>,
    replies: mpsc::UnboundedReceiver<Vec<u8>>,
}

/// The attempt's end. Dropping it stops the script.
struct AttemptEnd {
    calls: mpsc::UnboundedReceiver<RemoteCall>,
    replies: mpsc::UnboundedSender<Vec<u8>>,
}

/// Connects a script to its attempt. The script waits for each reply, so neither channel holds more than one message.
///
/// A call must not carry the sender of its reply. If tokio's receiver is dropped during a send, the message stays in the
/// channel until the last sender is gone, and the script would wait for itself.
fn connect() -> (ScriptEnd, AttemptEnd) {
    let (call_sender, call_receiver) = mpsc::unbounded_channel();
    let (reply_sender, reply_receiver) = mpsc::unbounded_channel();
    let script = ScriptEnd {
        calls: call_sender,
        replies: reply_receiver,
    };
    let attempt = AttemptEnd {
        calls: call_receiver,
        replies: reply_sender,
    };
    (script, attempt)
}

impl RemoteKeys for ScriptEnd {
    fn call(&mut self, call: RemoteCall) -> Option<Vec<u8>> {
        self.calls.send(call).ok()?;
        self.replies.blocking_recv()
    }

    fn is_over(&self) -> bool {
        self.calls.is_closed()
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
        let (script_end, attempt_end) = connect();
        let (session, frame) = (Arc::clone(session), frame.clone());
        let script = jobs::blocking(move || {
            let mut session = session.lock();
            session.select(db);
            let frame = frame.frame().expect("a command has a name");
            session.run_remote_script(entry, frame, Box::new(script_end))
        });
        let served = self.serve(attempt_end, caller).await;
        // Wait even after an error, so that the number of threads stays limited.
        let ended = script.await;
        served?;
        let ended = ended.map_err(|error| Stop::Error(format!("ERR The script could not run: {error}")))?;
        ended.map_err(Stop::Error)
    }

    /// Runs the script's commands until it has ended.
    async fn serve(&mut self, end: AttemptEnd, caller: Caller) -> Result<(), Stop> {
        let AttemptEnd { mut calls, replies } = end;
        loop {
            let next = tokio::select! {
                next = calls.recv() => next,
                interrupted = self.next_replies() => return Err(interrupted.err().unwrap_or_else(invalid_reply)),
            };
            let Some(call) = next else { return Ok(()) };
            if call.has_read_time {
                self.note_time();
            }
            if let Some(frame) = call.frame.frame().filter(|_| call.entry.is(Flags::PUBLISHES)) {
                let _the_script_may_have_panicked =
                    replies.send(self.publish(call.db, call.entry, &frame)?.into());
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
            let _the_script_may_have_panicked = replies.send(answer.reply.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::TryRecvError;
    use std::time::Duration;

    use holdfast_engine::registry::Registry;

    use super::*;

    #[test]
    fn a_script_stops_if_its_attempt_ends_during_a_call() {
        const ROUNDS: usize = 20_000;
        let entry = Registry::install([]).find(b"get").unwrap();
        let call = move || RemoteCall {
            db: 0,
            proto: Proto::Resp2,
            entry,
            frame: OwnedFrame::from_args([&b"GET"[..], b"key"]),
            may_write: false,
            ignores_maxmemory: false,
            has_read_time: false,
        };
        let (start, scripts) = std::sync::mpsc::channel::<ScriptEnd>();
        let (finish, results) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            for mut script in scripts {
                let call = call();
                finish.send(None).unwrap();
                finish.send(script.call(call)).unwrap();
            }
        });
        for round in 0..ROUNDS {
            let (script, attempt) = connect();
            start.send(script).unwrap();
            // Poll for the first message, because waking this thread would take longer than the call.
            while results.try_recv() == Err(TryRecvError::Empty) {
                std::thread::yield_now();
            }
            drop(attempt);
            assert_eq!(
                results.recv_timeout(Duration::from_secs(30)),
                Ok(None),
                "round {round}"
            );
        }
    }
}
