//! Parses downloaded lists: text files with one public key or word per line.

use nostr_gateway_plugin::downloads;

use crate::keys::{self, Key};

#[derive(Default)]
pub struct Entries {
    pub authors: Vec<Key>,
    pub words: Vec<String>,
}

/// Returns the entries of the lists that have been fetched.
///
/// # Errors
/// If a file is not a list. The gateway then keeps its last good copy.
pub fn load(urls: &[String]) -> Result<Entries, String> {
    let mut entries = Entries::default();
    for (index, url) in urls.iter().enumerate() {
        if let Ok(file) = downloads::get(url) {
            entries.add(file).map_err(|why| format!("config.lists[{index}]: {why}"))?;
        }
    }
    Ok(entries)
}

impl Entries {
    fn add(&mut self, file: Vec<u8>) -> Result<(), &'static str> {
        let text = decode(file).filter(|text| !text.contains('\0'));
        let text = text.ok_or("the file is not text in UTF-8 or UTF-16")?;
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.is_empty() {
            return Err("the file is empty; to clear a list, leave a # comment in it");
        }
        if text.starts_with(['<', '{', '[']) || text.ends_with("</html>") {
            return Err("the file is HTML or JSON; want one public key or word per line");
        }
        for line in text.split(['\r', '\n']) {
            // Only at the start of a word, so that `c#` does not become `c`.
            let is_comment = |at: &usize| *at == 0 || line[..*at].ends_with(char::is_whitespace);
            let end = line.match_indices('#').map(|(at, _)| at).find(is_comment);
            let entry = line[..end.unwrap_or(line.len())].trim();
            // Further columns after a key are remarks.
            let first = entry.trim_start_matches(['"', '\'']).trim_start_matches("nostr:");
            let first = &first[..first.bytes().take_while(u8::is_ascii_alphanumeric).count()];
            match keys::parse(first).or_else(|| keys::parse_npub(first)) {
                Some(key) => self.authors.push(key),
                None if entry.is_empty() => {}
                None => self.words.push(entry.to_owned()),
            }
        }
        Ok(())
    }
}

fn decode(file: Vec<u8>) -> Option<String> {
    let unit: fn([u8; 2]) -> u16 = match file[..] {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(file).ok(),
    };
    char::decode_utf16(file.as_chunks::<2>().0.iter().copied().map(unit)).map(Result::ok).collect()
}

#[cfg(test)]
mod tests {
    use nostr_gateway_plugin::testing::Gateway;

    use super::*;

    #[test]
    fn all_line_endings_are_read() {
        let mut entries = Entries::default();
        entries.add(b"# list\rone\r\ntwo\nthree\r".to_vec()).unwrap();
        assert_eq!(entries.words, ["one", "two", "three"]);
    }

    /// The example of NIP-19.
    const NPUB: &str = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";
    const HEX: &str = "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e";

    fn entries(file: &[u8]) -> Result<Entries, String> {
        let gateway = Gateway::of("plugin.toml");
        let urls = ["https://example.com/pending", "https://example.com/list"].map(str::to_owned);
        gateway.set_download(&urls[1], file);
        gateway.run(|| load(&urls))
    }

    #[test]
    fn keys_and_words_are_read_in_each_encoding() {
        let text = format!("\u{feff}{HEX},x\r\n# spam\r\n\r\n {NPUB} # bot\nfree säts\nc#");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(bytes));
        for file in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            let entries = entries(&file).unwrap();
            assert_eq!(entries.authors, [keys::parse(HEX).unwrap(); 2]);
            assert_eq!(entries.words, ["free säts", "c#"]);
        }
        assert_eq!(keys::parse_npub(&NPUB.replace("elf", "elg")), None);
    }

    #[test]
    fn other_files_are_refused() {
        for file in ["", " \r\n", "\n<!DOCTYPE html>\nthe", "{\"error\":1}", "a\0b\0"] {
            let error = entries(file.as_bytes()).err().unwrap();
            assert!(error.starts_with("config.lists[1]: the file is "), "{error}");
        }
        assert!(entries(b"# cleared").is_ok());
    }
}
