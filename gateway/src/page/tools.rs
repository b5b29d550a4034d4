//! What the page would otherwise need libraries for: QR codes, and a signed note.

use hyper::StatusCode;
use nostr_sdk::{EventBuilder, Keys, Tag, Timestamp};
use qrcode::{Color, EcLevel, QrCode};
use serde_json::{Value, json};

use super::responses::Failure;
use crate::clock::unix_now;

/// Longest text of a QR code, in bytes. Large codes take long, and visitors only need one for a URL.
const MAX_QR_BYTES: usize = 2000;
const MAX_VISITOR_QR_BYTES: usize = 100;
/// A test note goes to real topics, so it expires (NIP-40).
const TEST_NOTE_LIFETIME_S: u64 = 600;

/// The rows of the code, with `1` for dark modules.
pub(super) fn qr_code(text: &str, may_be_long: bool) -> Result<Value, Failure> {
    let max = if may_be_long { MAX_QR_BYTES } else { MAX_VISITOR_QR_BYTES };
    let code = (text.len() <= max).then(|| QrCode::with_error_correction_level(text, EcLevel::L));
    let Some(Ok(code)) = code else {
        let why = format!("the text of a QR code may have {max} bytes");
        return Err(Failure::new(StatusCode::BAD_REQUEST, why));
    };
    let row = |row: &[Color]| String::from_iter(row.iter().map(|color| color.select('1', '0')));
    Ok(json!({ "rows": Vec::from_iter(code.to_colors().chunks(code.width()).map(row)) }))
}

/// A note by a new key, which is then forgotten. The page publishes it like any client.
pub(super) fn test_note() -> Result<Value, Failure> {
    let expiration = Tag::expiration(Timestamp::from(unix_now() + TEST_NOTE_LIFETIME_S));
    let note = EventBuilder::text_note("A test note from a gateway's page. It expires soon.");
    let note = note.tag(expiration).sign_with_keys(&Keys::generate());
    let note = note.map_err(Failure::internal)?;
    Ok(json!({ "event": note }))
}
