//! Lets web sites use private topics, and lists those that may or want to.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

use super::GatewayCore;
use crate::{
    commands::CommandError,
    pipeline::{
        JoinedTopics, PrivateTopics, SiteRequests,
        rights::{Holder, Right, RightsChange, RightsWriter, sites::is_site},
    },
    protocol::{TopicName, input},
};

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SiteStatus {
    pub origin: String,
    pub topic: TopicName,
    pub state: SiteState,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SiteState {
    Allowed,
    Requested,
    /// There is no such topic here.
    NotJoined,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SiteChange {
    pub name: TopicName,
    pub origin: String,
    pub already: bool,
    /// For a guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The link or the address with which this site or guest opens the topic's room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room: Option<String>,
    /// After `topic disallow`: another right by which it still reads the topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_right: Option<String>,
    /// What this site or key may do now, a line for each right.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rights: Vec<String>,
}

pub struct Sites {
    rights: Arc<RightsWriter>,
    private: PrivateTopics,
    joined: JoinedTopics,
    pub requests: SiteRequests,
}

/// The origin of an address as users copy it, also with a path or without a scheme; or the npub of a guest.
fn site_of(text: &str) -> Option<String> {
    let text = text.trim();
    if let Ok(key) = input::public_key(text) {
        return Some(key.npub());
    }
    // A mistyped or secret key is no host name.
    let bare = text.trim_start_matches("nostr:").to_lowercase();
    if !bare.contains(['.', '/'])
        && (bare.len() > 40 || bare.starts_with("npub1") || bare.starts_with("nsec1"))
    {
        return None;
    }
    let url = if text.contains("://") {
        Url::parse(text)
    } else {
        Url::parse(&format!("https://{text}"))
    };
    let url = url.ok()?;
    let site =
        format!("{}://{}", url.scheme(), &url[url::Position::BeforeHost..url::Position::AfterPort]);
    Some(site.to_lowercase()).filter(|site| is_site(site))
}

impl Sites {
    pub fn new(core: &GatewayCore) -> Self {
        let GatewayCore { rights, private, joined, .. } = core.clone();
        Self { rights, private, joined, requests: SiteRequests::default() }
    }

    /// Allows or disallows a site. Either answers its request, and allowing confirms it after a restore.
    pub async fn change(
        &self,
        name: TopicName,
        origin: &str,
        is_allowed: bool,
    ) -> Result<SiteChange, CommandError> {
        let why = "not the address of a web site like https://client.example, nor a public key like npub1…";
        let site = site_of(origin).ok_or_else(|| CommandError::invalid(why))?;
        let was_requested = self.requests.remove(&site, &name);
        if !self.private.contains(&name) && (is_allowed || !was_requested) {
            let why = if self.joined.contains(name.as_str()) {
                format!("{name:?} is a public topic, which every web site may use")
            } else {
                format!("there is no private topic {name:?} on this gateway")
            };
            return Err(CommandError::unknown(why));
        }

        let holder = Holder::parse(&site);
        let right = Right::in_topic(name.clone(), holder.clone());
        let change =
            if is_allowed { RightsChange::grant(right) } else { RightsChange::Revoke(right) };
        let applied = self.rights.change(change).await?;

        let rights = self.private.rights().snapshot();
        let remaining =
            rights.held_by(&holder).into_iter().find(|right| !is_allowed && right.opens(&name));
        Ok(SiteChange {
            name,
            origin: site,
            already: !applied.has_changed,
            url: None,
            room: None,
            other_right: remaining.map(|right| right.how_to_end().to_owned()),
            rights: rights.describe(&holder),
        })
    }

    pub fn status(&self) -> Vec<SiteStatus> {
        let row = |topic: &TopicName, site: &str, state| SiteStatus {
            origin: site.to_owned(),
            topic: topic.clone(),
            state,
        };

        let mut rows = Vec::new();
        for (right, _) in self.private.rights().snapshot().in_topics() {
            if let Right::Site(topic, site) = right {
                rows.push(row(topic, site, SiteState::Allowed));
            }
        }
        for request in self.requests.all() {
            if !self.joined.contains(request.topic.as_str()) {
                let state = if self.private.contains(&request.topic) {
                    SiteState::Requested
                } else {
                    SiteState::NotJoined
                };
                rows.push(row(&request.topic, &request.site, state));
            }
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_become_origins() {
        for (text, site) in [
            ("https://client.example", Some("https://client.example")),
            (" HTTPS://Client.Example:443/notes?x#y\n", Some("https://client.example")),
            ("client.example", Some("https://client.example")),
            ("http://user:secret@localhost:5173/", Some("http://localhost:5173")),
            ("https://bücher.example", Some("https://xn--bcher-kva.example")),
            ("tauri://localhost", Some("tauri://localhost")),
            ("file:///home/page.html", None),
            ("*", None),
            ("", None),
        ] {
            assert_eq!(site_of(text).as_deref(), site, "{text}");
        }
    }
}
