//! Loads additional CA certificates, beside those that browsers trust.

use std::path::Path;

use rustls_pki_types::{CertificateDer, pem::PemObject};

/// Reads certificates from a PEM file; none if the path is empty.
///
/// # Errors
/// With the file, and what is wrong with it.
pub async fn read(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    if file.as_os_str().is_empty() {
        return Ok(Vec::new());
    }
    let invalid = |reason: String| format!("{}: {reason}", file.display());
    let pem = tokio::fs::read(file).await.map_err(|error| invalid(error.to_string()))?;
    let found = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>();
    match found.map_err(|error| invalid(error.to_string()))? {
        none if none.is_empty() => Err(invalid("it contains no PEM certificate".to_owned())),
        found => Ok(found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn errors_name_the_certificate_file() {
        let folder = tempfile::tempdir().unwrap();
        let absent = folder.path().join("absent.pem");
        let (empty, cut) = (folder.path().join("empty.pem"), folder.path().join("cut.pem"));
        std::fs::write(&empty, "nothing that begins like a certificate\n").unwrap();
        std::fs::write(&cut, "-----BEGIN CERTIFICATE-----\nAAAA\n").unwrap();
        for file in [&absent, &empty, &cut] {
            let error = read(file).await.unwrap_err();
            assert!(error.starts_with(&format!("{}: ", file.display())), "{error}");
        }
        assert!(read(Path::new("")).await.unwrap().is_empty());
    }
}
