//! Decides where a start takes its secrets from, and whether it moves them. Depends only on the setting and
//! the data directory, and changes nothing.

use super::config::StoreChoice;

/// State of the data directory.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Found {
    /// There is an encrypted file. It is always complete, because it is created and moved as a whole.
    pub file: bool,
    /// The keyring holds, or may hold, secrets of this directory.
    pub keyring: bool,
    /// A move between keyring and file was interrupted. As long as
    /// there is a file, the keyring has only copies.
    pub moving: bool,
    /// The operator has configured a key for the file.
    pub key_given: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plan {
    Memory,
    File,
    /// Uses the file, and removes the copies that are still in the keyring.
    FileAfterBrokenMove,
    /// Uses the keyring, or fails.
    Keyring,
    /// First start: uses the keyring, or the file if the keyring does not work.
    KeyringElseFile,
    FromFileToKeyring,
    FromKeyringToFile,
}

pub(super) fn plan(choice: StoreChoice, found: Found) -> Plan {
    let file_counts = found.file && (found.moving || !found.keyring);
    match choice {
        StoreChoice::Memory => Plan::Memory,
        StoreChoice::Keyring if found.file => Plan::FromFileToKeyring,
        StoreChoice::Keyring => Plan::Keyring,
        StoreChoice::File | StoreChoice::Auto if file_counts => {
            if found.keyring {
                Plan::FileAfterBrokenMove
            } else {
                Plan::File
            }
        }
        StoreChoice::File if found.keyring => Plan::FromKeyringToFile,
        StoreChoice::File => Plan::File,
        // Both are complete only between the last two steps of a move, and then they are equal.
        StoreChoice::Auto if found.keyring && found.file => Plan::FromFileToKeyring,
        StoreChoice::Auto if found.keyring => Plan::Keyring,
        // A configured key means that a file is wanted.
        StoreChoice::Auto if found.key_given => Plan::File,
        StoreChoice::Auto => Plan::KeyringElseFile,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use StoreChoice::{Auto, File, Keyring, Memory};

    fn found(file: bool, keyring: bool, moving: bool) -> Found {
        Found { file, keyring, moving, key_given: false }
    }

    #[test]
    fn a_first_start_follows_the_setting() {
        let none = Found::default();
        assert_eq!(plan(Auto, none), Plan::KeyringElseFile);
        assert_eq!(plan(Auto, Found { key_given: true, ..none }), Plan::File);
        assert_eq!(plan(Keyring, none), Plan::Keyring);
        assert_eq!(plan(File, none), Plan::File);
        assert_eq!(plan(Memory, found(true, true, true)), Plan::Memory);
    }

    #[test]
    fn secrets_are_never_left_behind() {
        for choice in [Auto, File, Keyring] {
            for key_given in [false, true] {
                for (file, keyring, moving) in
                    [(true, false, false), (false, true, false), (true, true, true)]
                {
                    let found = Found { file, keyring, moving, key_given };
                    let counts = if file { "file" } else { "keyring" };
                    let read_from = match plan(choice, found) {
                        Plan::File | Plan::FileAfterBrokenMove | Plan::FromFileToKeyring => "file",
                        Plan::Keyring | Plan::FromKeyringToFile => "keyring",
                        Plan::Memory | Plan::KeyringElseFile => "nothing",
                    };
                    assert_eq!(read_from, counts, "{choice:?} {found:?}");
                }
            }
        }
    }

    #[test]
    fn auto_stays_where_the_secrets_are() {
        assert_eq!(plan(Auto, found(true, false, false)), Plan::File);
        assert_eq!(plan(Auto, found(false, true, false)), Plan::Keyring);
        // Also with a key that was configured later, because that does not request a move.
        let later = Found { key_given: true, ..found(false, true, false) };
        assert_eq!(plan(Auto, later), Plan::Keyring);
    }
}
