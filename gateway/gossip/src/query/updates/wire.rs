//! Wire format of a page of updates.

use nostr_gateway_pipeline::traits::{
    neighbor_queries::MAX_LISTED,
    store::updates::{Rank, Update},
};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::{
    fetch::wire::WireError,
    query::wire::{put_count, put_subject, read_count, read_subject},
};

/// Encodes at most [`MAX_LISTED`] updates.
pub fn encode_page(updates: &[Update]) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_count(&mut bytes, updates.len());
    for Update { subject, rank } in updates {
        put_subject(&mut bytes, subject);
        bytes.extend(rank.created_at.to_be_bytes());
        bytes.extend(rank.inverted_id.to_be_bytes());
    }
    bytes
}

pub async fn read_page(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<Update>, WireError> {
    let mut updates = Vec::new();
    for _ in 0..read_count(stream, MAX_LISTED).await? {
        let subject = read_subject(stream).await?;
        let created_at = stream.read_u64().await?;
        let inverted_id = stream.read_u64().await?;
        updates.push(Update { subject, rank: Rank { created_at, inverted_id } });
    }
    Ok(updates)
}

#[cfg(test)]
mod tests {
    use nostr_gateway_pipeline::traits::store::updates::{Events, Subject};

    use super::*;

    #[tokio::test]
    async fn pages_are_read_back_and_malformed_ones_refused() {
        let address = Events::Address { kind: 30_023, identifier: "ä".to_owned() };
        let updates = [Events::Id(7), address, Events::All].map(|events| Update {
            subject: Subject { author: 1, events },
            rank: Rank { created_at: 2, inverted_id: 3 },
        });
        let bytes = encode_page(&updates);
        assert_eq!(bytes.len(), 2 + 33 + 30 + 25);
        assert_eq!(read_page(&mut &bytes[..]).await.unwrap(), updates);
        for length in 0..bytes.len() {
            assert!(!read_page(&mut &bytes[..length]).await.unwrap_err().is_violation());
        }
        // The count, the type of a subject, and the text of an identifier.
        for at in [0, 10, 47] {
            let mut bytes = bytes.clone();
            bytes[at] = 0xff;
            assert!(read_page(&mut &bytes[..]).await.unwrap_err().is_violation(), "{at}");
        }
    }
}
