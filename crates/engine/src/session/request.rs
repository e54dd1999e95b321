//! The interface through which a session runs a server command such as CONFIG, EXEC or EVAL.
//!
//! Must not know: the handlers.

use std::fmt::{Debug, Display};
use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::error::CmdError;
use holdfast_storage::keyspace::Locked;

use crate::registry::CommandEntry;
use crate::session::{Flow, Session};
use crate::worker::Worker;

/// Runs the commands that need server state beyond the keyspace. The `server` crate implements this trait.
pub trait ServerCommands: Send + Sync {
    /// Creates a [`CommandRunner`] for one session. If all sessions shared one `Arc`, their threads would contend for
    /// its reference count.
    fn runner(self: Arc<Self>) -> Arc<dyn CommandRunner>;
}

/// One session's handle to the [`ServerCommands`].
pub trait CommandRunner: Debug + Send + Sync {
    /// Runs a server command. `handler` is the number stored in the command's [`crate::registry::Run::Server`].
    ///
    /// # Errors
    /// Returns the text of the error reply.
    fn run(&self, handler: u16, request: ServerRequest<'_, '_>, args: Args<'_>) -> ServerResult;
}

/// One call of a server command.
#[derive(Debug)]
pub struct ServerRequest<'a, 'k> {
    /// The calling session.
    pub session: &'a mut Session,
    /// The state of the running thread.
    pub w: &'a mut Worker,
    /// The command.
    pub entry: &'static CommandEntry,
    /// The shards that the enclosing transaction or script holds.
    pub locked: Option<&'a mut Locked<'k>>,
}

/// The result of a server command handler.
pub type ServerResult = Result<Flow, ServerError>;

/// An error reply, including its error code.
#[derive(Debug)]
pub struct ServerError(pub String);

impl ServerError {
    /// Creates an error from a message that starts with the error code.
    pub fn new(text: impl Display) -> Self {
        Self(text.to_string())
    }
}

impl From<CmdError> for ServerError {
    fn from(e: CmdError) -> Self {
        Self(e.to_string())
    }
}
