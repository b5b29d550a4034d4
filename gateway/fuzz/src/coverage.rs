//! Counts the control-flow edges that instrumented code takes (LLVM's SanitizerCoverage).
//!
//! Code compiled by the script `rustc` beside this crate calls the two exported functions: once at the
//! start, with a table that has a place for each edge, and then at every edge. In ordinary builds
//! nothing calls them.

#![allow(unsafe_code, reason = "LLVM calls these functions by name and passes pointers")]

use std::{
    slice,
    sync::atomic::{AtomicU8, AtomicU32, AtomicUsize, Ordering::Relaxed},
};

/// More than the gateway and its tests have. Edges beyond it are not counted.
const MAX_EDGES: usize = 1 << 22;
/// Different edges of one run. Edges beyond it are not reported.
const MAX_TAKEN: usize = 1 << 18;

/// How often each edge was taken. Two threads may lose a count; fuzzing uses one.
static HITS: [AtomicU8; MAX_EDGES] = [const { AtomicU8::new(0) }; MAX_EDGES];
/// The edges with at least one hit, so that nobody has to search for them.
static TAKEN: [AtomicU32; MAX_TAKEN] = [const { AtomicU32::new(0) }; MAX_TAKEN];
static TAKEN_COUNT: AtomicUsize = AtomicUsize::new(0);
static EDGES: AtomicU32 = AtomicU32::new(0);

/// Numbers the edges, from 1.
#[unsafe(no_mangle)]
extern "C" fn __sanitizer_cov_trace_pc_guard_init(start: *const AtomicU32, stop: *const AtomicU32) {
    let count = (stop.addr() - start.addr()) / size_of::<AtomicU32>();
    // SAFETY: LLVM passes the bounds of a static table of 32-bit numbers.
    let guards = unsafe { slice::from_raw_parts(start, count) };
    // Each compiled unit passes the same table again.
    if guards.first().is_some_and(|guard| guard.load(Relaxed) == 0) {
        for guard in guards {
            guard.store(EDGES.fetch_add(1, Relaxed) + 1, Relaxed);
        }
    }
}

/// Counts an edge.
#[unsafe(no_mangle)]
extern "C" fn __sanitizer_cov_trace_pc_guard(guard: *const AtomicU32) {
    // SAFETY: it points into the table of the function above.
    let edge = unsafe { &*guard }.load(Relaxed);
    let Some(hits) = HITS.get(edge as usize) else { return };
    let before = hits.load(Relaxed);
    hits.store(before.saturating_add(1), Relaxed);
    if before == 0 {
        let count = TAKEN_COUNT.load(Relaxed);
        if let Some(place) = TAKEN.get(count) {
            place.store(edge, Relaxed);
            TAKEN_COUNT.store(count + 1, Relaxed);
        }
    }
}

/// Whether there is any instrumented code.
pub fn is_on() -> bool {
    EDGES.load(Relaxed) > 0
}

/// The edges taken since the last call, each with its number of hits, at most 255.
pub fn take() -> Vec<(u32, u8)> {
    let count = TAKEN_COUNT.swap(0, Relaxed);
    let taken = TAKEN[..count].iter().map(|place| {
        let edge = place.load(Relaxed);
        (edge, HITS[edge as usize].swap(0, Relaxed))
    });
    // Another thread may have been between the two.
    taken.filter(|(_, hits)| *hits > 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edges_are_numbered_once_and_counted() {
        let guards = [const { AtomicU32::new(0) }; 3];
        let bounds = guards.as_ptr_range();
        for _ in 0..2 {
            __sanitizer_cov_trace_pc_guard_init(bounds.start, bounds.end);
        }
        assert!(is_on());
        for guard in [&guards[2], &guards[0], &guards[2]] {
            __sanitizer_cov_trace_pc_guard(guard);
        }
        assert_eq!(take(), [(3, 2), (1, 1)]);
        assert_eq!(take(), []);
    }
}
