//! Reads and writes files with events, in the forms that clients, relays and other tools use.

pub mod compression;
pub mod decode;
pub mod output;
pub mod scanner;
#[cfg(test)]
mod tests;
mod window;
