//! The demo's Nostr client. It knows only NIP-01, and makes a new connection for each task.

use anyhow::{anyhow, bail};
use futures_util::{SinkExt, StreamExt};
use nostr_sdk::{ClientMessage, Event, Filter, JsonUtil, Kind, RelayMessage, SubscriptionId};
use tokio_tungstenite::{connect_async, tungstenite::Message};

/// Publishes an event. Returns the reason if the relay refuses it.
pub(super) async fn publish(url: &str, event: &Event) -> anyhow::Result<Option<String>> {
    ask(url, ClientMessage::event(event.clone()), |answer| match answer {
        RelayMessage::Ok { status: true, .. } => Some(None),
        RelayMessage::Ok { message, .. } => Some(Some(message.into_owned())),
        _ => None,
    })
    .await
}

/// Subscribes to all notes, until this one arrives. A request for its id would make the gateway ask its neighbors,
/// and so hide a failure of gossip.
pub(super) async fn receive(url: &str, note: &Event) -> anyhow::Result<()> {
    let request =
        ClientMessage::req(SubscriptionId::new("demo"), Filter::new().kind(Kind::TextNote));
    ask(url, request, |answer| match answer {
        RelayMessage::Event { event, .. } if event.id == note.id => Some(()),
        _ => None,
    })
    .await
}

/// Sends a message, and reads until `select` takes an answer.
async fn ask<T>(
    url: &str,
    request: ClientMessage<'_>,
    select: impl Fn(RelayMessage<'_>) -> Option<T>,
) -> anyhow::Result<T> {
    let (mut socket, _) =
        connect_async(url).await.map_err(|error| anyhow!("cannot connect to {url}: {error}"))?;
    socket.send(Message::text(request.as_json())).await?;

    while let Some(Ok(frame)) = socket.next().await {
        if let Message::Text(text) = frame
            && let Some(answer) = select(RelayMessage::from_json(text.as_str())?)
        {
            return Ok(answer);
        }
    }
    bail!("{url} has closed the connection")
}
