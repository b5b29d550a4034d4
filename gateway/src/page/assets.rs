//! The files of the page, embedded in the program as they are written.

use hyper::StatusCode;

use super::responses::{Answer, allow_pictures, whole};

macro_rules! embedded {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("static/", $name)))),*]
    };
}

const DOCUMENT: &str = include_str!("static/index.html");
const FILES: &[(&str, &str)] = embedded![
    "activity.js",
    "api.js",
    "attach.js",
    "bring.js",
    "compose.js",
    "content.js",
    "conversation.js",
    "dom.js",
    "embedded.js",
    "events.js",
    "feed.js",
    "files.js",
    "format.js",
    "icon.svg",
    "keys.js",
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
    "plugins.js",
    "preview.js",
    "problems.js",
    "refused.js",
    "relay.js",
    "room.js",
    "schema.js",
    "sites.js",
    "start.js",
    "storage.js",
    "streams.js",
    "style.css",
    "timeline.js",
    "topic.js",
    "topics.js",
    "unread.js",
    "widgets.js",
];

pub(super) fn document(with_pictures: bool) -> Answer {
    let mut answer = whole(StatusCode::OK, "text/html; charset=utf-8", DOCUMENT);
    if with_pictures {
        allow_pictures(&mut answer);
    }
    answer
}

pub(super) fn file(name: &str) -> Option<Answer> {
    let (_, content) = FILES.iter().find(|(known, _)| *known == name)?;
    let kind = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Some(whole(StatusCode::OK, kind, *content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_are_embedded_and_small() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/src/page/static");
        for entry in std::fs::read_dir(folder).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            let is_served = file(&name).is_some() || name == "index.html";
            assert_eq!(is_served, !name.ends_with(".d.ts"), "{name}");
        }
        // For an attachment, and for the members of a private topic.
        let on_demand = ["metadata.js", "members.js", "mailbox.js"];
        let loaded_at_once = FILES.iter().filter(|(name, _)| !on_demand.contains(name));
        let bytes = DOCUMENT.len() + loaded_at_once.map(|(_, text)| text.len()).sum::<usize>();
        // With the headers of all responses, a first visit stays below 260 kB.
        assert!(bytes <= 240_000, "{bytes}");
    }
}
