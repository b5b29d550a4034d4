//! Web links. The words of the host and the path are ordinary ones, so the beginning of a link finds it.
//! Each parameter is a digest: it tells links apart, but a search for "width" does not find it.

use percent_encoding::percent_decode_str;

use super::{append_without_schemes, identifiers::append_digest};

/// A word that follows each link, and the beginning of each parameter. Both are characters for private use.
pub const LINK_END: &str = "\u{E003}";
const PARAMETER: char = '\u{E004}';
/// Further parameters are left out. Each one adds a phrase to the search for a link.
const MAX_PARAMETERS: usize = 6;

/// Parameters that say who has shared a link, and not what it leads to. So do those that begin with `utm_`.
const TRACKING: [&str; 14] = [
    "app", "fbclid", "feature", "gclid", "igsh", "igshid", "mc_cid", "mc_eid", "mibextid",
    "msclkid", "ref_src", "ref_url", "si", "smid",
];

/// The same for single sites. Elsewhere, these names may say what a link leads to.
const TRACKING_AT: [(&str, &[&str]); 4] = [
    ("twitter.com", &["s", "t"]),
    ("x.com", &["s", "t"]),
    ("youtu.be", &["t"]),
    ("youtube.com", &["index", "pp", "t"]),
];

/// For the words of a link, those of the same link with fewer parameters, up to its end. Share buttons add
/// parameters that no list can know.
pub(crate) fn shorter_links(words: &str) -> impl Iterator<Item = String> {
    fn without_last(words: &str) -> Option<&str> {
        words.rsplit_once(' ').filter(|(_, last)| last.starts_with(PARAMETER)).map(|(rest, _)| rest)
    }
    std::iter::successors(without_last(words), |words| without_last(words))
        .map(|words| format!("{words} {LINK_END}"))
}

/// Appends a piece without spaces, in lower case.
pub(super) fn append_with_links(piece: &str, out: &mut String) {
    let mut parts = piece.split("://").peekable();
    let mut is_link = begins_with_host(piece);
    while let Some(part) = parts.next() {
        let before_scheme = part.strip_suffix("https").or_else(|| part.strip_suffix("http"));
        let before_scheme = before_scheme.filter(|_| parts.peek().is_some());

        let text = before_scheme.unwrap_or(part);
        if is_link {
            append_link(text, out);
        } else {
            append_without_schemes(text, out);
        }
        is_link = before_scheme.is_some();
    }
}

/// Whether it is a link without a scheme, like `video.example/watch?v=1`.
fn begins_with_host(piece: &str) -> bool {
    let is_in_host = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-');
    let rest = piece.trim_start_matches(is_in_host);
    let host = &piece[..piece.len() - rest.len()];
    host.starts_with("www.") || host.contains('.') && rest.starts_with('/')
}

/// Appends a link without its scheme, and the text that follows it directly.
fn append_link(text: &str, out: &mut String) {
    let text = text.trim_prefix("www.");
    let (path, rest) = text.split_at(text.find(['?', '#']).unwrap_or(text.len()));
    let host = path.split('/').next().unwrap_or_default();

    // Browsers show the letters of a link, and copy them encoded.
    let decode = |text| percent_decode_str(text).decode_utf8_lossy();
    append_without_schemes(&decode(path), out);
    let rest = decode(rest).to_ascii_lowercase();

    let ends_link = |c: char| !c.is_ascii_graphic() || "\"<>()[]".contains(c);
    let (tail, after) = rest.split_at(rest.find(ends_link).unwrap_or(rest.len()));
    let (mut query, fragment) = tail.split_once('#').unwrap_or((tail, ""));

    // Apps in a single page have their path here. Any other fragment is a place within the same page.
    if fragment.starts_with(['/', '!']) {
        append_parameters(host, query, out);
        let path;
        (path, query) = fragment.split_once('?').unwrap_or((fragment, ""));
        append_without_schemes(path, out);
    }
    append_parameters(host, query, out);
    out.extend([LINK_END, " "]);
    append_without_schemes(after, out);
}

fn append_parameters(host: &str, query: &str, out: &mut String) {
    // Bridges leave HTML's `&amp;` in links, and a sentence may end right after one.
    let parameters = query.trim_prefix('?').split('&').map(|parameter| {
        parameter.trim_prefix("amp;").trim_end_matches(|c: char| !c.is_ascii_alphanumeric())
    });
    let counts = |parameter: &&str| {
        let name = parameter.split('=').next().unwrap_or_default();
        !name.is_empty() && !is_tracking(host, name)
    };
    for parameter in parameters.filter(counts).take(MAX_PARAMETERS) {
        out.push(PARAMETER);
        append_digest(parameter, out);
    }
}

fn is_tracking(host: &str, name: &str) -> bool {
    let is_at =
        |site| host.strip_suffix(site).is_some_and(|sub| sub.is_empty() || sub.ends_with('.'));
    name.starts_with("utm_")
        || TRACKING.contains(&name)
        || TRACKING_AT.iter().any(|(site, names)| is_at(*site) && names.contains(&name))
}
