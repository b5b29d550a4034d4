//! Reads the pages of a database without SQLite, which refuses a file whose first page or end is lost. The
//! format is described at <https://www.sqlite.org/fileformat.html>.

use std::{fs::File, io, path::Path};

use super::{
    btree::Node,
    bytes::{read_at, u16_at, u32_at},
    log::Commits,
};
use crate::database::sqlite;

const MAGIC: &[u8] = b"SQLite format 3\0";
/// The page size of databases that were created by version 0.2.0 or earlier.
const EARLIER_PAGE_SIZE: usize = 2 * sqlite::PAGE_SIZE;
/// Intact pages that suffice to tell the two sizes apart.
const SAMPLE_PAGES: usize = 1_000;

fn is_page_size(size: usize) -> bool {
    size.is_power_of_two() && (512..=65_536).contains(&size)
}

fn stated_page_size(database: &File) -> Option<usize> {
    read_at(database, 0, 18)
        .filter(|header| header.starts_with(MAGIC))
        .and_then(|header| u16_at(&header, 16))
        .map(|size| if size == 1 { 65_536 } else { size })
        .filter(|size| is_page_size(*size))
}

/// Whether a backup is as long as its header says. An empty file is not, nor is a copy that was cut off. Blocks.
///
/// # Errors
/// When the file cannot be opened.
#[allow(clippy::disallowed_methods, reason = "not live: it is a backup")]
pub fn has_all_pages(backup: &Path) -> io::Result<bool> {
    let file = File::open(backup)?;
    let length = file.metadata()?.len();
    let count = read_at(&file, 0, 32).and_then(|header| u32_at(&header, 28));
    let stated = stated_page_size(&file).zip(count);
    Ok(stated.is_some_and(|(size, count)| length >= size as u64 * u64::from(count)))
}

/// The last committed version of each page. Numbers start at 1.
pub(crate) struct Pages {
    database: File,
    log: Option<File>,
    pub commits: Commits,
    pub size: usize,
    pub count: u32,
}

impl Pages {
    /// Opens a database that no connection of this process uses. Never changes it.
    #[allow(clippy::disallowed_methods, reason = "not live: the store is not open")]
    pub fn open(path: &Path) -> io::Result<Self> {
        let [log, _, _, database] = sqlite::files(path);
        let database = File::open(database)?;
        let log = match File::open(log) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            log => Some(log?),
        };
        let stated = stated_page_size(&database).or_else(|| {
            log.as_ref().and_then(Commits::page_size).filter(|size| is_page_size(*size))
        });
        let length = database.metadata()?.len();
        let count = |size: usize| u32::try_from(length / size as u64).unwrap_or(u32::MAX);
        let size = stated.unwrap_or(sqlite::PAGE_SIZE);
        let mut pages =
            Self { database, log, size, count: count(size), commits: Commits::default() };
        if stated.is_none() && pages.are_halves() {
            pages.size = EARLIER_PAGE_SIZE;
        }
        pages.commits =
            pages.log.as_ref().and_then(|log| Commits::read(log, pages.size)).unwrap_or_default();
        pages.count = pages.commits.page_count.unwrap_or(count(pages.size));
        Ok(pages)
    }

    /// Whether the real pages are twice as large: then hardly any with an even number begins like a page.
    fn are_halves(&self) -> bool {
        let intact = (1..=self.count).filter(|number| Node::read(self, *number).is_some());
        let (even, odd): (Vec<_>, Vec<_>) =
            intact.take(SAMPLE_PAGES).partition(|number| number % 2 == 0);
        even.len() * 20 < odd.len()
    }

    pub fn read(&self, number: u32) -> Option<Vec<u8>> {
        if !(1..=self.count).contains(&number) {
            return None;
        }
        match self.log.as_ref().zip(self.commits.offsets.get(&number)) {
            Some((log, offset)) => read_at(log, *offset, self.size),
            None => read_at(&self.database, u64::from(number - 1) * self.size as u64, self.size),
        }
    }

    /// The first page, if it still begins with the header of a database.
    pub fn header(&self) -> Option<Vec<u8>> {
        self.read(1).filter(|page| page.starts_with(MAGIC))
    }
}
