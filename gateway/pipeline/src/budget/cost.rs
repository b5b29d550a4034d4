//! Estimates the disk space of an event, with all indexes. The estimate is high rather than exact, because
//! strangers choose the shape of their events.

use nostr_gateway_protocol::{Event, kinds};

const PAGE: u64 = 4_096;
/// The other columns of its row.
const COLUMNS: u64 = 90;
/// Its entries in the indexes that every event has, and those of a new author.
const INDEXES: u64 = 400;
const INDEXED_TAG: u64 = 40;
/// The search index takes this much text of one event.
const MAX_SEARCHED: u64 = 64 << 10;
/// In that index, a word that no other event has takes this much beyond its letters.
const NEW_WORD: u64 = 5;
/// Each ideograph and Korean syllable is a word, and there are enough of them to use new ones.
const IDEOGRAPH: u64 = 6;
/// A parameter of a link, or `name@domain`, has a digest there.
const DIGEST: u64 = 28;
/// [`INDEXES`] covers this much of these, so short notes pay nothing more.
const COVERED: u64 = 100;
/// Far more than its size, so that the default budgets hold fewer tombstones than the store keeps. Otherwise a
/// flood would displace those of other authors.
const TOMBSTONE: u64 = 6_000;
/// The id of an event that is not stored, which keeps reconciliations from fetching it again.
pub const DISCARDED_ID_COST: u64 = 160;

/// In bytes.
pub fn cost(event: &Event) -> u64 {
    let json = event.json().len() as u64;
    if event.class() == kinds::Class::Ephemeral {
        return json;
    }
    let row = json + COLUMNS;
    // Rows that fit into a page are not split.
    let table = if row < PAGE { PAGE / (PAGE / row) } else { row + row / 512 + PAGE / 2 };
    let (mut tags, mut text) = (0, event.content.len() as u64);
    let mut words = cost_of_words(&event.content);
    for tag in &event.tags {
        match tag.as_slice() {
            [name, value, ..] if name.len() == 1 => {
                let deletes = event.kind == kinds::DELETION && (name == "e" || name == "a");
                tags += INDEXED_TAG + if deletes { TOMBSTONE + 2 * value.len() as u64 } else { 0 };
            }
            [_, value, ..] => {
                text += 2 * value.len() as u64;
                words += cost_of_words(value);
            }
            _ => {}
        }
    }
    // An index entry of a quarter page or more takes a whole page in addition.
    let address = event
        .identifier()
        .map(|name| name.len() as u64)
        .map_or(0, |length| INDEXED_TAG + 2 * length + if length > PAGE / 5 { PAGE } else { 0 });
    let vanish = if event.kind == kinds::VANISH { TOMBSTONE } else { 0 };
    let search = text.min(MAX_SEARCHED) * 7 / 4 + words.saturating_sub(COVERED);
    table + INDEXES + tags + address + vanish + search
}

/// What the words of a text take in the search index beyond their letters, if all are new.
fn cost_of_words(text: &str) -> u64 {
    let mut is_in_word = false;
    let of_char = |c: char| {
        let was_in_word = std::mem::replace(&mut is_in_word, c.is_alphanumeric());
        match c {
            '?' | '&' | '@' => DIGEST,
            '\u{3400}'.. if is_in_word => IDEOGRAPH,
            _ if was_in_word && !is_in_word => NEW_WORD,
            _ => 0,
        }
    };
    text[..text.floor_char_boundary(MAX_SEARCHED as usize)].chars().map(of_char).sum()
}
