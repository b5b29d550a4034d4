//! Reads PEM files as people have them: in any encoding, indented, or joined without line breaks.

use std::{fs, io, path::Path};

use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

use crate::text_encoding;

const MAX_FILE_BYTES: u64 = 1 << 20;
const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";

/// # Errors
/// When the file is unreadable or too long.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let found = fs::metadata(path)?;
    // Reading a pipe or a device might never end.
    if !found.is_file() || found.len() > MAX_FILE_BYTES {
        return Err(io::Error::other("not a regular file of at most 1 MiB"));
    }
    fs::read(path)
}

/// # Errors
/// When there is no certificate, or any is damaged.
pub fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    parse_certificates(bytes).ok_or(match bytes {
        // The beginning of a sequence in DER, the binary format.
        [0x30, 0x82, ..] => {
            "not in PEM format; convert it with `openssl x509 -inform der` or `openssl pkcs12`"
        }
        _ => "not a complete certificate in PEM format",
    })
}

fn parse_certificates(bytes: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let text = normalized(bytes)?;
    let mut certificates = Vec::new();
    for der in CertificateDer::pem_slice_iter(text.as_bytes()) {
        let der = der.ok()?;
        // OpenSSL's TRUSTED CERTIFICATE has further data at its end.
        let (rest, _) = x509_parser::parse_x509_certificate(&der).ok()?;
        let length = der.len() - rest.len();
        certificates.push(der[..length].to_vec().into());
    }
    if certificates.is_empty() { None } else { Some(certificates) }
}

/// # Errors
/// When there is no usable key.
pub fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, &'static str> {
    let key =
        normalized(bytes).and_then(|text| PrivateKeyDer::from_pem_slice(text.as_bytes()).ok());
    key.ok_or("not a complete private key in PEM format, without a password")
}

/// The sections in the strict form; `None` if one lacks its beginning or its end.
fn normalized(bytes: &[u8]) -> Option<String> {
    let text =
        text_encoding::decode(bytes).unwrap_or_else(|| String::from_utf8_lossy(bytes).into());
    // A text that was copied from JSON has `\n` written out.
    let text = text
        .replace("\\n", " ")
        .replace(char::is_whitespace, " ")
        .replace(text_encoding::is_invisible, "");
    if text.matches(BEGIN).count() != text.matches(END).count() {
        return None;
    }
    let mut strict = String::new();
    for rest in text.split(BEGIN).skip(1) {
        let (section, _) = rest.split_once(END)?;
        let (label, body) = section.split_once("-----")?;
        let label = label.trim_start_matches("TRUSTED ").trim_start_matches("X509 ");
        let body = body.replace(' ', "");
        strict += &format!("{BEGIN}{label}-----\n{body}\n{END}{label}-----\n");
    }
    Some(strict)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_certificate_is_skipped() {
        let made = [(); 2].map(|()| rcgen::generate_simple_self_signed([]).unwrap());
        let ([a, b], key) =
            (made.each_ref().map(|made| made.cert.pem()), made[0].signing_key.serialize_pem());
        let plain = format!("{a}{b}{key}");
        let texts = [
            format!("\u{feff}{a}\u{feff}{b}\u{feff}{key}"),
            plain.replace("-\n-", "--"),
            plain.replace(" CERT", " TRUSTED CERT"),
            plain.replace(' ', "\u{a0}"),
        ];
        let texts = texts
            .into_iter()
            .chain(["\r\n", "\r", " \n  ", "", "\\n"].map(|end| plain.replace('\n', end)));
        let others = [
            plain.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            [b"name: \xe4\n", plain.as_bytes()].concat(),
        ];
        for bytes in texts.map(String::into_bytes).chain(others) {
            assert_eq!(
                certificates(&bytes).unwrap(),
                made.each_ref().map(|made| made.cert.der().clone())
            );
            assert_eq!(
                private_key(&bytes).unwrap().secret_der(),
                made[0].signing_key.serialize_der()
            );
        }
        for cut in [
            format!("{}{b}", &a[1..]),
            format!("{}{b}", &a[..200]),
            format!("{a}{}", &b[..200]),
            key,
        ] {
            assert!(certificates(cut.as_bytes()).is_err(), "{cut}");
        }
    }
}
