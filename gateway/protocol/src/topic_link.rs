//! Topic links: the name of a public topic, and how to reach one of its gateways without the DHT.

use std::net::SocketAddr;

use crate::{
    TopicName,
    private::{
        Malformed, bech32m,
        bytes::{Reader, read_address, write_address, write_name},
    },
};

pub const PREFIX: &str = "ngwlink1";
const KIND: &str = "ngwlink";
const VERSION: u8 = 1;
/// With these limits, every link fits into Bech32m.
const MAX_ADDRESSES: usize = 8;
pub(crate) const MAX_URL_BYTES: usize = 255;

/// The content of a link. None of it is secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicLink {
    pub name: TopicName,
    /// The gateway's endpoint id.
    pub peer: [u8; 32],
    pub addresses: Vec<SocketAddr>,
    /// The URL of its iroh relay; empty for none. [`Self::suggest`] appends to it.
    pub iroh_relay: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    #[error("this link is mistyped or incomplete: its checksum does not match; copy it all again")]
    Mistyped,
    #[error("this link is of version {0}, which this gateway does not know; update the gateway")]
    Version(u8),
    #[error("this link has a valid checksum but invalid content")]
    Malformed(#[from] Malformed),
}

impl TopicLink {
    /// Whether a text begins like a link.
    pub fn is_meant(text: &str) -> bool {
        let start = bech32m::unquoted(text).get(..PREFIX.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(PREFIX))
    }

    /// Encodes the link as text. Leaves out what exceeds the limits.
    pub fn encode(&self) -> String {
        let mut out = vec![VERSION];
        write_name(&self.name, &mut out);
        out.extend_from_slice(&self.peer);
        out.push(self.addresses.len().min(MAX_ADDRESSES) as u8);
        self.addresses.iter().take(MAX_ADDRESSES).for_each(|one| write_address(one, &mut out));
        let url = if self.iroh_relay.len() <= MAX_URL_BYTES { &self.iroh_relay } else { "" };
        out.push(url.len() as u8);
        out.extend_from_slice(url.as_bytes());
        bech32m::encode(KIND, &out).expect("it has at most 571 bytes").to_string()
    }

    /// Parses a link. White space does not matter, and it may be written in capitals.
    ///
    /// # Errors
    /// If it is mistyped, or of a later version.
    pub fn parse(text: &str) -> Result<Self, LinkError> {
        let bytes = bech32m::decode(KIND, text).ok_or(LinkError::Mistyped)?;
        let mut reader = Reader::new(&bytes);
        match reader.u8()? {
            VERSION => {}
            other => return Err(LinkError::Version(other)),
        }
        let (name, peer, count) = (reader.name()?, reader.array()?, reader.u8()?);
        let addresses = (0..count).map(|_| read_address(&mut reader)).collect::<Result<_, _>>()?;
        let length = reader.u8()?;
        let url = str::from_utf8(reader.take(length.into())?).map_err(|_| Malformed)?;
        reader.end()?;
        Ok(Self { name, peer, addresses, iroh_relay: url.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::private::invite::Joinable;

    #[test]
    fn the_largest_link_round_trips_and_no_typo_makes_it_a_name() {
        let link = TopicLink {
            name: TopicName::new(&"ü".repeat(64)).unwrap(),
            peer: [7; 32],
            addresses: vec!["[2001:db8::1]:9".parse().unwrap(); MAX_ADDRESSES],
            iroh_relay: "x".repeat(MAX_URL_BYTES),
        };
        let text = link.encode();
        let wrapped = format!(" {}\r\n{}", &text[..80], &text[80..]).to_uppercase();
        assert_eq!(Joinable::parse(&wrapped), Ok(Joinable::Link(link.clone())));
        let short = TopicLink {
            name: TopicName::new("a").unwrap(),
            addresses: Vec::new(),
            iroh_relay: String::new(),
            ..link
        };
        let text = short.encode();
        for at in 0..text.len() {
            let wrong = if &text[at..=at] == "q" { "p" } else { "q" };
            for typo in [wrong, ""] {
                let mistyped = format!("{}{typo}{}", &text[..at], &text[at + 1..]);
                assert!(Joinable::parse(&mistyped).is_err(), "{mistyped}");
            }
        }
    }
}
