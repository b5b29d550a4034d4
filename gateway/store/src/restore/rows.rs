//! Copies the rows of a table from the database that a restore has set aside.

use nostr_gateway_pipeline::StoreError;
use rusqlite::{params_from_iter, types::Value};

use super::Aside;
use crate::Store;

/// This column only orders the rows. The same number names another row in the restored table.
const ROW_NUMBER: &str = "number";

/// All rows of one table. It may have an earlier format, whose missing columns get their defaults.
pub struct TableRows {
    table: &'static str,
    columns: Vec<String>,
    rows: Vec<Vec<Value>>,
}

impl Aside {
    /// `None` if the format has no such table yet.
    pub fn rows(&self, table: &'static str) -> Result<Option<TableRows>, StoreError> {
        if !self.0.table_exists(None::<&str>, table)? {
            return Ok(None);
        }
        let mut select = self.0.prepare(&format!("SELECT * FROM {table}"))?;
        let mut columns = Vec::from_iter(select.column_names().map(str::to_owned));
        columns.retain(|column| column != ROW_NUMBER);
        let rows =
            select.query_map([], |row| columns.iter().map(|name| row.get(&**name)).collect())?;
        let rows = rows.collect::<Result<_, _>>()?;
        Ok(Some(TableRows { table, columns, rows }))
    }
}

impl Store {
    /// Adds the rows, in place of those with the same key. With `is_complete`, it deletes all others.
    pub async fn put_rows(&self, rows: TableRows, is_complete: bool) -> Result<(), StoreError> {
        let TableRows { table, columns, rows } = rows;
        let places = vec!["?"; columns.len()].join(", ");
        let sql =
            format!("INSERT OR REPLACE INTO {table} ({}) VALUES ({places})", columns.join(", "));
        let saved = self.change(move |connection| {
            if is_complete {
                connection.execute(&format!("DELETE FROM {table}"), [])?;
            }
            let mut insert = connection.prepare(&sql)?;
            rows.iter().map(|row| insert.execute(params_from_iter(row))).sum()
        });
        saved.await.map(drop)
    }
}
