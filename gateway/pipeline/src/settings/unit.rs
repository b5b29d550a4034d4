//! The units of settings.

use nostr_gateway_protocol::input;

/// What a plain number in a setting counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    Milliseconds,
    Seconds,
    Days,
}

const DAY_S: u64 = 86_400;

impl Unit {
    /// Converts a text like `500MB` or `2 weeks` to a number of this unit.
    ///
    /// # Errors
    /// With how to write it.
    pub fn read(self, text: &str) -> Result<u64, String> {
        match self {
            Self::Bytes => input::size(text),
            Self::Milliseconds => {
                Ok(input::duration(text)?.as_millis().try_into().unwrap_or(u64::MAX))
            }
            Self::Seconds => input::seconds(text),
            Self::Days => match input::seconds(text)? {
                1..DAY_S => Err("write at least one day, like 30d or 6mo".to_owned()),
                seconds => Ok(seconds.div_ceil(DAY_S)),
            },
        }
    }

    /// Like `500.0 MB` or `2 weeks`.
    pub fn text(self, number: u64) -> String {
        match self {
            Self::Bytes if number < 1_000 => format!("{number} bytes"),
            Self::Bytes => input::size_text(number),
            Self::Milliseconds if number.is_multiple_of(1_000) => {
                input::duration_text(number / 1_000)
            }
            Self::Milliseconds => format!("{number} milliseconds"),
            Self::Seconds => input::duration_text(number),
            Self::Days => input::duration_text(number.saturating_mul(DAY_S)),
        }
    }
}
