//! Connects the readers of `protocol::input` with the command line.

use std::ffi::OsStr;

use clap::{builder::TypedValueParser, error::ErrorKind};

use crate::{
    clock::unix_now,
    protocol::{PublicKey, input},
};

pub const KEY: Unrepeated<PublicKey> = Unrepeated(input::public_key);
pub const RELAY: Unrepeated<String> = Unrepeated(input::relay_url);

/// Unlike clap's own errors, its errors do not repeat the text, which may be an nsec or have a password.
#[derive(Clone)]
pub struct Unrepeated<T>(fn(&str) -> Result<T, String>);

impl<T: Clone + Send + Sync + 'static> TypedValueParser for Unrepeated<T> {
    type Value = T;

    fn parse_ref(
        &self,
        _: &clap::Command,
        _: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<T, clap::Error> {
        self.0(&value.to_string_lossy())
            .map_err(|why| clap::Error::raw(ErrorKind::InvalidValue, why + "\n"))
    }
}

/// Reads an age, a date or Unix seconds.
pub fn moment(text: &str) -> Result<u64, String> {
    input::moment(text, unix_now())
}
