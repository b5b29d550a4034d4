//! Declares what a restore does with each table, file and secret. Tests fail for one that is missing here.
//!
//! To choose a rule, ask what happens if the backup's older value returns. If that lets someone in, widens an
//! audience or forgets something that waits, it must not come from the backup alone.

/// What a restore does with one table, file or secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// It is as in the backup, or is computed from that.
    FromBackup,
    /// It stays as it was before the restore, if that data is a later state of the backup's.
    Kept(Step),
    /// The backup's entries are combined with those from before the restore.
    Merged(Step),
}

/// The step of a restore that keeps or merges something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Its rows are copied. This needs no code of its own.
    Rows,
    /// The file is not touched.
    InPlace,
    /// Owners, guests, sites, listed keys and bans.
    Access,
    /// The public topics that were joined after the backup, and the names that were private since.
    Topics,
    /// Rosters, removals, secrets, and which ids are private.
    PrivateTopics,
    /// Authors' requests to delete and to vanish, and the events that wait.
    Events,
    /// The files of private topics, and the reasons to keep them.
    Files,
    /// When streams have sent, and what is kept back from relays.
    Sending,
    Grants,
    Inboxes,
}

use Rule::{FromBackup, Kept, Merged};

/// The tables of `gateway.db`.
pub const TABLES: &[(&str, Rule)] = &[
    ("_sqlx_migrations", FromBackup),
    ("access_versions", Kept(Step::Rows)),
    ("accounts", FromBackup),
    ("authors", FromBackup),
    ("client_facts", Merged(Step::Rows)),
    ("decisions", FromBackup),
    ("deleted_addresses", Merged(Step::Events)),
    ("deleted_ids", Merged(Step::Events)),
    ("deliveries", Merged(Step::Rows)),
    ("downtimes", FromBackup),
    ("events", Merged(Step::Events)),
    ("expired_versions", FromBackup),
    ("file_notes", Merged(Step::Files)),
    ("file_topics", Merged(Step::Files)),
    ("file_uploads", Merged(Step::Files)),
    ("gone", FromBackup),
    ("held_events", Merged(Step::Rows)),
    ("hidden", FromBackup),
    ("hidden_ids", FromBackup),
    ("joined_topics", Merged(Step::Topics)),
    ("joins", FromBackup),
    ("kept_back", Merged(Step::Sending)),
    ("list_versions", Kept(Step::Rows)),
    ("local_users", FromBackup),
    ("memberships", FromBackup),
    ("moderation", Merged(Step::Access)),
    ("older_versions", FromBackup),
    ("origins", FromBackup),
    ("owners", Kept(Step::Access)),
    ("peer_names", FromBackup),
    ("peers", Kept(Step::Rows)),
    ("plugin_kv", FromBackup),
    ("private_topics", Merged(Step::PrivateTopics)),
    ("refetch_journal", FromBackup),
    ("refused_spans", FromBackup),
    ("relay_copies", Merged(Step::Rows)),
    ("relay_limits", FromBackup),
    ("removed_private", Merged(Step::PrivateTopics)),
    ("removed_rows", FromBackup),
    ("removed_unsent", Kept(Step::Rows)),
    ("review_queue", Merged(Step::Events)),
    ("sqlite_sequence", FromBackup),
    ("state", Merged(Step::Topics)),
    ("tags", FromBackup),
    ("topic_sites", Kept(Step::Access)),
    ("topics", FromBackup),
    ("totals", FromBackup),
    ("unconfirmed_access", Kept(Step::Access)),
    ("unconfirmed_events", Merged(Step::Rows)),
    ("unfetched_messages", FromBackup),
    ("unhidden", FromBackup),
    ("upstream_authors", FromBackup),
    ("upstream_down", FromBackup),
    ("upstream_dropped", Merged(Step::Rows)),
    ("upstream_groups", FromBackup),
    ("upstream_latest_posts", FromBackup),
    ("upstream_paused", Kept(Step::Rows)),
    ("upstream_records", Kept(Step::Sending)),
    ("upstream_retries", FromBackup),
    ("upstream_up", Merged(Step::Sending)),
    ("vanished", Merged(Step::Events)),
];

/// The entries at the top of the data directory. `*` stands for any ending.
pub const FILES: &[(&str, Rule)] = &[
    ("acme", Kept(Step::InPlace)),
    ("audit.jsonl", Kept(Step::InPlace)),
    ("backup-*", Kept(Step::InPlace)),
    ("backups", Kept(Step::InPlace)),
    ("before-repair-*", Kept(Step::InPlace)),
    ("before-restore-*", Kept(Step::InPlace)),
    ("control.pipe", Kept(Step::InPlace)),
    ("control.sock", Kept(Step::InPlace)),
    ("damaged-log*", Kept(Step::InPlace)),
    ("files", Merged(Step::Files)),
    ("gateway.db", FromBackup),
    ("gateway.db-journal", FromBackup),
    ("gateway.db-reserve", Kept(Step::InPlace)),
    ("gateway.db-shm", FromBackup),
    ("gateway.db-wal", FromBackup),
    ("grants.audited", Kept(Step::InPlace)),
    ("grants.toml", Kept(Step::Grants)),
    ("import.json", FromBackup),
    ("import.new", Kept(Step::InPlace)),
    ("keyring.json", FromBackup),
    ("last-start.json", Kept(Step::InPlace)),
    ("lock", Kept(Step::InPlace)),
    ("phone-on", Kept(Step::InPlace)),
    ("plugin-cache", Kept(Step::InPlace)),
    ("plugins", FromBackup),
    ("problems.json*", Kept(Step::InPlace)),
    ("refusals.db*", Kept(Step::InPlace)),
    ("restore.*", FromBackup),
    ("restored", FromBackup),
    ("restored-config-*", Kept(Step::InPlace)),
    ("search.db*", FromBackup),
    ("secrets.age", FromBackup),
    ("secrets.key", FromBackup),
];

/// The secrets, by their names in the secret store.
pub const SECRETS: &[(&str, Rule)] = &[
    ("endpoint", FromBackup),
    ("inbox/*", Kept(Step::Inboxes)),
    ("nostr", FromBackup),
    ("topic/*", Merged(Step::PrivateTopics)),
];

pub fn rule_of_file(name: &str) -> Option<Rule> {
    find(FILES, name)
}

pub fn rule_of_secret(name: &str) -> Option<Rule> {
    find(SECRETS, name)
}

fn find(rules: &[(&str, Rule)], name: &str) -> Option<Rule> {
    let matches = |pattern: &str| match pattern.strip_suffix('*') {
        Some(beginning) => name.starts_with(beginning),
        None => name == pattern,
    };
    rules.iter().find(|(pattern, _)| matches(pattern)).map(|(_, rule)| *rule)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{data_dir::replace, tests::open};

    #[tokio::test]
    async fn every_table_has_a_rule() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let sql = "SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name";
        let tables: Vec<String> = store.select(sql, (), |row| row.get(0)).await.unwrap();
        assert_eq!(tables, Vec::from_iter(TABLES.iter().map(|(name, _)| *name)));
    }

    #[test]
    fn a_restore_leaves_exactly_the_declared_files_in_place() {
        let data = tempfile::tempdir().unwrap();
        let mut files =
            Vec::from_iter(FILES.iter().map(|(name, rule)| (name.replace('*', ""), *rule)));
        // The restore itself makes these.
        files.retain(|(name, _)| !name.starts_with("restore"));
        for (name, _) in &files {
            std::fs::write(data.path().join(name), "old").unwrap();
        }
        let new = replace::begin(data.path()).unwrap();
        std::fs::write(new.join("secrets.key"), "new").unwrap();
        replace::commit(data.path(), "aside").unwrap();
        for (name, rule) in files {
            let is_in_place = std::fs::read(data.path().join(&name)).is_ok_and(|old| old == b"old");
            assert_eq!(is_in_place, rule == Kept(Step::InPlace), "{name}");
        }
    }
}
