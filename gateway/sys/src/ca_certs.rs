//! Decides which servers are trusted: those that browsers trust, and those of the user's own certificates.

use std::{path::Path, sync::Arc};

use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{CryptoProvider, ring},
};

use crate::{pem, tasks};

/// The cryptography of all our TLS connections.
#[expect(deprecated, reason = "iroh links ring, and aws-lc would be a second large C library")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    ring::default_provider().into()
}

/// Reads certificates from a PEM file; none if the path is empty.
///
/// # Errors
/// With the file, and what is wrong with it.
pub async fn read(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    if file.as_os_str().is_empty() {
        return Ok(Vec::new());
    }
    let invalid = |reason: String| format!("{}: {reason}", file.display());
    let path = file.to_owned();
    let bytes = tasks::blocking(move || pem::read(&path))
        .await
        .flatten()
        .map_err(|error| invalid(error.to_string()))?;
    pem::certificates(&bytes).map_err(|why| invalid(why.to_owned()))
}

/// Trusts the authorities of browsers and of the `system`. The user's `own` may be authorities or servers.
pub fn verifier(
    own: Vec<CertificateDer<'static>>,
    system: Vec<CertificateDer<'static>>,
) -> Arc<dyn ServerCertVerifier> {
    let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
    roots.add_parsable_certificates(own.iter().cloned().chain(system));
    let usual = WebPkiServerVerifier::builder_with_provider(roots.into(), crypto_provider());
    Arc::new(Verifier { usual: usual.build().expect("there are roots"), own })
}

pub fn client_config(verifier: Arc<dyn ServerCertVerifier>) -> Arc<ClientConfig> {
    let config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring has the ciphers of the default versions");
    config.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth().into()
}

/// Puts an error of rustls into words. It takes the text, because libraries pass on no more.
pub fn explain(error: &str) -> String {
    const CAUSES: [(&[&str], &str); 7] = [
        (
            &["UnknownIssuer"],
            "its issuer is unknown, or an intermediate is missing; put your own CA into ca_file",
        ),
        (&["CaUsedAsEndEntity"], "it is self-signed; put it into ca_file"),
        (&["NotValidForName", "not valid for name"], "it is not valid for this host name"),
        (&["Expired", "expired"], "it has expired, or the clock is wrong"),
        (&["NotValidYet", "not valid yet"], "it is not valid yet; check the clock"),
        (
            &["UnsupportedCertVersion"],
            "it has X.509 version 1; make it again with a subjectAltName",
        ),
        (
            &["BadSignature"],
            "its signature is wrong; a certificate in ca_file may have been replaced",
        ),
    ];
    match CAUSES.iter().find(|(names, _)| names.iter().any(|name| error.contains(name))) {
        Some((_, why)) => format!("invalid peer certificate: {why}"),
        None if error.contains("fatal alert") => {
            "the server refuses the handshake; it may have no certificate for this name".to_owned()
        }
        None if error.contains("ertificate") => {
            "the certificate is damaged, not for servers, or of an unsupported type".to_owned()
        }
        None => error.split(':').next().unwrap_or_default().to_owned(),
    }
}

#[derive(Debug)]
struct Verifier {
    usual: Arc<WebPkiServerVerifier>,
    own: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.own.contains(server) {
            return self.usual.verify_server_cert(server, chain, name, ocsp, now);
        }
        let (_, parsed) = x509_parser::parse_x509_certificate(server)
            .map_err(|_| CertificateError::BadEncoding)?;
        let (validity, now) = (parsed.validity(), now.as_secs().cast_signed());
        if now < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > validity.not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        // `openssl req -x509` writes the host only as the common name.
        let mut names = parsed.subject().iter_common_name().flat_map(|name| name.as_str());
        if parsed.subject_alternative_name() != Ok(None)
            || !names.any(|own| own.eq_ignore_ascii_case(&name.to_str()))
        {
            verify_server_name(&server.try_into()?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, server, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, server, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_self_signed_certificate_is_trusted_for_its_name_and_time() {
        let [named, common, other] = [&["home"][..], &[], &["home"]].map(|names| {
            let mut params = rcgen::CertificateParams::new(Vec::from_iter(
                names.iter().map(ToString::to_string),
            ))
            .unwrap();
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            params.distinguished_name.push(rcgen::DnType::CommonName, "nas");
            params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der().clone()
        });
        let (verifier, now) = (verifier(vec![named.clone(), common.clone()], Vec::new()), 1 << 31);
        for (server, name, at, expected) in [
            (&named, "home", now, "trusted"),
            (&common, "nas", now, "trusted"),
            (&named, "nas", now, "host name"),
            (&common, "home", now, "host name"),
            (&named, "home", 0, "not valid yet"),
            (&named, "home", 1 << 40, "expired"),
            (&other, "home", now, "self-signed"),
        ] {
            let at = UnixTime::since_unix_epoch(std::time::Duration::from_secs(at));
            let result =
                verifier.verify_server_cert(server, &[], &name.try_into().unwrap(), &[], at);
            let text =
                result.map_or_else(|error| explain(&error.to_string()), |_| "trusted".to_owned());
            assert!(text.contains(expected), "{expected}: {text}");
        }
    }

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
