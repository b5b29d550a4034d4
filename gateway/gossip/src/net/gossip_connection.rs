//! Reads and writes one gossip connection. `docs/spec/protocol.md` specifies its datagrams.

use std::{
    collections::{HashMap, hash_map::Entry},
    io,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::endpoint::{Connection, ConnectionError, RecvStream, SendStream};
use iroh_gossip::TopicId;
use tokio::{
    io::AsyncReadExt,
    time::{Instant, sleep, timeout},
};

use super::{
    connection_tracker::ConnectionTracker, duplicate_identity::BEACON_LEN, gossip_io::GossipIo,
};
use crate::{
    fetch::SyncServer,
    swarm::{ConnectionId, Outbound, wire::MAX_FRAME},
};

/// The first byte of a datagram.
const PROBE: u8 = 0x00;
const JOIN_REQUEST: u8 = 0x01;
const SERVES_REQUESTS: u8 = 0x02;
const BEACON: u8 = 0x03;
const FORWARDED_BEACON: u8 = 0x04;
const SERVES_UPDATES: u8 = 0x05;
const SERVES_NEIGHBORS: u8 = 0x06;
/// Datagrams can get lost, so the first ones are sent again after each of these pauses.
const REPEAT_DELAYS: [Duration; 2] = [Duration::from_millis(200), Duration::from_millis(600)];
/// Time between two join requests of one connection, because each causes messages to other peers.
const JOIN_REQUEST_INTERVAL: Duration = Duration::from_millis(5);
/// The same for beacons, which cause messages or a signature.
const BEACON_INTERVAL: Duration = Duration::from_millis(20);
/// A write waits only when the peer has a whole flow control window unread.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes the peer send an acknowledgment.
pub fn probe(connection: &Connection) {
    let _ = connection.send_datagram(Bytes::from_static(&[PROBE]));
}

pub fn request_join(connection: &Connection, topic: TopicId) {
    send(connection, JOIN_REQUEST, topic.as_bytes());
}

fn send(connection: &Connection, kind: u8, content: &[u8]) {
    let _ = connection.send_datagram([&[kind][..], content].concat().into());
}

/// Removes the connection from the swarms, even after a panic.
struct Served<'a>(&'a GossipIo, ConnectionId, &'a Connection);

impl Drop for Served<'_> {
    fn drop(&mut self) {
        let is_lost = match self.2.close_reason() {
            Some(ConnectionError::ApplicationClosed(close)) => {
                close.reason == ConnectionTracker::LOST
            }
            _ => true,
        };
        // After a panic, and at shutdown, it is still open.
        self.2.close(0_u32.into(), b"done");
        self.0.closed(self.1, is_lost);
    }
}

/// Runs until the connection has ended.
pub async fn serve(io: &GossipIo, id: ConnectionId, connection: &Connection, server: &SyncServer) {
    let _served = Served(io, id, connection);
    let greet = || {
        send(connection, SERVES_NEIGHBORS, &[]);
        send(connection, SERVES_UPDATES, &[]);
        send(connection, SERVES_REQUESTS, &[]);
        send(connection, BEACON, &io.duplicate_identity.greeting());
    };
    greet();
    let repeat = async {
        for delay in REPEAT_DELAYS {
            sleep(delay).await;
            greet();
        }
    };
    let others = async {
        tokio::join!(
            read_datagrams(io, id, connection),
            write(io, id, connection),
            server.serve_on(connection),
            repeat
        );
        std::future::pending().await
    };
    // Datagrams come first: a new neighbor causes requests, which should find the connection shared.
    tokio::select! {
        biased;
        () = others => {}
        () = read_streams(io, id, connection) => {}
    }
}

async fn read_datagrams(io: &GossipIo, id: ConnectionId, connection: &Connection) {
    while let Ok(datagram) = connection.read_datagram().await {
        match *datagram {
            [SERVES_UPDATES] => io.record_announced(id, |announced| announced.updates = true),
            [SERVES_NEIGHBORS] => io.record_announced(id, |announced| announced.neighbors = true),
            [SERVES_REQUESTS] => io.change(|swarms, _| swarms.mark_shared(id)),
            [JOIN_REQUEST, ref topic @ ..] => {
                let Ok(topic) = topic.try_into().map(TopicId::from_bytes) else { continue };
                io.change(|swarms, now| swarms.join_requested(id, topic, now));
                sleep(JOIN_REQUEST_INTERVAL).await;
            }
            [BEACON, ref beacon @ ..] if beacon.len() == BEACON_LEN => {
                for sibling in io.tracker.siblings(connection) {
                    send(&sibling, FORWARDED_BEACON, beacon);
                }
                sleep(BEACON_INTERVAL).await;
            }
            [FORWARDED_BEACON, ref beacon @ ..] => {
                if let Some(answer) = io.duplicate_identity.receive(beacon, Instant::now()) {
                    send(connection, BEACON, &answer);
                }
                sleep(BEACON_INTERVAL).await;
            }
            _ => {}
        }
    }
}

async fn read_streams(io: &GossipIo, id: ConnectionId, connection: &Connection) {
    let mut streams = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = streams.next(), if !streams.is_empty() => {}
            accepted = connection.accept_uni() => match accepted {
                Ok(stream) => streams.push(read_stream(io, id, stream)),
                // What has arrived can still be read.
                Err(_) => return streams.for_each(async |_| {}).await,
            },
        }
    }
}

/// Ends with the stream, or at its first malformed frame.
async fn read_stream(io: &GossipIo, id: ConnectionId, mut stream: RecvStream) -> Option<()> {
    let mut frame = Vec::new();
    read_frame(&mut stream, &mut frame).await?;
    let topic = TopicId::from_bytes(*frame.first_chunk()?);
    loop {
        read_frame(&mut stream, &mut frame).await?;
        io.change(|swarms, now| swarms.receive(id, topic, &frame, now));
        // A stream that always has data must not occupy the thread.
        tokio::task::consume_budget().await;
    }
}

async fn read_frame(stream: &mut RecvStream, frame: &mut Vec<u8>) -> Option<()> {
    let length = usize::try_from(stream.read_u32().await.ok()?).ok();
    frame.resize(length.filter(|length| *length <= MAX_FRAME)?, 0);
    stream.read_exact(frame).await.ok()
}

async fn write(io: &GossipIo, id: ConnectionId, connection: &Connection) {
    let mut streams = HashMap::new();
    while let Some(batch) = io.next_batch(id).await {
        for outbound in batch {
            if !streams.contains_key(&outbound.topic) {
                // Dropping a stream ends it. Their number is limited.
                streams.retain(|topic, _| io.change(|swarms, _| swarms.is_subscribed(topic)));
            }
            match timeout(WRITE_TIMEOUT, write_message(connection, &mut streams, &outbound)).await {
                Ok(Ok(())) if !outbound.is_last => {}
                // If the peer has stopped the stream, the next message opens another.
                Ok(_) => drop(streams.remove(&outbound.topic)),
                Err(_) => return io.close_as_blocking(connection),
            }
        }
    }
}

async fn write_message(
    connection: &Connection,
    streams: &mut HashMap<TopicId, SendStream>,
    Outbound { topic, bytes, .. }: &Outbound,
) -> io::Result<()> {
    let framed = |frame: &[u8]| [&(frame.len() as u32).to_be_bytes(), frame].concat();
    let stream = match streams.entry(*topic) {
        Entry::Occupied(open) => open.into_mut(),
        Entry::Vacant(place) => {
            let stream = place.insert(connection.open_uni().await?);
            // Before the answers to requests.
            let _ = stream.set_priority(1);
            stream.write_all(&framed(topic.as_bytes())).await?;
            stream
        }
    };
    Ok(stream.write_all(&framed(bytes)).await?)
}
