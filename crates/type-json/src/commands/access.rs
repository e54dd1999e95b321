//! The steps that the commands share: finding the document, selecting nodes, applying changes and shaping the reply.

use holdfast_commands::args::Args;
use holdfast_commands::ctx::{CmdResult, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_resp::Reply;
use holdfast_storage::effects::{Class, Event};

use super::error::{missing_key, missing_path, wrong_key_type};
use super::limits::JsonLimits;
use crate::document::{ChangePlan, JsonDocument, NodeChange};
use crate::path::JsonPath;
use crate::value::JsonNode;

/// The key and the path of a command.
pub(super) struct JsonTarget<'a> {
    pub(super) key: &'a [u8],
    pub(super) path: JsonPath,
    pub(super) path_text: &'a [u8],
}

/// The reply buffer, together with the limits of the command.
pub(super) struct JsonReply<'a> {
    pub(super) out: &'a mut Reply,
    pub(super) limits: JsonLimits,
}

/// The change and the result that a command computes for one selected node.
pub(super) struct NodeUpdate<T> {
    /// `None` if the node stays as it is.
    pub(super) change: Option<NodeChange>,
    pub(super) result: T,
}

impl<'a> JsonTarget<'a> {
    /// Parses `path`. If it is omitted, it defaults to `.`, the root in the legacy syntax.
    pub(super) fn new(key: &'a [u8], path: Option<&'a [u8]>) -> Result<Self, CmdError> {
        let path_text = path.unwrap_or(b".");
        Ok(Self {
            key,
            path: JsonPath::parse(path_text)?,
            path_text,
        })
    }

    /// Parses the leading `key [path]` arguments. Fails if there are more than `max_args` arguments, counting the
    /// command name.
    pub(super) fn parse(args: Args<'a>, name: &'static str, max_args: usize) -> Result<Self, CmdError> {
        if args.len() > max_args {
            return Err(CmdError::Arity(name));
        }
        Self::new(args.get(1), args.opt(2))
    }

    pub(super) fn missing_path(&self) -> CmdError {
        missing_path(self.path_text, "")
    }

    /// Passes the selected nodes to `respond`, or `None` if the key does not exist.
    pub(super) fn read(
        &self,
        ctx: &mut Ctx<'_, '_>,
        respond: impl FnOnce(&mut JsonReply<'_>, Option<&[JsonNode<'_>]>) -> Result<(), CmdError>,
    ) -> CmdResult {
        read_document(ctx, self.key, |reply, document| {
            let nodes = document.map(|document| self.path.select_within(document, &mut reply.limits.work));
            respond(reply, nodes.transpose()?.as_deref())
        })
    }

    /// Calls `plan` for each selected node to compute its change and result. Passes the results to `respond`, and then
    /// applies the changes.
    ///
    /// `plan` returns `None` for a node of the wrong type.
    pub(super) fn update<T>(
        &self,
        ctx: &mut Ctx<'_, '_>,
        event: &'static str,
        mut plan: impl FnMut(JsonNode<'_>) -> Result<Option<NodeUpdate<T>>, CmdError>,
        respond: impl FnOnce(&mut JsonReply<'_>, Vec<Option<T>>) -> Result<(), CmdError>,
    ) -> CmdResult {
        change_document(ctx, self.key, event, |reply, document| {
            let (mut changes, mut results) = (ChangePlan::default(), Vec::new());
            for (address, node) in self
                .path
                .locate(document.ok_or_else(missing_key)?, &mut reply.limits.work)?
            {
                let (change, result) = plan(node)?.map(|update| (update.change, update.result)).unzip();
                if let Some(change) = change.flatten() {
                    changes.push(address, change);
                }
                results.push(result);
            }
            respond(reply, results)?;
            Ok(changes)
        })
    }

    /// Writes the per-node results of a write command. For a legacy path, writes only the last result that is not
    /// `None`. If there is no such result, fails with a "does not exist" error that has `alternative` appended.
    pub(super) fn write_results<T>(
        &self,
        reply: &mut JsonReply<'_>,
        results: Vec<Option<T>>,
        alternative: &str,
        mut write: impl FnMut(&mut JsonReply<'_>, T) -> Result<(), CmdError>,
    ) -> Result<(), CmdError> {
        if self.path.is_legacy() {
            let last = results.into_iter().flatten().next_back();
            return write(
                reply,
                last.ok_or_else(|| missing_path(self.path_text, alternative))?,
            );
        }
        reply.list(results.into_iter(), write)
    }
}

impl<'a> JsonReply<'a> {
    /// Writes `results` as an array, with null for each `None`.
    pub(super) fn list<T>(
        &mut self,
        results: impl ExactSizeIterator<Item = Option<T>>,
        mut write: impl FnMut(&mut Self, T) -> Result<(), CmdError>,
    ) -> Result<(), CmdError> {
        self.out.array(results.len());
        for result in results {
            match result {
                Some(result) => write(self, result)?,
                None => self.out.null(),
            }
            self.room()?;
        }
        Ok(())
    }

    /// Returns how many more bytes the reply may take.
    pub(super) fn room(&self) -> Result<usize, CmdError> {
        self.limits.reply_room(self.out.len())
    }

    pub(super) fn length(&mut self, length: usize) -> Result<(), CmdError> {
        self.out.int(length as i64);
        Ok(())
    }

    pub(super) fn null(&mut self) -> Result<(), CmdError> {
        self.out.null();
        Ok(())
    }
}

/// Passes the document to `respond`, or `None` if the key does not exist.
pub(super) fn read_document(
    ctx: &mut Ctx<'_, '_>,
    key: &[u8],
    respond: impl FnOnce(&mut JsonReply<'_>, Option<&JsonDocument>) -> Result<(), CmdError>,
) -> CmdResult {
    let mut reply = JsonReply {
        limits: JsonLimits::new(ctx),
        out: ctx.reply,
    };
    let document = ctx.data.read(key).map_err(wrong_key_type)?;
    document.inspect(|document| reply.limits.allow_for(document));
    respond(&mut reply, document)?;
    Ok(Outcome::Done)
}

/// Calls `plan` with the document. `plan` writes the reply and returns the changes to make. The changes are then
/// checked against the limits and applied.
///
/// If the key does not exist, `plan` receives `None`. It can create the key by replacing the root.
pub(super) fn change_document(
    ctx: &mut Ctx<'_, '_>,
    key: &[u8],
    event: &'static str,
    plan: impl FnOnce(&mut JsonReply<'_>, Option<&JsonDocument>) -> Result<ChangePlan, CmdError>,
) -> CmdResult {
    let mut reply = JsonReply {
        limits: JsonLimits::new(ctx),
        out: ctx.reply,
    };
    let mut document = ctx
        .data
        .edit_or_create::<JsonDocument>(key)
        .map_err(wrong_key_type)?;
    reply.limits.allow_for(&document);
    let checked = plan(&mut reply, (!document.is_new()).then_some(&document))
        .and_then(|plan| reply.limits.check(&plan, &document).map(|()| plan));
    match checked {
        Ok(plan) if !plan.is_empty() => {
            plan.apply_to_key(&mut document);
            document.finish(Event(Class::Module, event), 1);
            Ok(Outcome::Done)
        }
        Ok(_) | Err(_) => {
            document.unchanged();
            checked.map(|_| Outcome::Done)
        }
    }
}
