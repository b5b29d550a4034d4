//! The gateway's Nostr key for authenticating to relays (NIP-42).

use std::sync::Arc;

use nostr_gateway_pipeline::{Secret, SecretError, SecretStore};
use nostr_sdk::{Keys, SecretKey};

const NAME: &str = "nostr";

/// Loads the key from the secret store, or creates and saves one.
///
/// # Errors
/// When the secret store fails, or the secret is not a key. It is never overwritten, because relays that let
/// this gateway write know it by its key.
pub async fn load_or_create(secrets: &dyn SecretStore) -> Result<Arc<Keys>, SecretError> {
    let broken = || {
        SecretError::lasting(format!(
            "the secret {NAME:?} is not a valid Nostr key; replace or delete it"
        ))
    };
    if secrets.get(NAME).await?.is_none() {
        let secret = Secret::new(Keys::generate().secret_key().as_secret_bytes().to_vec());
        secrets.set(NAME, secret).await?;
    }

    // A command that ran beside this one may have saved its key last.
    let secret = secrets.get(NAME).await?.ok_or_else(broken)?;
    let key = SecretKey::from_slice(secret.bytes()).map_err(|_| broken())?;
    Ok(Arc::new(Keys::new(key)))
}

#[cfg(test)]
mod tests {
    use nostr_gateway_pipeline::MemorySecrets;

    use super::*;

    #[tokio::test]
    async fn the_key_stays_the_same_and_is_never_overwritten() {
        let secrets = MemorySecrets::default();
        let key = load_or_create(&secrets).await.unwrap().public_key();
        assert_eq!(load_or_create(&secrets).await.unwrap().public_key(), key);
        let secret = Secret::new(vec![0; 32]);
        secrets.set(NAME, secret.clone()).await.unwrap();
        assert!(load_or_create(&secrets).await.is_err(), "zero is no key");
        assert_eq!(secrets.get(NAME).await.unwrap(), Some(secret));
    }
}
