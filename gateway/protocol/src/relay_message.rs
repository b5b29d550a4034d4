//! Messages between this gateway as a client and other relays: parses theirs and formats requests (NIP-01,
//! NIP-42, NIP-45, NIP-77).

use std::borrow::Cow;

use serde_json::value::RawValue;

use super::{Event, EventError, EventId, Filter, hex};

/// A message of a relay. Its texts are unchanged, and may be as long as the message.
#[derive(Debug)]
pub enum RelayMessage<'m> {
    Event {
        subscription: Cow<'m, str>,
        event: Result<Box<Event>, EventError>,
    },
    Ok {
        id: EventId,
        accepted: bool,
        message: Cow<'m, str>,
    },
    /// `complete`: the relay has sent all matching events (NIP-67).
    Eose {
        subscription: Cow<'m, str>,
        complete: bool,
    },
    Closed {
        subscription: Cow<'m, str>,
        reason: Cow<'m, str>,
    },
    Notice(Cow<'m, str>),
    /// A challenge (NIP-42).
    Auth(Cow<'m, str>),
    NegMessage {
        subscription: Cow<'m, str>,
        message: Vec<u8>,
    },
    NegError {
        subscription: Cow<'m, str>,
        reason: Cow<'m, str>,
    },
    /// Any other verb. [`parse_count`] reads a COUNT.
    Other,
}

/// Parses a text message; `None` if it is not a valid message of a relay.
pub fn parse(text: &str) -> Option<RelayMessage<'_>> {
    if let Some((subscription, event)) = plain_event(text) {
        let event = Event::parse(event).map(Box::new);
        return Some(RelayMessage::Event { subscription: subscription.into(), event });
    }
    let parts: Vec<&RawValue> = serde_json::from_str(text).ok()?;
    let word = |at: usize| -> Option<Cow<'_, str>> {
        let raw = parts.get(at)?.get();
        // Borrowed unless it contains escapes.
        match serde_json::from_str::<&str>(raw) {
            Ok(text) => Some(text.into()),
            Err(_) => serde_json::from_str::<String>(raw).ok().map(Into::into),
        }
    };
    // Relays often omit the reason.
    let words = |at: usize| word(at).unwrap_or_default();
    Some(match &*word(0)? {
        "EVENT" => {
            let event = Event::parse(parts.get(2)?.get()).map(Box::new);
            RelayMessage::Event { subscription: word(1)?, event }
        }
        "OK" => RelayMessage::Ok {
            id: EventId::parse(&word(1)?)?,
            accepted: serde_json::from_str(parts.get(2)?.get()).ok()?,
            message: words(3),
        },
        "EOSE" => RelayMessage::Eose {
            subscription: word(1)?,
            complete: parts.get(2).is_some_and(|hints| has_finish_hint(hints)),
        },
        "CLOSED" => RelayMessage::Closed { subscription: word(1)?, reason: words(2) },
        "NOTICE" => RelayMessage::Notice(words(1)),
        "AUTH" => RelayMessage::Auth(word(1)?),
        "NEG-MSG" => RelayMessage::NegMessage {
            subscription: word(1)?,
            message: hex::decode_all(&word(2)?)?,
        },
        // khatru writes NEG-ERROR.
        "NEG-ERR" | "NEG-ERROR" => {
            RelayMessage::NegError { subscription: word(1)?, reason: words(2) }
        }
        _ => RelayMessage::Other,
    })
}

/// A relay's answer to a COUNT (NIP-45).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventCount {
    pub subscription: String,
    /// `None` if the relay has estimated it, or has stopped counting at a limit of its own.
    pub exact: Option<u64>,
}

/// Parses a COUNT; `None` for any other message.
pub fn parse_count(text: &str) -> Option<EventCount> {
    let (verb, subscription, body): (String, String, serde_json::Value) =
        serde_json::from_str(text).ok()?;
    if verb != "COUNT" {
        return None;
    }

    let events = body["count"].as_u64()?;
    let is_exact = body["limited"] != true && body["approximate"] != true;
    Some(EventCount { subscription, exact: is_exact.then_some(events) })
}

/// Splits an EVENT message in its usual form into subscription and event, without scanning the event twice.
fn plain_event(text: &str) -> Option<(&str, &str)> {
    let rest = text.strip_prefix("[\"EVENT\",\"")?;
    let end = rest.find('"')?;
    let (subscription, rest) = (&rest[..end], rest[end + 1..].strip_prefix(',')?);
    let event = rest.trim_end_matches([' ', '\t', '\n', '\r']).strip_suffix(']')?;
    // JSON has no other white space, and no control characters in strings.
    let is_plain = !subscription.contains(|c| c == '\\' || c < ' ');
    (is_plain && event.starts_with('{')).then_some((subscription, event))
}

fn has_finish_hint(hints: &RawValue) -> bool {
    let hints: Option<Vec<serde_json::Value>> = serde_json::from_str(hints.get()).ok();
    hints.is_some_and(|hints| hints.iter().any(|hint| hint == "finish"))
}

/// `["REQ", subscription, filter, …]`.
pub fn req(subscription: &str, filters: &[Filter]) -> String {
    with_filters("REQ", subscription, filters)
}

/// `["COUNT", subscription, filter, …]` (NIP-45).
pub fn count(subscription: &str, filters: &[Filter]) -> String {
    with_filters("COUNT", subscription, filters)
}

fn with_filters(verb: &str, subscription: &str, filters: &[Filter]) -> String {
    let mut text = format!("[\"{verb}\",\"{subscription}\"");
    for filter in filters {
        text.push(',');
        text.push_str(&json(filter));
    }
    text.push(']');
    text
}

/// `["CLOSE", subscription]`.
pub fn close(subscription: &str) -> String {
    format!("[\"CLOSE\",\"{subscription}\"]")
}

/// `["EVENT", event]`.
pub fn publish(event: &Event) -> String {
    ["[\"EVENT\",", event.json(), "]"].concat()
}

/// `["AUTH", event]` (NIP-42).
pub fn auth(event: &str) -> String {
    ["[\"AUTH\",", event, "]"].concat()
}

/// `["NEG-OPEN", subscription, filter, message]` (NIP-77).
pub fn neg_open(subscription: &str, filter: &Filter, message: &[u8]) -> String {
    format!("[\"NEG-OPEN\",\"{subscription}\",{},\"{}\"]", json(filter), hex::encode(message))
}

/// `["NEG-MSG", subscription, message]` (NIP-77).
pub fn neg_message(subscription: &str, message: &[u8]) -> String {
    format!("[\"NEG-MSG\",\"{subscription}\",\"{}\"]", hex::encode(message))
}

/// `["NEG-CLOSE", subscription]` (NIP-77).
pub fn neg_close(subscription: &str) -> String {
    format!("[\"NEG-CLOSE\",\"{subscription}\"]")
}

fn json(filter: &Filter) -> String {
    serde_json::to_string(filter).expect("a filter always serialises")
}

#[cfg(test)]
mod tests {
    use super::super::test_events::Author;
    use super::*;

    #[test]
    fn events_are_parsed_in_any_json_formatting() {
        let event = Author::new(1).sign(1, 1, &[&["t", "]\"x"]], "a ] b");
        let json = event.json();
        for text in [
            format!("[\"EVENT\",\"a\",{json}]"),
            format!(" [ \"EVENT\" , \"a\" , {json} ] "),
            format!("[\"\\u0045VENT\",\"\\u0061\",{json}]"),
            format!("[\"EVENT\",\"a\",{json}]\n"),
        ] {
            match parse(&text) {
                Some(RelayMessage::Event { subscription, event: Ok(read) }) => {
                    assert_eq!((&*subscription, &*read), ("a", &event), "{text}");
                }
                other => panic!("{text}: {other:?}"),
            }
        }
        // Not JSON: a control character in a string, and white space that JSON does not allow.
        for text in
            [format!("[\"EVENT\",\"\n\",{json}]"), format!("[\"EVENT\",\"a\",{json}]\u{a0}")]
        {
            assert!(parse(&text).is_none(), "{text}");
        }
        for text in [format!("[\"EVENT\",\"a\",{json},1]"), "[\"EVENT\",\"a\",{}]".to_owned()] {
            let read = parse(&text);
            assert!(matches!(read, Some(RelayMessage::Event { event: Err(_), .. })), "{text}");
        }
    }

    #[test]
    fn only_a_count_with_a_whole_number_is_read() {
        for (body, exact) in [
            (r#"{"count":7,"approximate":false}"#, Some(7)),
            (r#"{"count":7,"approximate":true}"#, None),
            (r#"{"count":7,"limited":true}"#, None),
        ] {
            let read = parse_count(&format!(r#"["COUNT","s",{body}]"#));
            assert_eq!(read, Some(EventCount { subscription: "s".to_owned(), exact }), "{body}");
        }
        for none in [
            r#"["COUNT","s",{"count":-1}]"#,
            r#"["COUNT","s",{"count":"7"}]"#,
            r#"["COUNT","s",{}]"#,
            r#"["COUNT","s"]"#,
            r#"["OTHER","s",{"count":7}]"#,
        ] {
            assert_eq!(parse_count(none), None, "{none}");
        }
    }

    #[test]
    fn each_message_type_is_recognized() {
        let id = "0".repeat(64);
        let seen = |text: &str| format!("{:?}", parse(text));
        for (text, expected) in [
            (format!(r#"["OK","{id}",true]"#), "accepted: true, message: \"\""),
            (format!(r#"["OK","{id}",false,"pow: \n"]"#), "accepted: false, message: \"pow: \\n\""),
            (r#"["EOSE","s"]"#.to_owned(), "complete: false"),
            (r#"["EOSE","s",["finish"]]"#.to_owned(), "complete: true"),
            (r#"["EOSE","s","finish"]"#.to_owned(), "complete: false"),
            (r#"["CLOSED","s"]"#.to_owned(), "Closed { subscription: \"s\", reason: \"\" }"),
            (r#"["NOTICE","x"]"#.to_owned(), "Notice(\"x\")"),
            (r#"["AUTH","x"]"#.to_owned(), "Auth(\"x\")"),
            (r#"["NEG-MSG","s","61ff"]"#.to_owned(), "message: [97, 255]"),
            (r#"["NEG-ERR","s","blocked"]"#.to_owned(), "reason: \"blocked\""),
            (r#"["COUNT","s",{"count":1}]"#.to_owned(), "Other"),
        ] {
            assert!(seen(&text).contains(expected), "{text}: {}", seen(&text));
        }
        for none in [
            "",
            "{}",
            "[]",
            "[1]",
            "[\"EVENT\"]",
            "[\"EVENT\",1,{}]",
            "[\"OK\",\"a\",true,\"\"]",
            "[\"AUTH\",{}]",
            "[\"NEG-MSG\",\"s\",\"6\"]",
            "[\"NEG-MSG\",\"s\",1]",
            "\u{0}\u{1}",
        ] {
            assert!(parse(none).is_none(), "{none}");
        }
    }
}
