//! Assembles websocket text frames from an event's bytes, because tungstenite would copy each message three
//! times.

/// Appends a text frame with these parts: final and unmasked (RFC 6455 §5.2).
pub(super) fn append_text<const N: usize>(frames: &mut Vec<u8>, parts: [impl AsRef<str>; N]) {
    let length: usize = parts.iter().map(|part| part.as_ref().len()).sum();
    frames.reserve(length + 10);
    frames.push(0x81);
    match length {
        0..=125 => frames.push(length as u8),
        126..=0xffff => {
            frames.push(126);
            frames.extend_from_slice(&(length as u16).to_be_bytes());
        }
        _ => {
            frames.push(127);
            frames.extend_from_slice(&(length as u64).to_be_bytes());
        }
    }
    for part in &parts {
        frames.extend_from_slice(part.as_ref().as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use tokio_tungstenite::tungstenite::{
        Message,
        protocol::{Role, WebSocket},
    };

    use super::*;

    /// tungstenite parses the frames that are written here.
    #[test]
    fn frames_of_every_length_are_read_back() {
        for length in [0, 1, 125, 126, 127, 65_535, 65_536, 200_000] {
            let text = "é".repeat(length / 2) + &"x".repeat(length % 2);
            let mut frames = Vec::new();
            append_text(&mut frames, [text.as_str(), ""]);
            append_text(&mut frames, ["a", "b", "c"]);
            let stream = std::io::Cursor::new(frames);
            let mut client = WebSocket::from_raw_socket(stream, Role::Client, None);
            assert_eq!(client.read().unwrap(), Message::text(text), "{length}");
            assert_eq!(client.read().unwrap(), Message::text("abc"));
        }
    }
}
