//! Reads a write-ahead log past damaged frames. SQLite stops at the first, and silently drops all later commits.
//!
//! The log is a header followed by frames, each with a header and one page ("The Write-Ahead Log" in SQLite's file
//! format). A frame is intact if it has the log's salt and the right checksum. Each checksum continues that of the
//! previous frame. SQLite reuses the file with a new salt, so frames of an earlier use may follow the last one.

use std::{
    collections::{HashMap, HashSet},
    fs::File,
};

use super::bytes::{read_at, u32_at};

/// The last bit is set if the checksums are big-endian.
const MAGIC: u32 = 0x377f_0682;
const LOG_HEADER: usize = 32;
const FRAME_HEADER: usize = 24;

/// Offsets in the log's header.
const PAGE_SIZE_AT: usize = 8;
const SALT_AT: usize = 16;
const CHECKSUM_AT: usize = 24;

type Checksum = [u32; 2];
type Salt = [u32; 2];
/// Reads four bytes in the byte order of the log's checksums.
type ReadWord = fn([u8; 4]) -> u32;

#[derive(Default)]
pub(crate) struct Commits {
    /// Where the last intact version of each page is.
    pub offsets: HashMap<u32, u64>,
    /// The size of the database after the last commit.
    pub page_count: Option<u32>,
    /// The intact commits that SQLite would drop.
    pub behind_damage: u64,
    /// The last version of a page is damaged. A write that was interrupted can look the same.
    pub is_incomplete: bool,
}

impl Commits {
    /// The page size that the header of a log states.
    pub fn page_size(log: &File) -> Option<usize> {
        let header = read_at(log, 0, LOG_HEADER)?;
        if !has_magic(&header) {
            return None;
        }
        Some(u32_at(&header, PAGE_SIZE_AT)? as usize)
    }

    /// `None` if the log has no frame, or its salt cannot be found.
    pub fn read(log: &File, page_size: usize) -> Option<Self> {
        let header = read_at(log, 0, LOG_HEADER + FRAME_HEADER)?;
        let is_big_endian = u32_at(&header, 0)? == MAGIC + 1;
        let word = if is_big_endian { u32::from_be_bytes } else { u32::from_le_bytes };
        // Damage changes either the stored checksum or the computed one, so the next frame may continue either.
        let mut stored = pair_at(&header, CHECKSUM_AT)?;
        let mut computed = checksum([0, 0], &header[..CHECKSUM_AT], word);
        let mut has_passed_damage = stored != computed || !has_magic(&header);
        let salt = if has_passed_damage {
            guess_salt(frames(log, page_size)?)?
        } else {
            pair_at(&header, SALT_AT)?
        };

        let mut commits = Self::default();
        let mut uncommitted = Vec::new();
        // The pages whose newest frame is damaged. Without its salt, a frame's page number means nothing.
        let mut lost_pages = HashSet::new();
        let mut has_lost_unknown_page = false;
        for frame in frames(log, page_size)? {
            let expected =
                [frame.checksum_after(stored, word), frame.checksum_after(computed, word)];
            stored = frame.checksum;
            computed = expected[0];
            if frame.salt != salt {
                has_passed_damage = true;
                has_lost_unknown_page = true;
                continue;
            }
            if !expected.contains(&frame.checksum) {
                has_passed_damage = true;
                lost_pages.insert(frame.page);
                commits.is_incomplete |= frame.is_commit();
                continue;
            }
            lost_pages.remove(&frame.page);
            uncommitted.push((frame.page, frame.offset + FRAME_HEADER as u64));
            if frame.is_commit() {
                commits.offsets.extend(uncommitted.drain(..));
                commits.page_count = Some(frame.page_count);
                commits.is_incomplete = has_lost_unknown_page || !lost_pages.is_empty();
                if has_passed_damage {
                    commits.behind_damage += 1;
                }
            }
        }
        Some(commits)
    }
}

struct Frame {
    offset: u64,
    page: u32,
    /// The size of the database if the frame ends a transaction, and otherwise 0.
    page_count: u32,
    salt: Salt,
    checksum: Checksum,
    /// The header and the page.
    bytes: Vec<u8>,
}

impl Frame {
    fn parse(offset: u64, bytes: Vec<u8>) -> Option<Self> {
        Some(Self {
            offset,
            page: u32_at(&bytes, 0)?,
            page_count: u32_at(&bytes, 4)?,
            salt: pair_at(&bytes, 8)?,
            checksum: pair_at(&bytes, 16)?,
            bytes,
        })
    }

    const fn is_commit(&self) -> bool {
        self.page_count > 0
    }

    /// The checksum covers the first two fields and the page.
    fn checksum_after(&self, previous: Checksum, word: ReadWord) -> Checksum {
        let sum = checksum(previous, &self.bytes[..8], word);
        checksum(sum, &self.bytes[FRAME_HEADER..], word)
    }
}

/// All whole frames. One that the disk cannot read consists of zeros.
fn frames(log: &File, page_size: usize) -> Option<impl Iterator<Item = Frame>> {
    let length = FRAME_HEADER + page_size;
    let count = log.metadata().ok()?.len().saturating_sub(LOG_HEADER as u64) / length as u64;
    Some((0..count).filter_map(move |index| {
        let offset = LOG_HEADER as u64 + index * length as u64;
        let bytes = read_at(log, offset, length).unwrap_or_else(|| vec![0; length]);
        Frame::parse(offset, bytes)
    }))
}

/// Finds the salt of a log with a damaged header: the first one that two frames in a row have.
fn guess_salt(frames: impl Iterator<Item = Frame>) -> Option<Salt> {
    let mut previous = None;
    for Frame { salt, .. } in frames {
        // Equal halves are a sign of overwritten frames, such as zeros.
        if previous == Some(salt) && salt[0] != salt[1] {
            return Some(salt);
        }
        previous = Some(salt);
    }
    None
}

fn has_magic(header: &[u8]) -> bool {
    u32_at(header, 0).is_some_and(|magic| magic & !1 == MAGIC)
}

fn pair_at(bytes: &[u8], at: usize) -> Option<[u32; 2]> {
    Some([u32_at(bytes, at)?, u32_at(bytes, at + 4)?])
}

/// Continues SQLite's checksum over further bytes.
fn checksum(mut sum: Checksum, bytes: &[u8], word: ReadWord) -> Checksum {
    let (words, _) = bytes.as_chunks::<4>();
    let (pairs, _) = words.as_chunks::<2>();
    for [first, second] in pairs {
        sum[0] = sum[0].wrapping_add(word(*first)).wrapping_add(sum[1]);
        sum[1] = sum[1].wrapping_add(word(*second)).wrapping_add(sum[0]);
    }
    sum
}
