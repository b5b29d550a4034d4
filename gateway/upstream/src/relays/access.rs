//! How a part of the gateway uses a relay, and which connections it may therefore share.

use std::sync::Arc;

use super::RelayClientOptions;

/// The terms of a connection.
#[derive(Clone)]
pub struct Access {
    pub options: RelayClientOptions,
    /// The work is for a private topic. The relay must not be able to tie it to other work.
    pub is_private: bool,
    /// The operator has not chosen the relay for this work, so it leaves room for other devices at this address.
    pub is_secondary: bool,
}

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A stream keeps its connection.
    Stream,
    /// The second connection of a stream. It is opened only if the relay has room for it.
    Context,
    /// A person waits for the command, so it skips the backoff, and keeps its connection to the end.
    Command,
    /// Sends some events, on an open connection if possible.
    Delivery,
    /// Sends a short request, on an open connection if possible.
    Lookup,
}

impl Purpose {
    /// Whether it is short, and needs no connection of its own.
    pub(super) const fn is_visit(self) -> bool {
        matches!(self, Self::Delivery | Self::Lookup)
    }

    /// Whether it ends by itself.
    pub(super) const fn is_brief(self) -> bool {
        self.is_visit() || matches!(self, Self::Command)
    }
}

impl Access {
    /// For public work at a relay that the operator has named.
    pub const fn new(options: RelayClientOptions) -> Self {
        Self { options, is_private: false, is_secondary: false }
    }

    /// The key with which it authenticates, in hexadecimal; empty if it is anonymous.
    pub(super) fn identity(&self) -> String {
        // A relay treats all unknown keys alike.
        if self.options.has_throwaway_key {
            return "throwaway".to_owned();
        }
        self.options.auth.as_ref().map(|keys| keys.public_key().to_hex()).unwrap_or_default()
    }

    /// Whether this work may use a connection that was opened with `other`.
    pub(super) fn may_share(&self, other: &Self) -> bool {
        let has_skipped_address_check = self.options.only_global && !other.options.only_global;
        !self.is_private
            && !other.is_private
            && !has_skipped_address_check
            && self.identity() == other.identity()
            && Arc::ptr_eq(&self.options.proxy, &other.options.proxy)
    }
}

#[cfg(test)]
mod tests {
    use nostr_sdk::Keys;

    use super::*;
    use crate::relays::ProxyRules;

    #[test]
    fn only_work_on_equal_terms_shares_a_connection() {
        let plain = Access::new(RelayClientOptions::new(1));
        let with = |change: fn(&mut Access)| {
            let mut access = plain.clone();
            change(&mut access);
            access
        };
        assert!(plain.may_share(&with(|access| access.is_secondary = true)));
        for other in [
            with(|access| access.is_private = true),
            with(|access| access.options.auth = Some(Arc::new(Keys::generate()))),
            with(|access| access.options.proxy = Arc::new(ProxyRules::only("socks5://tor:9050"))),
        ] {
            assert!(!plain.may_share(&other) && !other.may_share(&plain));
        }
        let private = with(|access| access.is_private = true);
        assert!(!private.may_share(&private));
        let listed = with(|access| access.options.only_global = true);
        assert!(!listed.may_share(&plain) && plain.may_share(&listed));
    }
}
