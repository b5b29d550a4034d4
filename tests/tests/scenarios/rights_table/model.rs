//! The manual's rules for clients, as a pure function. Paths in comments are relative to `docs/`.

use self::{Action::*, Listener::*, Revocation::*, Role::*, Rule::*};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Role {
    Stranger,
    Owner,
    /// An owner that is also in `access.pubkeys`, as in guide/server.md.
    ListedOwner,
    /// A key in `relay.admins`.
    Admin,
    /// A key in `access.pubkeys`.
    ListedKey,
    /// A key added by `allow`.
    AllowedKey,
    Guest,
    /// A key in `private_topic.readers`.
    Reader,
    /// A stranger on a site added by `topic allow`.
    AllowedSite,
    /// A stranger on a site in `relay.trusted_origins`.
    TrustedOrigin,
    /// A client that never authenticates. With [`Listener::Program`], it is a plain local program.
    Anonymous,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Revocation {
    Nothing,
    Ban,
    /// `banpubkey` of NIP-86.
    BanPubkey,
    BanThenUnban,
    Unallow,
    TopicDisallow,
    OwnerRemove,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Listener {
    /// `relay.listen`, without `Origin`.
    Program,
    /// `relay.listen`, with `Origin`.
    Page,
    Proxy,
    Phone,
}

/// The value of both `access.read` and `access.write`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rule {
    Open,
    Authenticated,
    List,
    ListWithPrivateDrafts,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Action {
    ReadPublic,
    /// Reads another key's draft.
    ReadDraft,
    ReadPrivateAtRoot,
    WritePublic,
    ReadPrivate,
    WritePrivate,
    /// Publishes another key's note in the private topic, which a ban of the author alone would not stop.
    ForwardPrivate,
    GetPrivateFile,
}

pub const RULES: [Rule; 4] = [Open, Authenticated, List, ListWithPrivateDrafts];

/// The roles, each with the revocations that apply to it.
pub const ROLES: [(Role, &[Revocation]); 11] = [
    (Stranger, &[Nothing, Ban, BanPubkey, BanThenUnban]),
    (Owner, &[Nothing, Ban, BanPubkey, OwnerRemove]),
    (ListedOwner, &[Nothing, BanPubkey, OwnerRemove]),
    (Admin, &[Nothing, Ban, BanPubkey]),
    (ListedKey, &[Nothing, Ban, BanPubkey, BanThenUnban]),
    (AllowedKey, &[Nothing, Ban, BanPubkey, BanThenUnban, Unallow]),
    (Guest, &[Nothing, Ban, BanPubkey, BanThenUnban, TopicDisallow]),
    (Reader, &[Nothing, Ban, BanPubkey, BanThenUnban]),
    (AllowedSite, &[Nothing, TopicDisallow]),
    (TrustedOrigin, &[Nothing]),
    (Anonymous, &[Nothing]),
];

impl Role {
    /// Checks whether the role belongs to a site. Its clients send `Origin` to every listener.
    pub fn is_site(self) -> bool {
        matches!(self, AllowedSite | TrustedOrigin)
    }

    pub fn listeners(self) -> &'static [Listener] {
        if self.is_site() { &[Page, Proxy, Phone] } else { &[Program, Page, Proxy, Phone] }
    }

    /// reference/access.md: "Owners and admins cannot be banned."
    pub fn can_be_banned(self) -> bool {
        !matches!(self, Owner | ListedOwner | Admin)
    }
}

/// One row of the table.
#[derive(Clone, Copy)]
pub struct Case {
    pub rule: Rule,
    pub role: Role,
    pub revocation: Revocation,
    pub listener: Listener,
}

impl Case {
    /// Decides whether the action succeeds after the revocation. `None` means that the manual leaves it open.
    pub fn allows(self, action: Action) -> Option<bool> {
        let at_root = self.passes_access_rule();
        // spec/control.md: a guest "is exempt from `[access]` only at that URL".
        let at_topic = self.is(Guest) || (at_root && self.has_topic());

        let is_allowed = match action {
            ReadPublic => at_root,
            ReadDraft => at_root && self.has_drafts(),
            ReadPrivateAtRoot => at_root && self.has_topic(),
            WritePublic => at_root && !self.is_banned(),
            ReadPrivate | ForwardPrivate | GetPrivateFile => at_topic,
            WritePrivate => at_topic && !self.is_banned(),
        };

        // The manual does not say whether "any key" includes a banned one.
        let is_unspecified = is_allowed && self.rule == Authenticated && self.is_banned();
        (!is_unspecified).then_some(is_allowed)
    }

    pub fn before_revocation(self) -> Self {
        Self { revocation: Nothing, ..self }
    }

    /// Checks whether the revocation takes this right away, if only until `unban`.
    pub fn loses(self, action: Action) -> bool {
        let revocation = if self.revocation == BanThenUnban { Ban } else { self.revocation };
        self.before_revocation().allows(action) != Self { revocation, ..self }.allows(action)
    }

    fn is_banned(self) -> bool {
        matches!(self.revocation, Ban | BanPubkey) && self.role.can_be_banned()
    }

    /// Checks whether the client still has this role.
    fn is(self, role: Role) -> bool {
        let is_revoked = match self.revocation {
            Nothing => false,
            Ban | BanPubkey => self.is_banned(),
            // reference/access.md: a ban "overrides `access.pubkeys`, and ends an earlier `allow`".
            BanThenUnban => self.role == AllowedKey,
            Unallow | TopicDisallow | OwnerRemove => true,
        };
        self.role == role && !is_revoked
    }

    fn is_owner(self) -> bool {
        self.is(Owner) || self.is(ListedOwner)
    }

    fn is_listed(self) -> bool {
        // `owner remove` does not change `access.pubkeys`.
        self.is(ListedKey) || self.is(AllowedKey) || self.role == ListedOwner
    }

    /// docs/reference/access.md#local-clients
    fn is_local(self) -> bool {
        self.listener == Program || (self.listener == Page && self.is(TrustedOrigin))
    }

    /// reference/access.md, "Access rules"; spec/control.md, "The port for phones".
    fn passes_access_rule(self) -> bool {
        let passes = match self.rule {
            Open => true,
            Authenticated => self.role != Anonymous,
            List | ListWithPrivateDrafts => self.is_listed(),
        };
        passes && (self.listener != Phone || self.is_owner())
    }

    /// reference/private-topics.md, "Readers"; guide/phone.md.
    fn has_topic(self) -> bool {
        self.is_local()
            || self.is(Guest)
            || self.is(Reader)
            || (self.listener == Page && self.is(AllowedSite))
            || (self.listener == Phone && self.is_owner())
    }

    /// spec/sharing.md, "Personal kinds". Being an owner adds nothing.
    fn has_drafts(self) -> bool {
        self.is_local() || (self.rule == List && self.listener != Page && self.is_listed())
    }
}
