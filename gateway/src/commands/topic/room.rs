//! The room of a private topic: its address, and the links that open it in group-chat clients.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::percent_encoded;
use crate::{
    commands::{Audited, Command, CommandError, Context, format::fields},
    gossip::{MemberStatus, Readers},
    page::Role,
    protocol::{PublicKey, TopicName},
};

/// A web client that has been tried.
struct KnownClient {
    name: &'static str,
    site: &'static str,
    path: &'static str,
    reveals: &'static str,
    caveat: &'static str,
}

const CLIENTS: [KnownClient; 3] = [
    KnownClient {
        name: "Grimoire",
        site: "https://grimoire.rocks",
        path: "/run?cmd=chat%20{address}",
        reveals: "your pictures (to blossom.band), the members' keys, and the room's URL if you bookmark it",
        caveat: "Reload it after the gateway has restarted.",
    },
    KnownClient {
        name: "Flotilla",
        site: "https://app.flotilla.social",
        path: "/spaces/{url}/{id}",
        reveals: "links in messages, ids of answered messages, the members' keys, and the room's URL if you join or bookmark it",
        caveat: "If the gateway was off, it uploads to blossom.primal.net until you reload it.",
    },
    KnownClient {
        name: "Chachi",
        site: "https://chachi.chat",
        path: "/{url}/{id}",
        reveals: "your pictures (to nostr.download), the members' keys, and the room's URL if you bookmark it",
        caveat: "It can stop receiving after 30 quiet seconds. Reload it before you write again.",
    },
];

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RoomLinks {
    id: String,
    address: String,
    clients: Vec<RoomClient>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct RoomClient {
    name: String,
    site: String,
    is_allowed: bool,
    link: String,
    /// What it sends to public servers with its default settings.
    reveals: String,
    caveat: String,
}

/// The address of a topic's room for clients that use this URL, if it has a room.
pub(super) fn address(
    gateway: &Context,
    name: &TopicName,
    url: &str,
) -> Result<Option<String>, CommandError> {
    let keys = gateway.gossip()?.room_keys();
    Ok(gateway.private.room(name).map(|room| keys.of(name).address(room.id, url)))
}

impl RoomLinks {
    /// For clients on this machine. `None` if the topic has no room.
    pub(super) fn of(gateway: &Context, name: &TopicName) -> Result<Option<Self>, CommandError> {
        let Some(room) = gateway.private.room(name) else { return Ok(None) };
        // Browsers let an https site use ws:// only with a loopback address.
        let relay = gateway
            .running()?
            .relay
            .replace("//0.0.0.0:", "//127.0.0.1:")
            .replace("//[::]:", "//[::1]:");
        let key = gateway.gossip()?.room_keys().of(name);
        let id = room.id.to_string();
        // Flotilla lowercases URLs, and would reach another topic.
        let url = if name.as_str().contains(|letter: char| letter.is_ascii_uppercase()) {
            format!("{relay}/room/{id}")
        } else {
            format!("{relay}/topic/{}", percent_encoded(name.as_str()))
        };
        let address = key.address(room.id, &url);
        let clients = CLIENTS.iter().map(|client| {
            let path = client
                .path
                .replace("{url}", &percent_encoded(&url))
                .replace("{id}", &id)
                .replace("{address}", &percent_encoded(&address));
            RoomClient {
                name: client.name.to_owned(),
                site: client.site.to_owned(),
                is_allowed: gateway.rights().topics_of_site(Some(client.site)).contains(name),
                link: format!("{}{path}", client.site),
                reveals: client.reveals.to_owned(),
                caveat: client.caveat.to_owned(),
            }
        });
        Ok(Some(Self { clients: clients.collect(), id, address }))
    }

    /// What opens the room on a site: its link if that is known, and otherwise the address.
    pub(super) fn for_site(self, site: &str) -> String {
        let known = self.clients.into_iter().find(|client| client.site == site);
        known.map_or(self.address, |client| client.link)
    }

    pub(super) fn text(&self, name: &TopicName) -> String {
        let mut rows = vec![("room", self.id.clone()), ("room address", self.address.clone())];
        for client in &self.clients {
            rows.push((&client.name, client.link.clone()));
            if !client.is_allowed {
                let command =
                    format!("nostr-gateway topic allow {} {}", name.quoted(), client.site);
                rows.push(("  first run", command));
            }
            rows.push(("  reveals", client.reveals.clone()));
            rows.push(("  note", client.caveat.clone()));
        }
        fields(15, rows)
    }
}

/// What a site reveals, if it is that of a known client.
pub(super) fn warning(site: &str) -> Option<String> {
    let KnownClient { name, reveals, caveat, .. } =
        CLIENTS.iter().find(|client| client.site == site)?;
    Some(format!("{name} still reveals {reveals}. {caveat}"))
}

/// What the page shows of a room, also without a session.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicRoom {
    name: TopicName,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RoomDetails {
    room: RoomLinks,
    members: Vec<RoomMember>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct RoomMember {
    id: String,
    label: String,
    /// Its writers, guests and readers, by its own report.
    keys: BTreeSet<PublicKey>,
}

impl From<MemberStatus> for RoomMember {
    fn from(member: MemberStatus) -> Self {
        let writers = member.writers.iter().filter_map(|npub| PublicKey::from_text(npub));
        let keys = writers.chain(member.readers.iter().flat_map(Readers::keys)).collect();
        let label = match member.name {
            _ if member.is_self => "this gateway".to_owned(),
            Some(name) => name,
            None if member.is_admin => "Admin".to_owned(),
            None => member.short_id,
        };
        Self { id: member.id, label, keys }
    }
}

impl Command for TopicRoom {
    const NAME: &str = "topic_room";
    type Reply = RoomDetails;

    async fn run(&self, gateway: &Context) -> Result<RoomDetails, CommandError> {
        // Without the operator's own names of peers, which need a session.
        let list = gateway.gossip()?.membership().members(&self.name, &BTreeMap::new())?;
        let room = RoomLinks::of(gateway, &self.name)?
            .ok_or_else(|| CommandError::unknown("a topic of replicas has no room"))?;
        Ok(RoomDetails { room, members: list.members.into_iter().map(RoomMember::from).collect() })
    }

    fn audit(&self, _: Option<&RoomDetails>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Local)
    }

    fn text(&self, reply: &RoomDetails) -> String {
        reply.room.text(&self.name)
    }
}
