//! Checks a command against the user's rules, and records denials in ACL LOG.

use holdfast_acl::{Account, Context, Denied, Incident, SortOption};
use holdfast_commands::spec::KeyFlags;
use holdfast_resp::Frame;

use crate::client::{Client, client_line};
use crate::registry::CommandEntry;
use crate::session::{ServerRequest, Session};
use crate::worker::Worker;

/// Where a command comes from. The origin affects the error message and the ACL log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Sent by a client, possibly inside MULTI.
    Client,
    /// EXEC is running the queued command. The user's rules may have changed since the command was queued.
    Exec,
    /// A script called the command.
    Script,
}

/// Verifies that the session's user may run a command. Needed only if [`Session::is_unrestricted`] is `false`.
///
/// # Errors
/// Returns the error reply, including the error code. The denial has already been counted and logged.
pub fn permit(
    session: &mut Session,
    w: &mut Worker,
    entry: &CommandEntry,
    frame: &Frame<'_>,
    origin: Origin,
) -> Result<(), String> {
    let user = session.login.user();
    let queued = origin == Origin::Client && session.multi.is_some();
    let db = session
        .multi
        .as_ref()
        .and_then(|multi| multi.db)
        .unwrap_or(session.db);
    let Err(denied) = user.check(entry.id, entry.spec, frame, db) else {
        // SORT needs an extra permission check for BY and GET. Inside MULTI, that check is left to EXEC.
        if queued || !entry.spec.key_grammar.has_patterns() {
            return Ok(());
        }
        return match user.forbidden_sort_option(entry.id, entry.spec, frame, session.db) {
            None => Ok(()),
            Some(option) => Err(sort_text(option)),
        };
    };
    let context = match origin {
        Origin::Client if queued => Context::Multi,
        Origin::Client => Context::Toplevel,
        Origin::Exec => Context::Multi,
        Origin::Script => Context::Lua,
    };
    note_denied(
        w,
        &session.client,
        session.login.account(),
        entry,
        frame,
        denied,
        context,
    );
    Err(text(denied, session.login.account(), entry, origin))
}

/// Verifies that the session's user may run a command on every key of database `db` that starts with one of `prefixes`.
/// If access is denied, ACL LOG shows the argument at index `name_at` as the denied key.
///
/// # Errors
/// Returns the error reply, like [`permit`].
pub fn permit_prefixes(
    request: &mut ServerRequest<'_, '_>,
    (frame, name_at): (&Frame<'_>, usize),
    db: u32,
    prefixes: &[&[u8]],
    access: KeyFlags,
) -> Result<(), String> {
    let ServerRequest {
        session, w, entry, ..
    } = request;
    let command = (entry.id, entry.spec, frame);
    if session.is_unrestricted()
        || session
            .login
            .user()
            .covers_prefixes(command, db, prefixes, access)
    {
        return Ok(());
    }
    let context = match (w.command.context().in_script, &w.command.transaction) {
        (true, _) => Context::Lua,
        (false, Some(_)) => Context::Multi,
        (false, None) => Context::Toplevel,
    };
    let (account, denied) = (session.login.account(), Denied::Key(name_at));
    note_denied(w, &session.client, account, entry, frame, denied, context);
    Err(text(denied, account, entry, Origin::Client))
}

/// Returns `true` if the session's user may run a command. A denial is neither logged nor counted. Used by
/// `redis.acl_check_cmd`.
pub fn allows(session: &mut Session, entry: &CommandEntry, frame: &Frame<'_>) -> bool {
    let db = session.db;
    session.is_unrestricted()
        || session
            .login
            .user()
            .check(entry.id, entry.spec, frame, db)
            .is_ok()
}

/// Rechecks the command of a blocked client, which may have lost permissions while waiting.
///
/// # Errors
/// Returns the error reply, like [`permit`].
pub fn permit_waiter(
    w: &mut Worker,
    client: &Client,
    entry: &CommandEntry,
    frame: &Frame<'_>,
    db: u32,
) -> Result<(), String> {
    let Some(account) = client.account() else {
        return Ok(());
    };
    if account.is_unrestricted() {
        return Ok(());
    }
    account
        .user()
        .check(entry.id, entry.spec, frame, db)
        .map_err(|denied| {
            note_denied(w, client, &account, entry, frame, denied, Context::Toplevel);
            text(denied, &account, entry, Origin::Client)
        })
}

/// Records a failed authentication. `command` is AUTH or HELLO as the client spelled it.
pub fn note_wrong_password(session: &Session, w: &mut Worker, command: &[u8], username: &[u8]) {
    w.counters.auth_failures += 1;
    let context = match session.multi {
        Some(_) => Context::Multi,
        None => Context::Toplevel,
    };
    let incident = Incident {
        reason: "auth",
        context,
        object: command.into(),
        username: username.into(),
    };
    add_to_log(w, &session.client, incident);
}

fn note_denied(
    w: &mut Worker,
    client: &Client,
    account: &Account,
    entry: &CommandEntry,
    frame: &Frame<'_>,
    denied: Denied,
    context: Context,
) {
    let number;
    let (reason, object, counter) = match denied {
        Denied::Database(db) => {
            number = db.to_string();
            (
                "database",
                number.as_bytes(),
                &mut w.counters.acl_denied_databases,
            )
        }
        Denied::Command => (
            "command",
            entry.spec.name.as_bytes(),
            &mut w.counters.acl_denied_commands,
        ),
        Denied::Key(at) => ("key", frame.arg(at), &mut w.counters.acl_denied_keys),
        Denied::Channel(at) => ("channel", frame.arg(at), &mut w.counters.acl_denied_channels),
    };
    *counter += 1;
    let incident = Incident {
        reason,
        context,
        object: object.into(),
        username: account.name().into(),
    };
    add_to_log(w, client, incident);
}

fn add_to_log(w: &Worker, client: &Client, incident: Incident) {
    let most = w.engine.config.acllog_max_len();
    let line = client_line(client, w.steady_ms);
    w.engine.acl.log.lock().add(incident, line, w.now_ms, most);
}

fn text(denied: Denied, account: &Account, entry: &CommandEntry, origin: Origin) -> String {
    let reason = match denied {
        Denied::Command => format!(
            "User {} has no permissions to run the '{}' command",
            String::from_utf8_lossy(account.name()),
            entry.spec.name
        ),
        Denied::Database(_) => "No permissions to access database".to_owned(),
        Denied::Key(_) => "No permissions to access a key".to_owned(),
        Denied::Channel(_) => "No permissions to access a channel".to_owned(),
    };
    match origin {
        Origin::Client => format!("NOPERM {reason}"),
        Origin::Exec => format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer allowed for the following reason: {}",
            match denied {
                Denied::Command => "no permission to execute the command or subcommand",
                Denied::Database(_) => "no permission to access the database",
                Denied::Key(_) => "no permission to touch the specified keys",
                Denied::Channel(_) => "no permission to access one of the channels used as arguments",
            }
        ),
        Origin::Script => format!("ERR ACL failure in script: {reason}"),
    }
}

fn sort_text(option: SortOption) -> String {
    let option = match option {
        SortOption::By => "BY",
        SortOption::Get => "GET",
    };
    format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")
}
