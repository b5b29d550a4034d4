//! Lets web sites use private topics, and lists those that may or want to.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

use crate::{
    commands::CommandError,
    pipeline::{JoinedTopics, PrivateTopics, ReadRight, SiteRequests, StoreError, sites::is_site},
    protocol::{PublicKey, TopicName},
    store::Store,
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
}

pub struct Sites {
    store: Arc<Store>,
    private: PrivateTopics,
    joined: JoinedTopics,
    pub requests: SiteRequests,
    /// Keeps the database and the list in memory in step.
    changing: tokio::sync::Mutex<()>,
}

/// The origin of an address as users copy it, also with a path or without a scheme; or the npub of a guest.
fn site_of(text: &str) -> Option<String> {
    let text = text.trim();
    if let Some(key) = PublicKey::from_text(text) {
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
    /// Loads the allowed sites. The private topics must be known by now.
    pub async fn load(
        store: Arc<Store>,
        private: PrivateTopics,
        joined: JoinedTopics,
    ) -> Result<Self, StoreError> {
        private.set_unconfirmed(&store.unconfirmed_access().await?);
        for (topic, site) in store.sites().await? {
            // A later topic of the same name must not inherit it.
            if !private.set_site(&topic, &site, true) {
                store.save_site(topic, site, false).await?;
            }
        }
        Ok(Self {
            store,
            private,
            joined,
            requests: SiteRequests::default(),
            changing: Default::default(),
        })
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
        let _lock = self.changing.lock().await;
        // Access ends even if the disk is full, and begins only when that is saved.
        let was_allowed = !is_allowed && self.private.set_site(&name, &site, false);
        self.store.save_site(name.clone(), site.clone(), is_allowed).await?;
        let mut has_changed = was_allowed;
        if is_allowed {
            has_changed = self.private.set_site(&name, &site, true);
            has_changed |=
                self.store.confirm_access(Some(ReadRight::in_topic(&name, &site))).await?;
        }
        Ok(SiteChange {
            name,
            origin: site,
            already: !has_changed,
            url: None,
            room: None,
            other_right: None,
        })
    }

    pub fn status(&self) -> Vec<SiteStatus> {
        let row = |topic: &TopicName, site: &str, state| SiteStatus {
            origin: site.to_owned(),
            topic: topic.clone(),
            state,
        };
        let mut rows = Vec::from_iter(
            self.private.sites().iter().map(|(topic, site)| row(topic, site, SiteState::Allowed)),
        );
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
