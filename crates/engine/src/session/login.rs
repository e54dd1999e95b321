//! The user that a connection is logged in as.
//!
//! Must not know: passwords, user permissions.

use std::sync::Arc;

use holdfast_acl::{Account, Login};

use super::Session;

impl Session {
    /// Returns `true` if the connection still has to authenticate.
    #[inline]
    pub fn needs_auth(&self) -> bool {
        !self.authenticated && !self.engine.acl.users.default_is_open()
    }

    /// Returns `true` if any client could log in as this user on the node that this client is connected to.
    pub fn has_open_user(&self) -> bool {
        self.is_open_on_entry_node
            .unwrap_or_else(|| self.login.account().user().is_open())
    }

    /// Returns `true` if this is a guest whose user is open on its entry node, but protected by this node's configuration.
    #[cold]
    pub(crate) fn has_bypassed_login(&self) -> bool {
        let configured = &self.engine.acl.configured;
        self.is_open_on_entry_node == Some(true)
            && configured.protected(self.login.account().name()).is_some()
    }

    /// Returns `true` if the user has all permissions. Otherwise every command must pass [`crate::acl::permit`].
    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        self.login.account().is_unrestricted()
    }

    /// Switches to this user. Returns `false` if the user has been removed in the meantime.
    pub fn log_in(&mut self, account: Arc<Account>) -> bool {
        self.client.set_account(Arc::clone(&account));
        // This check must come after `set_account`, because ACL DELUSER may run concurrently. DELUSER first marks the
        // account as deleted, and then disconnects the account's clients. So either this check sees the mark, or
        // DELUSER finds this client.
        if account.is_gone() {
            self.client.set_account(Arc::clone(self.login.account()));
            return false;
        }
        self.login = Login::new(account);
        self.authenticated = true;
        true
    }

    /// Logs in as the first enabled user among `names`, which must come from a verified client certificate.
    pub fn log_in_by_certificate(&mut self, names: &[Vec<u8>]) {
        let account = names
            .iter()
            .filter_map(|name| self.engine.acl.users.get(name))
            .find(|account| account.user().is_enabled());
        if let Some(account) = account {
            self.log_in(account);
        } else if !names.is_empty() {
            tracing::debug!(
                client = self.client.id,
                "The client certificate names no enabled user"
            );
        }
    }

    /// Reverts to the default user.
    pub fn log_out(&mut self) {
        let default = Arc::clone(self.engine.acl.users.default_account());
        self.client.set_account(Arc::clone(&default));
        self.login = Login::new(default);
        self.authenticated = self.engine.acl.users.default_is_open();
    }
}
