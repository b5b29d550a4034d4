//! Checks whether the next start can read its secrets and save new ones.

use crate::{
    config::Loaded,
    gossip::doctor::{CheckResult, CheckStatus, KEYRING},
    secrets::{self, Probed, SecretsError},
};

/// Checks the place that the next start will use. No gateway may be running.
pub(super) async fn check(loaded: &Loaded) -> CheckResult {
    to_check_result(secrets::probe(&loaded.config.secrets, &loaded.data_dir).await)
}

fn to_check_result(probed: Result<Probed, SecretsError>) -> CheckResult {
    let check = |verdict, found: &str| CheckResult::new(KEYRING, verdict, found);
    match probed {
        Ok(Probed::Keyring) => check(CheckStatus::Ok, "the keyring works (write, read, delete)"),
        Ok(Probed::File) => check(CheckStatus::Ok, "secrets are stored in: file; it can be opened"),
        Ok(Probed::NoFile) => {
            check(CheckStatus::NotChecked, "an encrypted file is created at the first start")
        }
        Ok(Probed::Memory) => check(CheckStatus::Warning, "secrets are kept in memory only").advise(
            "every start creates a new endpoint id and loses private topics; set secrets.store to \
             \"auto\" to keep them",
        ),
        Ok(Probed::FileInstead(error)) => {
            let found = format!("{error}; secrets would be stored in an encrypted file");
            check(CheckStatus::Warning, &found).advise(
                "unlock the keyring or start its service before the first start; or set \
                 secrets.store to \"file\"",
            )
        }
        Err(SecretsError::KeyringNeeded { index, reason }) => {
            let found = format!(
                "the secrets of this data directory are in the keyring (see {}), and {reason}",
                index.display()
            );
            check(CheckStatus::Failed, &found)
                .advise("unlock the keyring, or start its service, before the gateway starts")
        }
        Err(SecretsError::KeyringChosen { reason }) => check(CheckStatus::Failed, &reason.to_string())
            .advise("unlock the keyring or start its service, or set secrets.store to \"file\""),
        Err(error) => check(CheckStatus::Failed, &error.to_string()).advise(
            "the gateway does not start without its secrets: restore the file named above from a \
             backup, or set the right key in secrets.key_file",
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::{path::PathBuf, time::Duration};

    use super::*;

    #[test]
    fn problems_that_prevent_a_start_fail_with_advice() {
        let timeout = || {
            let (what, limit) = ("the keyring", Duration::from_secs(1));
            Box::new(SecretsError::Timeout { what, limit, why: "it is locked" })
        };
        let index = PathBuf::from("keyring.json");
        for (probed, verdict, words) in [
            (Ok(Probed::Keyring), CheckStatus::Ok, ""),
            (Ok(Probed::File), CheckStatus::Ok, ""),
            (Ok(Probed::NoFile), CheckStatus::NotChecked, ""),
            (Ok(Probed::Memory), CheckStatus::Warning, "secrets.store"),
            (Ok(Probed::FileInstead(*timeout())), CheckStatus::Warning, "nlock"),
            (Err(SecretsError::KeyringChosen { reason: timeout() }), CheckStatus::Failed, "nlock"),
            (
                Err(SecretsError::KeyringNeeded { index, reason: timeout() }),
                CheckStatus::Failed,
                "unlock",
            ),
            (
                Err(SecretsError::NoKey("secrets.age".into())),
                CheckStatus::Failed,
                "secrets.key_file",
            ),
        ] {
            let check = to_check_result(probed);
            assert_eq!(check.verdict, verdict, "{check:?}");
            assert!(check.advice.clone().unwrap_or_default().contains(words), "{check:?}");
        }
    }
}
