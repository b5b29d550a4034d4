//! The global allocator for plugins. Each string of an event is allocated before a call and freed during it.
//! That takes a few instructions here, whereas the standard library's allocator searches for a block.
//!
//! Blocks of up to [`LARGEST`] bytes use segregated free lists, one per size class. Their memory is reused
//! within that class and never released. Larger blocks come from the standard library's allocator.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    ptr,
};

/// Granularity of block sizes and addresses, in bytes.
const STEP: usize = 16;
/// The largest size class, in bytes.
const LARGEST: usize = 1_024;
/// Size of the slabs that are split into blocks, in bytes.
const SLAB: usize = 8 * 1_024;

#[cfg(target_family = "wasm")]
#[global_allocator]
static ALLOCATOR: Allocator = Allocator::new();

struct Allocator {
    /// The head of each free list, indexed by block size in steps.
    free: [Cell<*mut Free>; LARGEST / STEP + 1],
    /// Start and length in bytes of the unused part of the current slab.
    rest: Cell<(*mut u8, usize)>,
}

/// The list node stored in a free block.
struct Free {
    next: *mut Free,
}

// SAFETY: components built with this SDK are single-threaded.
unsafe impl Sync for Allocator {}

impl Allocator {
    const fn new() -> Self {
        Self {
            free: [const { Cell::new(ptr::null_mut()) }; LARGEST / STEP + 1],
            rest: Cell::new((ptr::null_mut(), 0)),
        }
    }

    /// Returns the block size for `layout` in steps, or `None` if no size class fits it.
    #[inline]
    fn steps(layout: Layout) -> Option<usize> {
        let listed = layout.size() <= LARGEST && layout.align() <= STEP;
        listed.then(|| layout.size().div_ceil(STEP))
    }

    /// Splits a new block off the current slab, or off a new one. Returns null when out of memory.
    #[cold]
    fn cut(&self, steps: usize) -> *mut u8 {
        let size = steps * STEP;
        let (mut block, mut left) = self.rest.get();
        if left < size {
            // SAFETY: the size is not zero, and the alignment is a power of two.
            block = unsafe { System.alloc(Layout::from_size_align_unchecked(SLAB, STEP)) };
            if block.is_null() {
                return block;
            }
            left = SLAB;
        }
        // SAFETY: at least `size` bytes of the slab remain.
        self.rest.set((unsafe { block.add(size) }, left - size));
        block
    }
}

// SAFETY: a block is either in its free list or in use, never both, and is aligned to `STEP`. It is large
// enough for a pointer, because `GlobalAlloc` forbids zero-sized allocations.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(steps) = Self::steps(layout) else { return unsafe { System.alloc(layout) } };
        let first = self.free[steps].get();
        if first.is_null() {
            return self.cut(steps);
        }
        self.free[steps].set(unsafe { (*first).next });
        first.cast()
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let Some(steps) = Self::steps(layout) else {
            return unsafe { System.dealloc(block, layout) };
        };
        let freed = block.cast::<Free>();
        unsafe { (*freed).next = self.free[steps].get() };
        self.free[steps].set(freed);
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let wanted = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        match (Self::steps(layout), Self::steps(wanted)) {
            (None, None) => return unsafe { System.realloc(block, layout, size) },
            (before, after) if before == after => return block,
            _ => {}
        }
        let moved = unsafe { self.alloc(wanted) };
        if !moved.is_null() {
            unsafe {
                ptr::copy_nonoverlapping(block, moved, layout.size().min(size));
                self.dealloc(block, layout);
            }
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A block in use, filled with one byte.
    struct Used {
        block: *mut u8,
        layout: Layout,
        byte: u8,
    }

    impl Used {
        fn fill(&self) {
            assert_eq!(self.block as usize % self.layout.align(), 0);
            unsafe { ptr::write_bytes(self.block, self.byte, self.layout.size()) };
        }

        fn is_intact(&self, bytes: usize) -> bool {
            let bytes = unsafe { std::slice::from_raw_parts(self.block, bytes) };
            bytes.iter().all(|byte| *byte == self.byte)
        }
    }

    #[test]
    fn blocks_keep_what_is_in_them_whatever_happens_to_others() {
        let allocator = Allocator::new();
        let mut used: Vec<Used> = Vec::new();
        let mut state = 1_u64;
        let mut random = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize % below
        };
        for round in 0..200_000 {
            let largest = [40, 300, 3_000][random(3)];
            let size = 1 + random(largest);
            match random(5) {
                0 | 1 if used.len() < 500 => {
                    let layout = Layout::from_size_align(size, 1 << random(6)).unwrap();
                    let block = unsafe { allocator.alloc(layout) };
                    used.push(Used { block, layout, byte: round as u8 });
                    used[used.len() - 1].fill();
                }
                2 if !used.is_empty() => {
                    let at = random(used.len());
                    let one = &mut used[at];
                    let kept = size.min(one.layout.size());
                    one.block = unsafe { allocator.realloc(one.block, one.layout, size) };
                    one.layout = Layout::from_size_align(size, one.layout.align()).unwrap();
                    assert!(one.is_intact(kept));
                    one.fill();
                }
                _ if !used.is_empty() => {
                    let one = used.swap_remove(random(used.len()));
                    assert!(one.is_intact(one.layout.size()));
                    unsafe { allocator.dealloc(one.block, one.layout) };
                }
                _ => {}
            }
        }
        assert!(used.iter().all(|one| one.is_intact(one.layout.size())));
    }

    #[test]
    fn what_was_given_back_is_used_again() {
        let allocator = Allocator::new();
        let layout = Layout::from_size_align(64, 1).unwrap();
        let first = unsafe { allocator.alloc(layout) };
        let second = unsafe { allocator.alloc(layout) };
        unsafe { allocator.dealloc(first, layout) };
        // Same size class as `layout`.
        let other = Layout::from_size_align(50, 8).unwrap();
        assert_eq!(unsafe { allocator.alloc(other) }, first);
        assert_ne!(unsafe { allocator.alloc(other) }, second);
        assert_eq!(unsafe { allocator.realloc(second, layout, 49) }, second);
    }
}
