//! Tests that a gateway comes back as it ran: beside a second gateway, after a login, and on a new machine.

mod autostart;
mod keyring;
mod late_addresses;
mod lost_files;
mod moving;
mod restored_rights;
mod shared_config;
mod start_flags;
mod support;
