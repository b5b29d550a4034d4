//! The files of the page, embedded in the program as they are written.

use std::{io::Write, sync::OnceLock};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use hyper::{
    HeaderMap, StatusCode,
    header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderValue, VARY},
};

use super::responses::{Answer, allow_pictures, whole};

macro_rules! embedded {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("static/", $name)))),*]
    };
}

const DOCUMENT: &str = include_str!("static/index.html");
const FILES: &[(&str, &str)] = embedded![
    "api.js",
    "apps.js",
    "attach.js",
    "bridge-form.js",
    "bridges.js",
    "bring.js",
    "clients.js",
    "clients.json",
    "compose.js",
    "content.js",
    "conversation.js",
    "diagram.js",
    "disk.js",
    "dom.js",
    "embedded.js",
    "events.js",
    "fate.js",
    "feed.js",
    "files.js",
    "flows.js",
    "format.js",
    "icon.svg",
    "join.js",
    "keys.js",
    "kinds.js",
    "mailbox.js",
    "main.js",
    "members.js",
    "metadata.js",
    "moderate.js",
    "moderation.js",
    "moderators.js",
    "mutes.js",
    "notes.js",
    "overview.js",
    "own.js",
    "owners.js",
    "people.js",
    "phone.js",
    "pictures.js",
    "place.js",
    "plugin-settings.js",
    "plugins.js",
    "preview.js",
    "problems.js",
    "refused.js",
    "relay.js",
    "room.js",
    "routes.js",
    "schema.js",
    "setting.js",
    "settings.js",
    "sites.js",
    "start.js",
    "storage.js",
    "style.css",
    "test-note.js",
    "timeline-status.js",
    "timeline.js",
    "topic-state.js",
    "topic.js",
    "topics.js",
    "unread.js",
    "usage.js",
    "visitor.js",
    "welcome.js",
    "widgets.js",
    "writers.js",
];

/// Each file is compressed when it is first requested.
static COMPRESSED: [OnceLock<Option<Bytes>>; FILES.len()] =
    [const { OnceLock::new() }; FILES.len()];

pub(super) fn document(with_pictures: bool) -> Answer {
    let mut answer = whole(StatusCode::OK, "text/html; charset=utf-8", DOCUMENT);
    if with_pictures {
        allow_pictures(&mut answer);
    }
    answer
}

pub(super) fn file(name: &str, request: &HeaderMap) -> Option<Answer> {
    let index = FILES.iter().position(|(known, _)| *known == name)?;
    let content = FILES[index].1;
    let kind = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("json") => "application/json",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };

    let compressed = accepts_gzip(request).then(|| COMPRESSED[index].get_or_init(|| gzip(content)));
    let mut answer = whole(StatusCode::OK, kind, content);
    if let Some(Some(compressed)) = compressed {
        *answer.body_mut() = compressed.clone().into();
        answer.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    answer.headers_mut().insert(VARY, HeaderValue::from_static("accept-encoding"));
    Some(answer)
}

/// Browsers name it without a weight. Other programs can do without compression.
fn accepts_gzip(request: &HeaderMap) -> bool {
    let accepted = request.get(ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    accepted.unwrap_or_default().split(',').any(|coding| coding.trim() == "gzip")
}

fn gzip(content: &str) -> Option<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(content.as_bytes()).ok()?;
    encoder.finish().ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_are_embedded() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/src/page/static");
        for entry in std::fs::read_dir(folder).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            let is_served = file(&name, &HeaderMap::new()).is_some() || name == "index.html";
            assert_eq!(is_served, !name.ends_with(".d.ts"), "{name}");
        }
    }

    #[test]
    fn a_file_is_compressed_only_for_those_that_accept_it() {
        for (accepted, is_compressed) in
            [("gzip, deflate, br", true), ("br,gzip", true), ("gzip;q=0", false), ("br", false)]
        {
            let request = HeaderMap::from_iter([(ACCEPT_ENCODING, accepted.parse().unwrap())]);
            let answer = file("main.js", &request).unwrap();
            assert_eq!(
                answer.headers().contains_key(CONTENT_ENCODING),
                is_compressed,
                "{accepted}"
            );
        }
    }
}
