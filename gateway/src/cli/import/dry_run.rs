//! `import --dry-run`: counts the events of a file, chunk by chunk.

use super::chunks::ChunkReader;
use crate::{
    cli::{Bar, Failure, Outcome, Output, Session},
    commands::{
        self,
        events::Import,
        preview::{EventCount, Preview, PreviewRequest},
    },
};

/// `bytes` is the size of the file, or 0.
pub(super) fn preview(
    session: &Session,
    command: &Import,
    mut reader: ChunkReader,
    bytes: u64,
    output: Output,
) -> Outcome<Preview> {
    let of_events = |events: String| {
        let request =
            commands::encode(&Import { events, ..command.clone() }).map_err(Failure::usage)?;
        session.ask(&PreviewRequest { request, exact: true }).map(|reply| reply.preview)
    };
    let preview = of_events(String::new())?;

    let mut bar = Bar::bytes("reading", output.shows_progress());
    let mut events = EventCount::default();
    while let Some(chunk) = reader.next().map_err(Failure::other)? {
        bar.set(chunk.end.offset, bytes);
        events.add(of_events(chunk.text)?.events.unwrap_or_default());
    }
    Ok(preview.events(events))
}
