//! Decodes the b-tree pages of SQLite and their records. Any byte may be wrong.
//!
//! An overflow page begins with a page number, whose first byte is no page type below 64 GiB. So the content
//! of an event cannot pose as a page.

use rusqlite::types::Value;

use super::{
    bytes::{u16_at, u32_at},
    pages::Pages,
};

const INDEX_INTERIOR: u8 = 2;
const TABLE_INTERIOR: u8 = 5;
const INDEX_LEAF: u8 = 10;
const TABLE_LEAF: u8 = 13;
/// The file's header comes before that of the first page.
const FILE_HEADER: usize = 100;
/// Far more than any row has.
const MAX_RECORD_BYTES: usize = 256 << 20;

/// A row of a table, or an entry of an index.
pub(super) struct Record {
    /// `None` in indexes and in tables without row ids.
    pub rowid: Option<i64>,
    pub values: Vec<Value>,
}

/// A page of a b-tree.
pub(super) struct Node {
    bytes: Vec<u8>,
    kind: u8,
    /// The offsets of the cells.
    cells: Vec<usize>,
    last_child: Option<u32>,
}

impl Node {
    /// `None` if the page is damaged, or of another type.
    pub fn read(pages: &Pages, number: u32) -> Option<Self> {
        let bytes = pages.read(number)?;
        let header = if number == 1 { FILE_HEADER } else { 0 };
        let kind = *bytes.get(header)?;
        let (start, last_child) = match kind {
            INDEX_INTERIOR | TABLE_INTERIOR => (header + 12, u32_at(&bytes, header + 8)),
            INDEX_LEAF | TABLE_LEAF => (header + 8, None),
            _ => return None,
        };
        let end = start + 2 * u16_at(&bytes, header + 3)?;
        let cell = |at| u16_at(&bytes, at).filter(|cell| (end..bytes.len()).contains(cell));
        let cells = (start..end).step_by(2).map(cell).collect::<Option<Vec<_>>>()?;
        Some(Self { bytes, kind, cells, last_child })
    }

    pub fn is_table_leaf(&self) -> bool {
        self.kind == TABLE_LEAF
    }

    pub fn children(&self) -> Vec<u32> {
        let Some(last) = self.last_child else { return Vec::new() };
        self.cells.iter().filter_map(|cell| u32_at(&self.bytes, *cell)).chain([last]).collect()
    }

    /// The records of this page, with `None` for each damaged one.
    pub fn records(&self, pages: &Pages) -> impl Iterator<Item = Option<Record>> {
        let count = if self.kind == TABLE_INTERIOR { 0 } else { self.cells.len() };
        self.cells.iter().take(count).map(move |cell| self.record(pages, *cell))
    }

    fn record(&self, pages: &Pages, offset: usize) -> Option<Record> {
        let child = if self.kind == INDEX_INTERIOR { 4 } else { 0 };
        let mut cell = self.bytes.get(offset + child..)?;
        let length = length(&mut cell).filter(|length| *length <= MAX_RECORD_BYTES)?;
        let rowid = if self.is_table_leaf() { Some(varint(&mut cell)?) } else { None };
        let local = self.local_length(length);
        let mut payload = cell.get(..local)?.to_vec();
        let mut next = u32_at(cell, local);
        while payload.len() < length {
            let page = pages.read(next?)?;
            next = u32_at(&page, 0);
            payload.extend(page.iter().skip(4).take(length - payload.len()));
        }
        Some(Record { rowid, values: values(&payload)? })
    }

    /// How many bytes of a record are in its cell, and not in overflow pages.
    fn local_length(&self, length: usize) -> usize {
        let size = self.bytes.len();
        let max = if self.is_table_leaf() { size - 35 } else { (size - 12) * 64 / 255 - 23 };
        if length <= max {
            return length;
        }
        let min = (size - 12) * 32 / 255 - 23;
        let filling = min + (length - min) % (size - 4);
        if filling <= max { filling } else { min }
    }
}

fn varint(bytes: &mut &[u8]) -> Option<i64> {
    let mut value = 0_i64;
    for _ in 0..8 {
        let byte = *bytes.split_off_first()?;
        value = (value << 7) | i64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some(value);
        }
    }
    Some((value << 8) | i64::from(*bytes.split_off_first()?))
}

fn length(bytes: &mut &[u8]) -> Option<usize> {
    usize::try_from(varint(bytes)?).ok()
}

/// Decodes a record: the length of its header, the type of each value, and the values.
fn values(payload: &[u8]) -> Option<Vec<Value>> {
    let (mut types, mut body) = payload.split_at_checked(length(&mut &payload[..])?)?;
    varint(&mut types)?;
    let mut values = Vec::new();
    while !types.is_empty() {
        let serial_type = length(&mut types)?;
        let width = match serial_type {
            0 | 8 | 9 => 0,
            1..=4 => serial_type,
            5 => 6,
            6 | 7 => 8,
            10 | 11 => return None,
            _ => (serial_type - 12) / 2,
        };
        let bytes = body.split_off(..width)?;
        values.push(match serial_type {
            0 => Value::Null,
            1..=6 => {
                let (first, rest) = bytes.split_first()?;
                let append = |value: i64, byte: &u8| (value << 8) | i64::from(*byte);
                Value::Integer(rest.iter().fold(i64::from(first.cast_signed()), append))
            }
            7 => Value::Real(f64::from_be_bytes(*bytes.first_chunk()?)),
            8 => Value::Integer(0),
            9 => Value::Integer(1),
            _ if serial_type.is_multiple_of(2) => Value::Blob(bytes.to_vec()),
            _ => Value::Text(String::from_utf8(bytes.to_vec()).ok()?),
        });
    }
    (body.is_empty() && !values.is_empty()).then_some(values)
}
