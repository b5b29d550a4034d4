//! Blossom's authorization: a signed event in the `Authorization` header.

use data_encoding::BASE64_NOPAD;
use hyper::{HeaderMap, StatusCode};
use nostr_gateway_pipeline::traits::files::{FileClient, FileHash};
use nostr_gateway_protocol::{Event, PublicKey, VerifiedEvent, hex};
use nostr_gateway_sys::clock::unix_now;

use super::{Refusal, header};

const KIND: u16 = 24_242;
const MAX_CLOCK_SKEW_S: u64 = 600;

pub struct Token {
    pub key: PublicKey,
    /// `None` for all files.
    hashes: Option<Vec<FileHash>>,
}

fn invalid(why: &str) -> Refusal {
    Refusal(StatusCode::UNAUTHORIZED, format!("the authorization {why}"))
}

impl Token {
    /// Reads and verifies the token of a request, which must be for this verb.
    pub(super) fn read(
        headers: &HeaderMap,
        verb: &str,
        client: &FileClient,
    ) -> Result<Self, Refusal> {
        // The gateway's page is trusted already, and a signature would open a prompt for each file.
        if client.is_own_page
            && let Some(key) = header(headers, "x-uploader").and_then(PublicKey::parse)
        {
            return Ok(Self { key, hashes: None });
        }
        let text = header(headers, "authorization").ok_or_else(|| invalid("is missing"))?;
        let event =
            parse(text).ok_or_else(|| invalid("is not \"Nostr\" and a signed event in base64"))?;
        if event.kind != KIND || event.tag_values("t").all(|own| own != verb) {
            return Err(invalid(&format!("is not of kind {KIND} with the t tag {verb}")));
        }
        let now = unix_now();
        let is_unexpired = event.expires_at().is_some_and(|end| now < end);
        if !is_unexpired || event.created_at > now + MAX_CLOCK_SKEW_S {
            return Err(invalid("has expired, has no expiration, or is from the future"));
        }
        let is_own = |server: &str| client.own_urls.is_host(host_in(server));
        let has_server = event.tag_values("server").next().is_some();
        if has_server && !event.tag_values("server").any(is_own) {
            return Err(invalid("is for another server (relay.url)"));
        }
        let hashes = Vec::from_iter(event.tag_values("x").filter_map(hex::decode));
        // Only a token for reading may name a server in place of files (BUD-01).
        if hashes.is_empty() && has_server && verb == "get" {
            return Ok(Self { key: event.pubkey, hashes: None });
        }
        Ok(Self { key: event.pubkey, hashes: Some(hashes) })
    }

    /// The file, if the token is for exactly one.
    pub(super) fn only_hash(&self) -> Option<FileHash> {
        match self.hashes.as_deref() {
            Some([hash]) => Some(*hash),
            _ => None,
        }
    }

    pub(super) fn is_for_no_file(&self) -> bool {
        self.hashes.as_ref().is_some_and(Vec::is_empty)
    }

    /// Returns the key, if the token is for this file.
    pub(super) fn key_for(&self, hash: &FileHash) -> Result<PublicKey, Refusal> {
        match &self.hashes {
            Some(hashes) if !hashes.contains(hash) => {
                Err(invalid("has no x tag with the hash of this file"))
            }
            _ => Ok(self.key),
        }
    }
}

/// The host and port in a `server` tag. Clients write a domain or a URL.
fn host_in(server: &str) -> &str {
    let address = server.split_once("://").map_or(server, |(_, rest)| rest);
    address.split_once('/').map_or(address, |(host, _)| host)
}

fn parse(header: &str) -> Option<VerifiedEvent> {
    let (scheme, token) = header.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("nostr") {
        return None;
    }
    // Clients use both alphabets of base64, with and without padding.
    let token = token.trim().trim_end_matches('=').replace('-', "+").replace('_', "/");
    let bytes = BASE64_NOPAD.decode(token.as_bytes()).ok()?;
    let event = Event::parse(str::from_utf8(&bytes).ok()?).ok()?;
    VerifiedEvent::verify(event).ok()
}

#[cfg(test)]
mod tests {
    use data_encoding::{BASE64, BASE64URL, BASE64URL_NOPAD};
    use nostr_gateway_pipeline::traits::files::FileRights;
    use nostr_gateway_protocol::{OwnUrls, test_events::Author};

    use super::*;

    const FILE: FileHash = [7; 32];
    const UNEXPIRED: &[&str] = &["expiration", "9000000000"];

    fn permits_file(token: &Event, verb: &str) -> bool {
        let client = FileClient {
            rights: Box::new(|_| FileRights::default()),
            is_own_page: false,
            link_topics: [].into(),
            own_urls: OwnUrls::new(["wss://own.example"]),
            base_url: String::new(),
        };
        let value = format!("Nostr {}", BASE64.encode(token.json().as_bytes()));
        let mut headers = HeaderMap::new();
        headers.insert("authorization", value.parse().unwrap());
        Token::read(&headers, verb, &client).and_then(|token| token.key_for(&FILE)).is_ok()
    }

    #[test]
    fn a_token_needs_its_kind_an_expiration_and_a_plausible_time() {
        let author = Author::new(1);
        let tags = [&["t", "get"][..], &["x", &hex::encode(&FILE)], UNEXPIRED];
        let now = unix_now();
        assert!(permits_file(&author.sign(now + 600, 24_242, &tags, ""), "get"));
        assert!(!permits_file(&author.sign(now + 900, 24_242, &tags, ""), "get"));
        assert!(!permits_file(&author.sign(now, 27_235, &tags, ""), "get"));
        assert!(!permits_file(&author.sign(now, 24_242, &tags[..2], ""), "get"));
    }

    #[test]
    fn the_own_server_replaces_the_hash_only_for_reading() {
        for (verb, server, expected) in [
            ("get", "own.example", true),
            ("get", "https://own.example/files", true),
            ("get", "https://other.example/own.example", false),
            ("upload", "own.example", false),
            ("delete", "own.example", false),
        ] {
            let tags = [&["t", verb][..], &["server", server], UNEXPIRED];
            let token = Author::new(1).sign(1, 24_242, &tags, "");
            assert_eq!(permits_file(&token, verb), expected, "{verb} {server}");
        }
        let with_neither = Author::new(1).sign(1, 24_242, &[&["t", "get"], UNEXPIRED], "");
        assert!(!permits_file(&with_neither, "get"));
    }

    #[test]
    fn a_token_is_verified_in_each_variant_of_base64() {
        // The alphabets differ for these characters, and at least one of two lengths needs padding.
        for content in ["???>>>", "???>>>>"] {
            let token = Author::new(1).sign(1, 24_242, &[], content);
            for encoding in [BASE64, BASE64_NOPAD, BASE64URL, BASE64URL_NOPAD] {
                let header = |json: &str| format!("Nostr {}", encoding.encode(json.as_bytes()));
                assert_eq!(parse(&header(token.json())).unwrap().id, token.id);
                assert!(parse(&header(&token.json().replace('?', "!"))).is_none());
            }
        }
    }
}
