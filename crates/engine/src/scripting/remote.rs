//! Runs a script whose keys are on several nodes. It runs on a thread of its own, without stripe locks, and each of its
//! data commands goes to a transaction (ADR 0076).
//!
//! Must not know: nodes, holds.

use std::fmt::Debug;

use holdfast_commands::args::Args;
use holdfast_commands::ctx::Port;
use holdfast_resp::{Frame, OwnedFrame, Proto};
use holdfast_storage::keyspace::StripeSet;

use crate::execute::undo;
use crate::execute::{Change, ChangeKind};
use crate::registry::{CommandEntry, Run};
use crate::rows::RowOwner;
use crate::session::Session;
use crate::transactions::tentative;
use crate::worker::Worker;

/// A data command that a script has called, or one that publishes a message.
#[derive(Debug)]
pub struct RemoteCall {
    /// The selected database.
    pub db: u32,
    /// The protocol of the reply.
    pub proto: Proto,
    /// The command.
    pub entry: &'static CommandEntry,
    /// Its arguments.
    pub frame: OwnedFrame,
    /// False if the script is read-only.
    pub may_write: bool,
    /// True if the command runs even when memory is full.
    pub ignores_maxmemory: bool,
    /// True if the script has called TIME.
    pub has_read_time: bool,
}

/// The transaction in which a script runs. The `forwarding` crate implements this trait.
pub trait RemoteKeys: Debug + Send + Sync {
    /// Runs a command, and blocks until it has the reply. Returns `None` if the script must stop.
    fn call(&mut self, call: RemoteCall) -> Option<Vec<u8>>;

    /// Returns `true` if the script must stop.
    fn is_over(&self) -> bool;
}

impl Session {
    /// Runs a command such as EVAL on the calling thread, which must be able to block. Returns its reply. The
    /// session must come from [`Session::stand_in`].
    ///
    /// # Errors
    /// Returns an error reply if the script has failed as it would not in Redis. Its writes must then not commit.
    pub fn run_remote_script(
        &mut self,
        entry: &'static CommandEntry,
        frame: Frame<'_>,
        keys: Box<dyn RemoteKeys>,
    ) -> Result<Vec<u8>, String> {
        let engine = self.engine.clone();
        let w = &mut Worker::new(engine.clone(), engine.rows.of(RowOwner::Shared));
        w.reply.set_proto(self.proto);
        w.reply.library_style = self.library_style;
        w.serve(&self.client);
        self.remote = Some(keys);
        let mut locked = engine.keyspace.lock(&StripeSet::none());
        let change = Change::begin(w, ChangeKind::Transaction);
        tentative::begin(w);
        if let Run::Server(handler) = entry.run {
            let run =
                |w: &mut Worker| self.run_server(entry, handler, Args::new(&frame), w, Some(&mut locked));
            w.with_context(|context| context.port = Port::STANDALONE, run);
        }
        let refusal = w.reply.refusal().map(|refused| refused.to_string());
        let failure = undo::failure(w).map(str::to_owned).or(refusal);
        w.command.transaction = None;
        change.commit(w, &mut locked);
        self.remote = None;
        let reply = w.reply.take();
        w.publish();
        failure.map_or(Ok(reply), Err)
    }
}
