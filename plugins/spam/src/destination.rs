//! Finds where a text sends its readers. An advertisement needs such a place, and good wishes have none.

use nostr_gateway_plugin::text::Readable;

/// A longer text is no caption of an app, so it is one advertisement whichever pages of a site it links.
const MAX_CAPTION_CHARS: usize = 200;
/// Phone numbers and the accounts of messengers have at least this many digits. Dates and scores have fewer.
const MIN_NUMBER_DIGITS: usize = 9;
const MIN_HANDLE_BYTES: usize = 5;
/// Parameters that differ between copies of one link. All others may name a song or a video.
const TRACKING: [&str; 6] = ["utm_", "ref", "fbclid=", "gclid=", "si=", "invite"];
/// Labels before a handle. The short ones stand for WeChat.
const MESSENGERS: [&str; 8] = ["v", "vx", "wx", "wechat", "qq", "tg", "telegram", "whatsapp"];
const MEDIA: [&str; 12] =
    ["jpg", "jpeg", "png", "gif", "webp", "avif", "mp4", "mov", "webm", "mp3", "m4a", "ogg"];
/// Labels under which a country registers its domains, as in `co.uk`.
const SECOND_LEVELS: [&str; 8] = ["co", "com", "org", "net", "ac", "edu", "gov", "or"];
/// The keyboards of phones insert an animated picture as a page of these sites.
const GIF_SITES: [&str; 2] = ["tenor.com", "giphy.com"];

pub struct Destination {
    pub kind: DestinationKind,
    /// Equal for all copies that lead to the same place.
    pub name: String,
    /// The host of a link, or the handle or number. `None` for a picture, because each person has another media host.
    pub host: Option<String>,
    /// The registered domain of a link. Apps give their users subdomains of one.
    pub domain: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DestinationKind {
    /// A link, a messenger's handle or a phone number.
    Link,
    /// A bare domain or handle. It may be an advertisement, but also the name of a person, a project or an app.
    Name,
    /// A picture or video. It may be a QR code, but also a greeting card that many people send.
    Media,
}

pub fn find(readable: &Readable) -> Option<Destination> {
    let Readable { text, links } = readable;
    let link = links.iter().find(|link| !is_media(link));
    let is_long = text.chars().nth(MAX_CAPTION_CHARS).is_some();
    let (kind, name) = if is_long && let Some(link) = link.or(links.first()) {
        (DestinationKind::Link, site(link).to_owned())
    } else if let Some(link) = link {
        (DestinationKind::Link, without_tracking(link))
    } else if let Some(contact) = contact(text) {
        (DestinationKind::Link, contact.to_lowercase())
    } else if let Some(media) = links.first() {
        // Before a name, because an app writes its own under each user's picture.
        (DestinationKind::Media, media.clone())
    } else {
        let name = tokens(text).find(|token| is_handle(token) || is_domain(token))?;
        (DestinationKind::Name, name.to_lowercase())
    };

    let domain = link.map(|link| registered_domain(site(link)).to_lowercase());
    let host = match link {
        Some(link) => Some(site(link).to_lowercase()),
        None if links.first().is_some_and(|media| name == *media || name == site(media)) => None,
        None => Some(name.clone()),
    };
    Some(Destination { kind, name, host, domain })
}

/// The last two labels of a host, or three for endings like `co.uk`.
fn registered_domain(host: &str) -> &str {
    let host = host.split(':').next().unwrap_or_default();
    let has_long_ending =
        host.rsplit('.').nth(1).is_some_and(|label| SECOND_LEVELS.contains(&label));

    let dot = host.rmatch_indices('.').nth(if has_long_ending { 2 } else { 1 });
    dot.map_or(host, |(at, _)| &host[at + 1..])
}

fn is_media(link: &str) -> bool {
    let ending = link.split(['?', '#']).next().and_then(|path| path.rsplit('.').next());
    ending.is_some_and(|ending| MEDIA.iter().any(|known| known.eq_ignore_ascii_case(ending)))
        || GIF_SITES.contains(&site(link))
}

pub fn site(link: &str) -> &str {
    let address = link.split_once("://").map_or(link, |(_, address)| address);
    address.split(['/', '?', '#']).next().unwrap_or_default()
}

fn without_tracking(link: &str) -> String {
    let link = match link.split_once('#') {
        // Web apps name their pages like `#/post/1`.
        Some((page, fragment)) if !fragment.starts_with(['/', '!']) => page,
        _ => link,
    };
    let (path, query) = link.split_once('?').unwrap_or((link, ""));
    let is_tracking = |pair: &&str| TRACKING.iter().any(|start| pair.starts_with(start));
    let kept = Vec::from_iter(query.split('&').filter(|pair| !is_tracking(pair)));
    format!("{}?{}", path.trim_end_matches('/'), kept.join("&"))
}

fn tokens(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    let is_separator = |letter: char| !(letter.is_ascii_alphanumeric() || ".-_@/".contains(letter));
    text.split(is_separator).map(|token| token.trim_matches(['.', '-', '_', '/']))
}

/// Returns a messenger's handle, a phone number, or a link without its scheme.
fn contact(text: &str) -> Option<&str> {
    let labelled = text.match_indices([':', '：', ' ']).find_map(|(at, colon)| {
        let before = &text[..at];
        let is_label = before.ends_with("微信")
            || colon != " " && tokens(before).next_back().is_some_and(is_messenger);
        let handle = tokens(text[at + colon.len()..].trim_start()).next()?;
        (is_label && handle.len() >= MIN_HANDLE_BYTES).then_some(handle)
    });
    let names_messenger = tokens(text).any(is_messenger);
    let unlabelled = tokens(text).find(|token| match token.split_once('/') {
        Some((host, _)) => host == "t.me" || is_domain(host),
        None => names_messenger && is_handle(token) || is_number(token),
    });
    labelled.or(unlabelled).or_else(|| spaced_number(text))
}

fn is_messenger(word: &str) -> bool {
    MESSENGERS.iter().any(|name| name.eq_ignore_ascii_case(word))
}

fn is_handle(token: &str) -> bool {
    token.starts_with('@') && token.len() >= MIN_HANDLE_BYTES
}

fn is_number(text: &str) -> bool {
    text.bytes().filter(u8::is_ascii_digit).count() >= MIN_NUMBER_DIGITS
}

/// Returns a phone number like `+1 (415) 555 0135`.
fn spaced_number(text: &str) -> Option<&str> {
    let is_in_number = |letter: char| letter.is_ascii_digit() || " ()-.".contains(letter);
    let mut numbers = text
        .split('+')
        .skip(1)
        .filter_map(|rest| rest.split(|letter| !is_in_number(letter)).next());
    let number = numbers.find(|number| is_number(number))?;
    Some(number.trim_matches(|letter: char| !letter.is_ascii_digit()))
}

/// A capital after the dot is a sentence that lacks its space.
fn is_domain(token: &str) -> bool {
    token.rsplit_once('.').is_some_and(|(name, ending)| {
        name.len() >= 2
            && !name.ends_with('.')
            && (2..=4).contains(&ending.len())
            && ending.bytes().all(|byte| byte.is_ascii_lowercase())
    })
}
