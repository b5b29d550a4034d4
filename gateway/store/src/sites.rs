//! The table `topic_sites`: the web sites that may use each private topic.

use nostr_gateway_pipeline::StoreError;
use nostr_gateway_protocol::TopicName;

use super::{Store, access};

impl Store {
    pub async fn sites(&self) -> Result<Vec<(TopicName, String)>, StoreError> {
        let read = |row: &rusqlite::Row<'_>| {
            let name = TopicName::new(row.get_ref(0)?.as_str()?).ok();
            Ok(name.zip(row.get(1).ok()))
        };
        let rows = self.select("SELECT topic, site FROM topic_sites", (), read).await?;
        Ok(rows.into_iter().flatten().collect())
    }

    /// Returns when the change is on disk.
    pub async fn save_site(
        &self,
        topic: TopicName,
        site: String,
        is_allowed: bool,
    ) -> Result<(), StoreError> {
        let sql = if is_allowed {
            "INSERT OR IGNORE INTO topic_sites VALUES (?1, ?2)"
        } else {
            "DELETE FROM topic_sites WHERE topic = ?1 AND site = ?2"
        };
        let saved = self.change(move |connection| {
            access::add_version(connection)?;
            connection.execute(sql, (topic.as_str(), &site))
        });
        saved.await.map(drop)
    }
}
