//! Asks a member which of some files it has, and who keeps them ("Holdings" in `docs/spec/protocol.md`).

use std::{
    io::{self, ErrorKind},
    sync::Arc,
};

use iroh::{
    EndpointId,
    endpoint::{RecvStream, SendStream},
};
use nostr_gateway_pipeline::{
    PeerId,
    traits::files::{FileHash, Holding, MAX_HOLDINGS},
};
use nostr_gateway_protocol::TopicName;
use tokio::{io::AsyncReadExt, time::timeout};

use super::{FileTransfers, STEP_TIMEOUT};
use crate::private::PrivateTopic;

/// In the place of a file's hash. Older versions take it for a file that they lack, and count no violation.
pub(super) const QUERY: FileHash = [0; 32];

/// The first byte of each answer.
const ABSENT: u8 = 0;
const COPY: u8 = 1;
const COPY_WITH_KEEPER: u8 = 2;
const KEPT: u8 = 3;

impl FileTransfers {
    pub(super) async fn holdings(
        &self,
        peer: PeerId,
        topic: &TopicName,
        hashes: &[FileHash],
    ) -> io::Result<Vec<Option<Holding>>> {
        let (member, topic) = self.member(peer, topic)?;
        let connection = self.connect(member).await?;
        let count = hashes.len() as u64;
        let (mut send, mut receive) = self.begin(&connection, &topic, &QUERY, count).await?;
        let answers = timeout(STEP_TIMEOUT, async {
            // An older version stops reading, which its answer shows, too.
            let _ = send.write_all(hashes.as_flattened()).await;
            let mut answers = Vec::new();
            for _ in hashes {
                answers.push(read_holding(&mut receive, peer).await?);
            }
            Ok::<_, io::Error>(answers)
        });
        match answers.await? {
            Err(error) if error.kind() == ErrorKind::ConnectionReset => {}
            answers => return answers,
        }
        // Version 0.3.0 tells only sizes, one at a time: for a request beyond the end of a file.
        let mut answers = Vec::new();
        for hash in hashes {
            let (_send, mut receive) = self.begin(&connection, &topic, hash, u64::MAX).await?;
            let size = timeout(STEP_TIMEOUT, receive.read_u64()).await?.ok();
            answers.push(size.map(|size| Holding { size, is_kept: false, keeper: None }));
        }
        Ok(answers)
    }

    pub(super) async fn answer_query(
        &self,
        topic: &Arc<PrivateTopic>,
        peer: EndpointId,
        count: u64,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> io::Result<()> {
        if count > MAX_HOLDINGS as u64 {
            return Err(ErrorKind::InvalidData.into());
        }
        let mut hashes = vec![[0; 32]; count as usize];
        let read = receive.read_exact(hashes.as_flattened_mut());
        timeout(STEP_TIMEOUT, read).await?.map_err(io::Error::other)?;
        let holdings = self.source()?.holdings(topic.name(), hashes).await;
        let mut answer = Vec::new();
        for holding in holdings.map_err(io::Error::other)? {
            encode(holding, &mut answer);
        }
        self.check(topic, peer, PrivateTopic::is_confirmed)?;
        timeout(STEP_TIMEOUT, send.write_all(&answer)).await?.map_err(io::Error::other)
    }
}

fn encode(holding: Option<Holding>, answer: &mut Vec<u8>) {
    let Some(Holding { size, is_kept, keeper }) = holding else {
        return answer.push(ABSENT);
    };
    let (state, id): (u8, &[u8]) = match &keeper {
        _ if is_kept => (KEPT, &[]),
        Some(keeper) => (COPY_WITH_KEEPER, &keeper.0),
        None => (COPY, &[]),
    };
    answer.push(state);
    answer.extend(size.to_be_bytes());
    answer.extend(id);
}

async fn read_holding(receive: &mut RecvStream, peer: PeerId) -> io::Result<Option<Holding>> {
    let state = receive.read_u8().await?;
    if state == ABSENT {
        return Ok(None);
    }
    let size = receive.read_u64().await?;
    let keeper = match state {
        COPY => None,
        COPY_WITH_KEEPER => {
            let mut id = [0; 32];
            receive.read_exact(&mut id).await.map_err(io::Error::other)?;
            Some(PeerId(id))
        }
        KEPT => Some(peer),
        _ => return Err(ErrorKind::InvalidData.into()),
    };
    Ok(Some(Holding { size, is_kept: state == KEPT, keeper }))
}
