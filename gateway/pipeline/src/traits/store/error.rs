//! Failures of the store.

/// A failure of the store. Code decides by the variant. The text is for people: it says what to check, and
/// contains no event content.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Clients see this text.
    #[error("the disk is full; nothing can be stored until there is room")]
    DiskFull,
    /// Lasts until the database is repaired. Holds the finding.
    #[error(
        "the database is damaged ({0}); run `nostr-gateway repair` while the gateway is stopped, or restore \
         a backup"
    )]
    Damaged(String),
    /// The same request may succeed later.
    #[error("{0}")]
    Busy(String),
    #[error("the store is closed")]
    Closed,
    #[error("{0}")]
    Other(String),
}

impl StoreError {
    pub fn damaged(finding: impl ToString) -> Self {
        Self::Damaged(finding.to_string())
    }

    pub const fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged(_))
    }
}

#[cfg(feature = "rusqlite")]
impl From<rusqlite::Error> for StoreError {
    fn from(error: rusqlite::Error) -> Self {
        use rusqlite::{Error, ErrorCode};
        let text = format!("the database failed: {error}");
        match (error.sqlite_error_code(), &error) {
            (Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase), _)
            | (_, Error::Utf8Error(..) | Error::FromSqlConversionFailure(..)) => {
                Self::damaged(error)
            }
            (Some(ErrorCode::DatabaseBusy), _) => Self::Busy(text),
            _ => Self::Other(text),
        }
    }
}
