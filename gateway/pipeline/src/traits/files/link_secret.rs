//! The secret in the link of an upload. It lets an `<img>` load the file, although the browser names no site.

use nostr_gateway_protocol::{Event, hex};

use super::{
    FileHash,
    links::{hash_in, texts},
};

const PARAMETER: &str = "secret=";

/// Shorter than a hash, because clients take the last 64 hex digits of a link for that (BUD-03). It has no `Debug`,
/// so that it cannot be logged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct LinkSecret(pub [u8; 16]);

impl LinkSecret {
    /// The query of a link. It repeats the file's ending, because some clients look for that at the very end.
    pub fn query(self, ending: &str) -> String {
        format!("{PARAMETER}{}.{ending}", hex::encode(&self.0))
    }

    pub fn in_query(query: &str) -> Option<Self> {
        let value = query.split('&').find_map(|pair| pair.strip_prefix(PARAMETER))?;
        let digits = value.split(|letter: char| !letter.is_ascii_alphanumeric()).next()?;
        hex::decode(digits).map(Self)
    }

    /// Whether an event has a link to this file with this secret.
    pub fn is_in(self, event: &Event, hash: &FileHash) -> bool {
        let words = texts(event).flat_map(str::split_whitespace);
        words.flat_map(|word| word.split('/')).filter_map(|name| name.split_once('?')).any(
            |(name, query)| hash_in(name) == Some(*hash) && Self::in_query(query) == Some(self),
        )
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    #[test]
    fn a_secret_counts_only_whole_and_in_the_link_of_its_file() {
        let secret = LinkSecret([0xab; 16]);
        let digits = hex::encode(&secret.0);
        let [file, other] =
            [1, 2].map(|byte| format!("http://127.0.0.1/{}.png", hex::encode(&[byte; 32])));
        let link = format!("{file}?{}", secret.query("png"));
        for (text, is_in) in [
            (link.clone(), true),
            (format!("Seen this?![cat]({link})."), true),
            (format!("看{file}?w=3&secret={digits}。"), true),
            (format!("{other}?secret={digits} {file}"), false),
            (format!("{file} secret={digits}"), false),
            (format!("{file}?secret={digits}ab"), false),
            (format!("{file}?secret={}", &digits[2..]), false),
            (format!("{file}?secret="), false),
        ] {
            let in_text = Author::new(1).sign(1, 9, &[], &text);
            let in_tag = Author::new(1).sign(1, 20, &[&["imeta", &format!("url {text}")]], "");
            for event in [in_text, in_tag] {
                assert_eq!(secret.is_in(&event, &[1; 32]), is_in, "{text}");
            }
        }
    }
}
