//! Fuzz tests for all parsers of untrusted input.
//!
//! Each parser has a corpus in `corpus/` of its package, and a check in a `fuzz.rs` beside it that accepts
//! any bytes and asserts the parser's guarantees. [`parsers!`] makes a test of each, which runs the corpus
//! and a fixed sequence of mutations within seconds. `just fuzz event 600` continues with random mutations
//! for ten minutes, guided by coverage, and saves what it found in `target/fuzz/`.

#![allow(clippy::unwrap_used, reason = "test code fails loudly")]

mod campaign;
mod corpus;
mod coverage;
mod mutate;

pub use campaign::run;

/// Accepts any bytes, and panics if the parser violates one of its guarantees.
pub type Check = fn(&[u8]);

/// Declares the test `parsers::NAME` for each `NAME: CHECK`.
#[macro_export]
macro_rules! parsers {
    ($($name:ident: $check:expr,)*) => {
        mod parsers {
            $(
                #[test]
                fn $name() {
                    $crate::run(env!("CARGO_MANIFEST_DIR"), stringify!($name), $check);
                }
            )*
        }
    };
}
