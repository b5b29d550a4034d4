//! Sets up the gateway of one access rule, and grants and revokes its rights.

use data_encoding::{BASE64, HEXLOWER};
use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, free_port, http};
use nostr_sdk::{Event, Keys, ToBech32};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::model::{Listener, Revocation, Role, Rule};
use crate::GATEWAY;

const FILE: &str = "a private file";

/// The key and the site of one role and revocation.
pub struct Holder {
    pub role: Role,
    pub revocation: Revocation,
    pub keys: Keys,
    pub origin: String,
}

impl Holder {
    pub fn new(role: Role, revocation: Revocation) -> Self {
        let origin = format!("https://{role:?}-{revocation:?}.example").to_lowercase();
        Self { role, revocation, keys: Keys::generate(), origin }
    }

    /// Returns the holder's name in commands and settings.
    fn name(&self) -> String {
        if self.role.is_site() { self.origin.clone() } else { npub(&self.keys) }
    }
}

/// The events that clients try to read.
pub struct Samples {
    pub public: Event,
    pub private: Event,
    pub draft: Event,
}

pub struct Server {
    gateway: Gateway,
    /// An admin, listed key and owner outside the table, and the author of the samples.
    operator: Keys,
    proxy: String,
    phone: String,
}

impl Server {
    /// Starts a gateway with the private topic `den`, where all holders have their roles.
    pub async fn start(rule: Rule, holders: &[Holder]) -> Self {
        let operator = Keys::generate();
        let [proxy, phone] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
        let names =
            |role| Vec::from_iter(holders.iter().filter(|h| h.role == role).map(Holder::name));
        let admins = [names(Role::Admin), vec![npub(&operator)]].concat();
        let listed =
            [names(Role::ListedKey), names(Role::ListedOwner), vec![npub(&operator)]].concat();
        let access = match rule {
            Rule::Open => "'open'",
            Rule::Authenticated => "'authenticated'",
            Rule::List | Rule::ListWithPrivateDrafts => "'list'",
        };

        let gateway = GatewayBuilder::new(GATEWAY, &format!("{rule:?}"))
            .set("relay", "proxy_listen", &format!("[{proxy:?}]"))
            .set("relay", "phone_listen", &format!("{phone:?}"))
            .set("relay", "admins", &format!("{admins:?}"))
            .set("relay", "trusted_origins", &format!("{:?}", names(Role::TrustedOrigin)))
            .set("access", "read", access)
            .set("access", "write", access)
            .set("access", "pubkeys", &format!("{listed:?}"))
            .set("access", "private_drafts", &(rule == Rule::ListWithPrivateDrafts).to_string())
            // All clients share one address.
            .set("rates", "connections_per_ip", "0")
            .set("rates", "subscriptions_per_ip", "0")
            .set("rates", "messages_per_s_per_ip", "0")
            .set("rates", "events_per_minute_per_ip", "0")
            .table(&format!("[[private_topic]]\nname = 'den'\nreaders = {:?}", names(Role::Reader)))
            .env("RUST_LOG", "warn")
            .start()
            .await;
        let server = Self { gateway, operator, proxy, phone };

        server.run(&["topic", "create", "den", "--private"]).await;
        server.run(&["phone", "on", &npub(&server.operator)]).await;
        server.upload_file().await;
        for holder in holders {
            server.grant(holder).await;
        }
        server
    }

    pub async fn restart(mut self) -> Self {
        assert!(self.gateway.interrupt().await.success());
        Self { gateway: self.gateway.restart().await, ..self }
    }

    pub fn address(&self, listener: Listener) -> &str {
        match listener {
            Listener::Program | Listener::Page => &self.gateway.relay,
            Listener::Proxy => &self.proxy,
            Listener::Phone => &self.phone,
        }
    }

    /// Grants the roles that are not in the configuration.
    async fn grant(&self, holder: &Holder) {
        let name = holder.name();
        match holder.role {
            Role::Owner | Role::ListedOwner => self.run(&["owner", "add", &name]).await,
            Role::AllowedKey => self.run(&["allow", &name]).await,
            Role::Guest | Role::AllowedSite => self.run(&["topic", "allow", "den", &name]).await,
            _ => {}
        }
    }

    /// Applies the holder's revocation. If a ban wrongly succeeds, the table shows its effects.
    pub async fn revoke(&self, holder: &Holder) {
        let name = holder.name();
        match holder.revocation {
            Revocation::Nothing => {}
            Revocation::Ban => {
                let result = self.gateway.command(&["ban", &name]).await;
                assert!(result.code == Some(0) || !holder.role.can_be_banned(), "{result:?}");
            }
            Revocation::BanPubkey => {
                let reply = self.ban_pubkey(&holder.keys).await;
                assert!(reply["result"] == true || !holder.role.can_be_banned(), "{reply}");
            }
            Revocation::BanThenUnban => {
                self.run(&["ban", &name]).await;
                self.run(&["unban", &name]).await;
            }
            Revocation::Unallow => self.run(&["unallow", &name]).await,
            Revocation::TopicDisallow => self.run(&["topic", "disallow", "den", &name]).await,
            Revocation::OwnerRemove => self.run(&["owner", "remove", &name]).await,
        }
    }

    async fn run(&self, arguments: &[&str]) {
        self.gateway.command(arguments).await.assert_success();
    }

    async fn ban_pubkey(&self, keys: &Keys) -> Value {
        let body = json!({"method": "banpubkey", "params": [keys.public_key()]}).to_string();
        let url = format!("http://{}/", self.gateway.relay);
        let tags: [&[&str]; 3] = [&["u", &url], &["method", "POST"], &["payload", &hash(&body)]];
        let token = token(&self.operator, 27_235, &tags);

        let headers = [("Content-Type", "application/nostr+json+rpc"), ("Authorization", &token)];
        let reply = http::with_body(&self.gateway.relay, "POST", "/", &headers, &body).await;
        assert_eq!(reply.status, 200, "{reply:?}");
        reply.body.parse().unwrap()
    }

    /// Publishes samples with this `d` tag. The private note names the file, which thereby enters the topic.
    pub async fn publish_samples(&self, label: &str) -> Samples {
        let link = format!("http://{}/{}.txt", self.gateway.relay, hash(FILE));
        let sign =
            |kind, text| events::event(&self.operator, kind, text, &[&["d", label]], events::now());
        let (public, private, draft) = (sign(1, "public"), sign(1, &link), sign(31_234, "draft"));

        // The public note is last, so a subscription that has it has also got any leaked sample.
        let (root, topic) = (self.gateway.url(), self.gateway.topic_url("den"));
        for (url, event) in [(&topic, &private), (&root, &draft), (&root, &public)] {
            // One program per URL, because notes on `/` are delayed if their program uses a private topic.
            let mut client =
                RawClient::try_connect_with(url, &[("User-Agent", url)]).await.unwrap();
            client.authenticate(&self.operator, url).await;
            client.publish_accepted(event).await;
        }
        Samples { public, private, draft }
    }

    async fn upload_file(&self) {
        let token = file_token(&self.operator, "upload");
        let headers = [("Authorization", token.as_str())];
        let reply = http::with_body(&self.gateway.relay, "PUT", "/upload", &headers, FILE).await;
        assert_eq!(reply.status, 200, "{reply:?}");
    }

    /// Requests the private file, and returns whether it arrived.
    pub async fn serves_file(
        &self,
        listener: Listener,
        origin: Option<&str>,
        keys: Option<&Keys>,
    ) -> bool {
        let token = keys.map(|keys| file_token(keys, "get"));
        let mut headers = Vec::from_iter(origin.map(|origin| ("Origin", origin)));
        headers.extend(token.as_deref().map(|token| ("Authorization", token)));

        let path = format!("/{}", hash(FILE));
        let reply = http::request(self.address(listener), "GET", &path, &headers).await;
        assert!(matches!(reply.status, 200 | 401 | 403 | 404), "{reply:?}");
        reply.body == FILE
    }
}

fn npub(keys: &Keys) -> String {
    keys.public_key().to_bech32().unwrap()
}

fn hash(text: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(text))
}

fn token(keys: &Keys, kind: u16, tags: &[&[&str]]) -> String {
    let event = events::event(keys, kind, "", tags, events::now());
    format!("Nostr {}", BASE64.encode(events::json(&event).as_bytes()))
}

fn file_token(keys: &Keys, verb: &str) -> String {
    let expiration = (events::now() + 600).to_string();
    token(keys, 24_242, &[&["t", verb], &["x", &hash(FILE)], &["expiration", &expiration]])
}
