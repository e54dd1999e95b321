//! The settings of a client that its guests copy. Subscriptions are sent separately, because there can be many.
//!
//! Must not know: when the settings are sent.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_acl::{Account, User};
use holdfast_cluster_state::state::is_deleted_user;
use holdfast_engine::client::flag;
use holdfast_engine::session::{Replies, Session};
use holdfast_engine::tracking::{self, TrackingOptions};
use holdfast_engine::{Engine, acl};
use holdfast_resp::{ModuleStyle, Proto};
use serde::{Deserialize, Serialize};

use crate::wire::Control;

/// The flags that a guest has exactly if its client has them.
const COPIED_FLAGS: u32 =
    flag::NO_EVICT | flag::NO_TOUCH | flag::IMPORT_SOURCE | flag::NO_REPLICATION_ACKS | flag::RESTORE_ACCESS;

/// The settings of a client.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Profile<'a> {
    pub login: Login,
    db: u32,
    is_resp3: bool,
    is_valkey_library: bool,
    name: &'a str,
    lib_name: &'a str,
    lib_ver: &'a str,
    flags: u32,
    capabilities: u32,
    redirect: u64,
    prefixes: Vec<&'a [u8]>,
}

/// The user of a client.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Login {
    /// Rises whenever the rules of the client's user change.
    pub version: u64,
    user: Vec<u8>,
    /// True if the user needs no password on the client's node.
    pub is_open: bool,
    /// The user's rules without passwords, or `None` if it may do everything. They count only for a user that the cluster
    /// state lacks, because users from files differ between nodes.
    rules: Option<Vec<u8>>,
}

impl Login {
    /// Describes the user of `session`, which has the permissions `user`.
    pub(crate) fn new(session: &Session, user: &User, version: u64) -> Self {
        Self::of(session.login.account().name(), user, version, &session.engine)
    }

    /// Describes the user called `name`.
    pub(crate) fn of(name: &[u8], user: &User, version: u64, engine: &Engine) -> Self {
        let rules = rules_of(user, engine);
        Self {
            version,
            user: name.to_vec(),
            is_open: user.is_open(),
            rules,
        }
    }

    /// Makes this the user of a guest. Disconnects the client if the user has been deleted.
    ///
    /// # Errors
    /// Returns the error reply for the guest's requests if the user has been deleted or this node cannot use the rules.
    pub(crate) fn apply(&self, session: &mut Session) -> Result<(), String> {
        session.is_open_on_entry_node = Some(self.is_open);
        if self
            .account(&session.engine)?
            .is_some_and(|account| session.log_in(account))
        {
            return Ok(());
        }
        session.client.kill();
        Err("NOAUTH The user has been deleted.".to_owned())
    }

    /// Returns the account that decides on this node, or `None` if the user has been deleted. That is this node's own
    /// account wherever possible, so that a change applies even if the other node never learns of it.
    ///
    /// # Errors
    /// Returns an error reply if this node cannot use the rules.
    pub(crate) fn account(&self, engine: &Engine) -> Result<Option<Arc<Account>>, String> {
        let view = engine.routing.get().map(|routing| routing.view());
        let shared = view.as_ref().and_then(|view| view.state.acl.get(&self.user[..]));
        if shared.is_some_and(|rules| is_deleted_user(rules)) {
            return Ok(None);
        }
        let is_same = |own: &Arc<Account>| shared.is_some() || rules_of(&own.user(), engine) == self.rules;
        if let Some(own) = engine.acl.users.get(&self.user).filter(is_same) {
            return Ok(Some(own));
        }
        let defaults = acl::defaults(&engine.config);
        let user = match &self.rules {
            None => User::unlimited(&defaults),
            Some(rules) => acl::user_from_rules(&self.user, rules, &defaults).map_err(|error| {
                format!("ERR The node that owns the data cannot apply the user's rules: {error}")
            })?,
        };
        Ok(Some(Account::new(&self.user, user, &defaults)))
    }
}

fn rules_of(user: &User, engine: &Engine) -> Option<Vec<u8>> {
    (!user.is_unrestricted(&acl::defaults(&engine.config))).then(|| {
        let text = user.text();
        let words = text
            .split(|byte| *byte == b' ')
            .filter(|word| !word.starts_with(b"#"));
        words.collect::<Vec<_>>().join(&b' ')
    })
}

/// Returns the control message with the profile of `session`.
pub(crate) fn encode(session: &Session, login: Login) -> Vec<u8> {
    let (engine, client) = (&session.engine, &session.client);
    let names = client.names.lock().clone();
    let prefixes = match client.has_flag(flag::TRACKING_BCAST) {
        true => engine.tracking.prefixes_of(client),
        false => Default::default(),
    };
    let profile = Profile {
        login,
        db: session.db,
        is_resp3: session.proto == Proto::Resp3,
        is_valkey_library: session.library_style == ModuleStyle::Valkey,
        name: &names.name,
        lib_name: &names.lib_name,
        lib_ver: &names.lib_ver,
        flags: client.flags.load(Ordering::Relaxed)
            & (COPIED_FLAGS | flag::MONITOR | flag::TRACKING | flag::TRACKING_MODES),
        capabilities: client.capabilities.load(Ordering::Relaxed),
        redirect: client.redirect.load(Ordering::Relaxed),
        prefixes: prefixes.iter().map(|prefix| &**prefix).collect(),
    };
    let mut out = Vec::new();
    Control::Profile(profile).write(&mut out);
    out
}

impl Profile<'_> {
    /// Gives these settings to a guest, except for the login.
    ///
    /// # Errors
    /// Returns the error reply for the guest's requests if this node cannot use the settings.
    pub(crate) fn apply(&self, session: &mut Session) -> Result<(), String> {
        let (engine, client) = (Arc::clone(&session.engine), Arc::clone(&session.client));
        let has = |bits: u32| self.flags & bits != 0;
        session.proto = if self.is_resp3 { Proto::Resp3 } else { Proto::Resp2 };
        client
            .resp
            .store(if self.is_resp3 { 3 } else { 2 }, Ordering::Relaxed);
        session.library_style = if self.is_valkey_library {
            ModuleStyle::Valkey
        } else {
            ModuleStyle::Redis
        };
        session.replies = Replies::On;
        client.change_names(|names| {
            names.name = self.name.to_owned();
            names.lib_name = self.lib_name.to_owned();
            names.lib_ver = self.lib_ver.to_owned();
        });
        client.set_flag(COPIED_FLAGS & !self.flags, false);
        client.set_flag(COPIED_FLAGS & self.flags, true);
        client.capabilities.store(self.capabilities, Ordering::Relaxed);
        session.monitor(has(flag::MONITOR));
        if has(flag::TRACKING) {
            // Stay registered during a change, because an invalidation could otherwise be missed. Prefixes are only ever
            // added while tracking is on.
            let options = TrackingOptions {
                bcast: has(flag::TRACKING_BCAST),
                optin: has(flag::TRACKING_OPTIN),
                optout: has(flag::TRACKING_OPTOUT),
                noloop: has(flag::TRACKING_NOLOOP),
                redirect: self.redirect,
            };
            engine.tracking.enable(&client, options, &self.prefixes);
            tracking::note_target(&engine.clients, &client);
            session.tracks = true;
        } else {
            session.untrack();
        }
        if self.db >= engine.keyspace.databases() {
            return Err(format!(
                "ERR The node that owns the data has no database {}. Give all nodes the same standalone-port and databases",
                self.db
            ));
        }
        session.select(self.db);
        Ok(())
    }
}
