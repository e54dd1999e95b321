//! The only place that calls the handler of a data command.
//!
//! Must not know: admission, the log, statistics.

use holdfast_base_memory::request::{self, Refused};
use holdfast_commands::args::Args;
use holdfast_commands::ctx::{CmdResult, Ctx, Handler, Port, Propagation};
use holdfast_commands::limits::Limits;
use holdfast_commands::spec::Flags;
use holdfast_resp::Reply;
use holdfast_storage::data::{Data, OnExpired};
use holdfast_storage::effects::Effects;
use holdfast_storage::keyspace::Locked;

use super::Caller;
use crate::cold;
use crate::registry::CommandEntry;
use crate::worker::Worker;

/// One call of a handler.
pub(crate) struct HandlerCall<'a> {
    pub caller: &'a Caller<'a>,
    pub entry: &'static CommandEntry,
    pub handler: Handler,
    pub args: Args<'a>,
    pub on_expired: OnExpired,
    /// True if the handler may be stopped before its first change, because it needs too much memory.
    pub is_refusable: bool,
    /// True if values may have to be loaded first.
    pub may_be_cold: bool,
}

/// Where a handler writes if no client has sent its command. Such a command has the limits of the standalone port.
pub(crate) struct Capture<'a> {
    pub effects: &'a mut Effects,
    pub reply: &'a mut Reply,
    pub log: &'a mut Propagation,
    pub limits: &'a Limits,
}

impl HandlerCall<'_> {
    /// Calls the handler. It writes to `capture`, or else to the worker.
    #[inline(always)]
    pub(crate) fn run(
        self,
        w: &mut Worker,
        locked: &mut Locked<'_>,
        capture: Option<Capture<'_>>,
    ) -> Result<CmdResult, Refused> {
        let Self {
            caller,
            entry,
            handler,
            args,
            ..
        } = self;
        let context = w.command.context();
        let (port, in_script) = match capture {
            Some(_) => (Port::STANDALONE, false),
            None => (context.port, context.in_script),
        };
        let Capture {
            effects,
            reply,
            log,
            limits,
        } = match capture {
            Some(capture) => capture,
            None => Capture {
                effects: &mut w.command.effects,
                reply: &mut w.reply,
                log: &mut w.command.propagation,
                limits: &w.settings.limits,
            },
        };
        let mut data = Data::new(locked, caller.db, w.now_ms, effects, &mut w.rng);
        data.access = w.settings.access;
        data.access.no_touch = caller.no_touch;
        data.on_expired = self.on_expired;
        data.is_write = entry.is(Flags::WRITE);
        data.cache_hashes(caller.known);
        let mut ctx = Ctx {
            data,
            reply,
            log,
            limits,
            port,
            definitions: &w.engine.definitions,
            may_block: caller.may_block,
            in_script,
            memory: Default::default(),
        };
        request::refusable(self.is_refusable, || match self.may_be_cold {
            false => handler(&mut ctx, args),
            true => cold::command::run_warm(&w.engine, &mut ctx, caller, entry, handler, args),
        })
    }
}
