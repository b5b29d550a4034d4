//! Reads a write-ahead log past damaged frames. SQLite stops at the first, and silently drops all later commits.

use std::{
    collections::{HashMap, HashSet},
    fs::File,
};

use super::bytes::{read_at, u32_at};

/// The last bit is set if the checksums are big-endian.
const MAGIC: u32 = 0x377f_0682;
const LOG_HEADER: usize = 32;
const FRAME_HEADER: usize = 24;

#[derive(Default)]
pub(crate) struct Commits {
    /// Where the last intact version of each page is.
    pub offsets: HashMap<u32, u64>,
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
        (u32_at(&header, 0)? & !1 == MAGIC).then_some(u32_at(&header, 8)? as usize)
    }

    pub fn read(log: &File, page_size: usize) -> Option<Self> {
        let (header, length) =
            (read_at(log, 0, LOG_HEADER + FRAME_HEADER)?, FRAME_HEADER + page_size);
        let word =
            if u32_at(&header, 0)? == MAGIC + 1 { u32::from_be_bytes } else { u32::from_le_bytes };
        let sum_at = |bytes: &[u8], at| u32_at(bytes, at).zip(u32_at(bytes, at + 4));
        // A checksum continues the previous one. Damage has changed either the stored or the computed one.
        let mut previous = [sum_at(&header, 24)?, checksum((0, 0), &header[..24], word)];
        let mut is_damaged = previous[0] != previous[1] || u32_at(&header, 0)? & !1 != MAGIC;
        let offsets = (LOG_HEADER as u64
            ..log.metadata().ok()?.len().saturating_sub(length as u64 - 1))
            .step_by(length);
        let frames = || {
            offsets
                .clone()
                .map(|at| (at, read_at(log, at, length).unwrap_or_else(|| vec![0; length])))
        };
        // Frames from before the log was restarted have another salt.
        let salts = || frames().map(|(_, frame)| frame[8..16].to_vec());
        let salt = if is_damaged {
            salts().zip(salts().skip(1)).find(|(a, b)| a == b && a[..4] != a[4..])?.0
        } else {
            header[16..24].to_vec()
        };
        let (mut commits, mut pending, mut lost) = (Self::default(), Vec::new(), HashSet::new());
        for (at, frame) in frames() {
            let sums = previous.map(|sum| {
                checksum(checksum(sum, &frame[..8], word), &frame[FRAME_HEADER..], word)
            });
            previous = [sum_at(&frame, 16)?, sums[0]];
            let (page, page_count, has_salt) =
                (u32_at(&frame, 0)?, u32_at(&frame, 4)?, frame[8..16] == salt);
            if !has_salt || !sums.contains(&previous[0]) {
                lost.insert(has_salt.then_some(page));
                is_damaged = true;
                commits.is_incomplete |= has_salt && page_count > 0;
                continue;
            }
            lost.remove(&Some(page));
            pending.push((page, at + FRAME_HEADER as u64));
            if page_count > 0 {
                commits.offsets.extend(pending.drain(..));
                (commits.page_count, commits.is_incomplete) = (Some(page_count), !lost.is_empty());
                commits.behind_damage += u64::from(is_damaged);
            }
        }
        Some(commits)
    }
}

fn checksum(mut sum: (u32, u32), bytes: &[u8], word: fn([u8; 4]) -> u32) -> (u32, u32) {
    for [first, second] in bytes.as_chunks::<4>().0.as_chunks::<2>().0 {
        sum.0 = sum.0.wrapping_add(word(*first)).wrapping_add(sum.1);
        sum.1 = sum.1.wrapping_add(word(*second)).wrapping_add(sum.0);
    }
    sum
}
