//! The declaration of an FT command.
//!
//! Must not know: any single command.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::spec::Spec;
use holdfast_engine::session::{ServerRequest, ServerResult};

use crate::SearchService;

/// An FT command or subcommand.
#[derive(Debug)]
pub struct SearchCommand {
    /// The command's declaration.
    pub spec: &'static Spec,
    /// What the running time grows with.
    pub cost: Cost,
    /// The handler, or `None` if the command only groups subcommands.
    pub run: Option<SearchHandler>,
}

/// A handler. It writes exactly one reply and returns what the connection should do next.
pub type SearchHandler = fn(&Arc<SearchService>, &mut ServerRequest<'_, '_>, Args<'_>) -> ServerResult;
