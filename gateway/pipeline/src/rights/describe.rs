//! Tells the operator what a right opens, and how it ends.

use super::{AccessRule, Holder, Right, RightState, Snapshot};

pub const OPENED_FOR_OWNER: &str = "as an owner, it uses all private topics, also later ones, while the port \
    for phones is open and [access] lets it in; it uploads files, and plugins and retention spare its events";

impl Snapshot {
    /// One line for each right of a holder.
    pub fn describe(&self, holder: &Holder) -> Vec<String> {
        let line = |right: &Right| match self.state(right) {
            Some(RightState::Active) => self.opened_by(right),
            _ => format!("after `access confirm`: {}", self.opened_by(right)),
        };
        self.held_by(holder).iter().map(line).collect()
    }

    fn opened_by(&self, right: &Right) -> String {
        match right {
            Right::Owner(_) => OPENED_FOR_OWNER.to_owned(),
            Right::Admin(_) => {
                "as an admin, it bans and allows keys and events (NIP-86)".to_owned()
            }
            Right::Listed(_) => self.opened_by_list(),
            Right::Reader(topic, _) => format!(
                "as a reader, it uses {} with its history and files, as far as [access] allows",
                topic.quoted()
            ),
            Right::Guest(topic, _) => format!(
                "as a guest, it reads and writes {} with its history and files, whatever [access] says",
                topic.quoted()
            ),
            Right::Site(topic, _) => format!(
                "in a browser on this machine, it uses {} with its history and files, as far as [access] allows",
                topic.quoted()
            ),
            Right::TrustedSite(_) => {
                "as a trusted site, it reads all private topics, drafts and wallets".to_owned()
            }
        }
    }

    fn opened_by_list(&self) -> String {
        let access = self.access();
        let mut effects = Vec::new();
        if access.read == AccessRule::List {
            effects.push(if access.shares_drafts() {
                "reads here, also the drafts and wallets of other keys (access.private_drafts)"
            } else {
                "reads here"
            });
        }
        if access.write == AccessRule::List {
            effects.push("writes here");
        }
        effects.push("is spared by budgets and the plugin spam");
        format!("as a listed key, it {}", effects.join("; it "))
    }
}

impl Right {
    pub const fn how_to_end(&self) -> &'static str {
        match self {
            Self::Owner(_) => "it is an owner; run `nostr-gateway owner remove`",
            Self::Admin(_) => "it is in relay.admins; take it out there, and restart",
            Self::Listed(_) => "it is listed; run `nostr-gateway unallow`",
            Self::Reader(..) => {
                "it is one of the topic's `readers`; take it out of the configuration, and restart"
            }
            Self::Guest(..) | Self::Site(..) => "it is allowed; run `nostr-gateway topic disallow`",
            Self::TrustedSite(_) => {
                "it is in relay.trusted_origins; take it out there, and restart"
            }
        }
    }
}
