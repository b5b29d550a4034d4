//! Validates a plugin's `[config]` against its JSON Schema. Supports the subset that settings need.
//!
//! Does not use a JSON Schema crate, because schemas come from untrusted plugins. Other features of such
//! crates, above all references, let a short schema cause endless work, and the smallest crate brings seven
//! dependencies. An unknown keyword is an error, because ignoring it would skip a rule silently.

mod parser;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use nostr_gateway_protocol::PublicKey;
use regex_lite::Regex;
use serde_json::{Map, Value};

use crate::sanitize::one_line;
use parser::Parser;

/// Maximum size of a schema, in bytes, and of schemas nested in it.
const MAX_BYTES: usize = 64 * 1024;
const MAX_NODES: usize = 1_000;

/// Limits for regular expressions: their number, their length and their compiled size.
const MAX_PATTERNS: usize = 32;
const MAX_PATTERN_BYTES: usize = 256;
const PATTERN_PROGRAM_BYTES: usize = 32 * 1024;

/// Maximum number of errors reported at once, and length of their text in bytes: it quotes the schema.
const MAX_ERRORS: usize = 5;
const MAX_ERROR_BYTES: usize = 2_048;

/// Keywords that do not affect validation.
const REMARKS: &[&str] = &[
    "$schema",
    "$id",
    "$comment",
    "title",
    "description",
    "default",
    "examples",
    "deprecated",
    "writeOnly",
];

/// A parsed schema.
pub struct Schema(Node);

/// An error in a schema, or in a value that it does not allow. Begins with the position, if it has one.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", one_line(.0, MAX_ERROR_BYTES))]
pub struct SchemaError(String);

#[derive(Default)]
struct Node {
    /// The schema `false`, which allows nothing.
    is_never: bool,
    types: Option<Vec<Type>>,
    /// The values that `enum` allows, and the one of `const`.
    one_of: Vec<Vec<Value>>,
    any_of: Vec<Node>,
    properties: BTreeMap<String, Node>,
    required: Vec<String>,
    others: Option<Box<Node>>,
    items: Option<Box<Node>>,
    count: Bounds,
    is_unique: bool,
    length: Bounds,
    pattern: Option<Regex>,
    /// `"format": "public-key"`.
    is_key: bool,
    range: Range,
}

#[derive(Default)]
struct Bounds {
    least: Option<u64>,
    max: Option<u64>,
}

#[derive(Default)]
struct Range {
    least: Option<f64>,
    max: Option<f64>,
    above: Option<f64>,
    below: Option<f64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Type {
    Null,
    Boolean,
    Integer,
    Number,
    String,
    Array,
    Object,
}

const TYPES: &[(&str, Type, &str)] = &[
    ("null", Type::Null, "null"),
    ("boolean", Type::Boolean, "true or false"),
    ("integer", Type::Integer, "a whole number"),
    ("number", Type::Number, "a number"),
    ("string", Type::String, "a string"),
    ("array", Type::Array, "an array"),
    ("object", Type::Object, "a table"),
];

impl Type {
    fn is_of(self, value: &Value) -> bool {
        match (self, value) {
            (Self::Null, Value::Null)
            | (Self::Boolean, Value::Bool(_))
            | (Self::Number, Value::Number(_))
            | (Self::String, Value::String(_))
            | (Self::Array, Value::Array(_))
            | (Self::Object, Value::Object(_)) => true,
            (Self::Integer, Value::Number(number)) => {
                number.is_i64() || number.is_u64() || number.as_f64().is_some_and(is_whole)
            }
            _ => false,
        }
    }

    fn named(self) -> &'static str {
        TYPES.iter().find(|(_, known, _)| *known == self).map_or("", |(_, _, name)| name)
    }
}

fn is_whole(number: f64) -> bool {
    number.is_finite() && number.fract() == 0.0
}

impl Schema {
    /// Parses a schema.
    ///
    /// # Errors
    /// When it is not JSON, too large, or has an unknown keyword.
    pub fn parse(text: &[u8]) -> Result<Self, SchemaError> {
        if text.len() > MAX_BYTES {
            return Err(SchemaError(format!("it is larger than {MAX_BYTES} bytes")));
        }
        let decoded = nostr_gateway_sys::text_encoding::decode(text);
        let value: Value = serde_json::from_slice(decoded.as_ref().map_or(text, String::as_bytes))
            .map_err(|error| SchemaError(format!("invalid JSON: {error}")))?;
        let mut parser = Parser::default();
        parser.node(&value, &Place::Root("#")).map(Self)
    }

    /// Validates `[config]`.
    ///
    /// # Errors
    /// Names invalid values and what is allowed there, up to a few.
    pub fn check(&self, config: &Value) -> Result<(), SchemaError> {
        let mut mistakes = Vec::new();
        self.0.check(config, &Place::Root("config"), &mut mistakes);
        mistakes.truncate(MAX_ERRORS);
        if mistakes.is_empty() { Ok(()) } else { Err(SchemaError(mistakes.join("; "))) }
    }

    /// Converts the public keys in `[config]` to lowercase hex, so that no plugin has to decode NIP-19.
    pub fn decode_keys(&self, config: &mut BTreeMap<String, Value>) {
        config.iter_mut().for_each(|(name, value)| self.0.decode_field(name, value));
    }
}

/// Position in a document, like `config.words[3]`.
enum Place<'a> {
    Root(&'static str),
    Key(&'a Place<'a>, &'a str),
    At(&'a Place<'a>, usize),
}

impl fmt::Display for Place<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root(name) => f.write_str(name),
            Self::At(list, index) => write!(f, "{list}[{index}]"),
            Self::Key(table, key) => {
                let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '$');
                if !key.is_empty() && key.chars().all(plain) {
                    return write!(f, "{table}.{key}");
                }
                write!(f, "{table}.{:?}", one_line(key, 64))
            }
        }
    }
}

impl Node {
    fn check(&self, value: &Value, place: &Place<'_>, mistakes: &mut Vec<String>) {
        if mistakes.len() >= MAX_ERRORS {
            return;
        }
        let mut want = |what: fmt::Arguments<'_>| mistakes.push(format!("{place}: want {what}"));
        if self.is_never {
            mistakes.push(format!("{place}: unknown setting"));
            return;
        }
        if let Some(types) = &self.types
            && !types.iter().any(|wanted| wanted.is_of(value))
        {
            let names: Vec<_> = types.iter().map(|wanted| wanted.named()).collect();
            want(format_args!("{}", names.join(" or ")));
            return;
        }
        if let Some(allowed) = self.one_of.iter().find(|allowed| !allowed.contains(value)) {
            let texts: Vec<_> = allowed.iter().take(20).map(Value::to_string).collect();
            want(format_args!("one of {}", texts.join(", ")));
            return;
        }
        match value {
            Value::String(text) => {
                let length = text.chars().count() as u64;
                self.length.check(length, "characters", &mut want);
                if let Some(pattern) = self.pattern.as_ref().filter(|p| !p.is_match(text)) {
                    want(format_args!("a string that matches {}", pattern.as_str()));
                }
                if self.is_key && PublicKey::from_text(text).is_none() {
                    want(format_args!("a public key: npub1… or 64 hex digits, never an nsec"));
                }
            }
            Value::Number(number) => {
                self.range.check(number.as_f64().unwrap_or(f64::NAN), &mut want);
            }
            Value::Array(items) => {
                self.count.check(items.len() as u64, "entries", &mut want);
                let mut seen = BTreeSet::new();
                if self.is_unique && !items.iter().all(|item| seen.insert(item.to_string())) {
                    want(format_args!("unique entries"));
                }
                for (at, item) in items.iter().enumerate() {
                    if let Some(schema) = &self.items {
                        schema.check(item, &Place::At(place, at), mistakes);
                    }
                }
            }
            Value::Object(table) => self.check_table(table, place, mistakes),
            Value::Null | Value::Bool(_) => {}
        }
        self.check_any(value, place, mistakes);
    }

    fn check_table(
        &self,
        table: &Map<String, Value>,
        place: &Place<'_>,
        mistakes: &mut Vec<String>,
    ) {
        for key in self.required.iter().filter(|key| !table.contains_key(*key)) {
            mistakes.push(format!("{}: missing", Place::Key(place, key)));
        }
        for (key, value) in table {
            let schema = self.properties.get(key).or(self.others.as_deref());
            if let Some(schema) = schema {
                schema.check(value, &Place::Key(place, key), mistakes);
            }
        }
    }

    fn decode_keys(&self, value: &mut Value) {
        match (&mut *value, &self.items) {
            (Value::String(text), _) if self.is_key => {
                if let Some(key) = PublicKey::from_text(text) {
                    *text = key.to_string();
                }
            }
            (Value::Array(items), Some(schema)) => {
                items.iter_mut().for_each(|item| schema.decode_keys(item));
            }
            (Value::Object(table), _) => {
                table.iter_mut().for_each(|(name, field)| self.decode_field(name, field));
            }
            _ => {}
        }
        self.any_of.iter().for_each(|schema| schema.decode_keys(value));
    }

    fn decode_field(&self, name: &str, value: &mut Value) {
        if let Some(schema) = self.properties.get(name).or(self.others.as_deref()) {
            schema.decode_keys(value);
        }
    }

    /// Checks `anyOf`. If no schema allows the value, the errors are those of the first one.
    fn check_any(&self, value: &Value, place: &Place<'_>, mistakes: &mut Vec<String>) {
        let mut first = None;
        for schema in &self.any_of {
            let mut found = Vec::new();
            schema.check(value, place, &mut found);
            if found.is_empty() {
                return;
            }
            first.get_or_insert(found);
        }
        mistakes.extend(first.into_iter().flatten());
    }
}

impl Bounds {
    fn check(&self, number: u64, what: &str, want: &mut impl FnMut(fmt::Arguments<'_>)) {
        if let Some(least) = self.least.filter(|least| number < *least) {
            want(format_args!("at least {least} {what}"));
        }
        if let Some(max) = self.max.filter(|max| number > *max) {
            want(format_args!("at most {max} {what}"));
        }
    }
}

impl Range {
    fn check(&self, number: f64, want: &mut impl FnMut(fmt::Arguments<'_>)) {
        if let Some(least) = self.least.filter(|least| number < *least) {
            want(format_args!("{least} or more"));
        }
        if let Some(max) = self.max.filter(|max| number > *max) {
            want(format_args!("{max} or less"));
        }
        if let Some(above) = self.above.filter(|above| number <= *above) {
            want(format_args!("more than {above}"));
        }
        if let Some(below) = self.below.filter(|below| number >= *below) {
            want(format_args!("less than {below}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn checked(schema: Value, config: Value) -> Result<(), String> {
        let schema = Schema::parse(schema.to_string().as_bytes()).unwrap();
        schema.check(&config).map_err(|error| error.to_string())
    }

    fn blocklist() -> Value {
        json!({
            "$schema": "https://json-schema.org/draft/2020-12/schema",
            "type": "object",
            "properties": {
                "authors": {
                    "description": "public keys",
                    "type": "array",
                    "uniqueItems": true,
                    "maxItems": 3,
                    "items": {"type": "string", "pattern": "^[0-9a-f]{4}$"},
                },
                "words": {"type": "array", "items": {"type": "string", "minLength": 2}},
                "mode": {"enum": ["any", "all"]},
                "rate": {"type": "integer", "minimum": 1, "exclusiveMaximum": 10},
                "limits": {"type": "object", "additionalProperties": {"type": "number"}},
                "either": {"anyOf": [{"type": "string"}, {"type": "array", "minItems": 1}]},
            },
            "required": ["words"],
            "additionalProperties": false,
        })
    }

    #[test]
    fn a_valid_configuration_is_accepted() {
        let full = json!({
            "authors": ["00ff"], "words": ["ab"], "mode": "all", "rate": 9,
            "limits": {"x": 1.5}, "either": ["x"],
        });
        assert_eq!(checked(blocklist(), full), Ok(()));
        assert_eq!(checked(blocklist(), json!({"words": [], "either": "x", "rate": 2.0})), Ok(()));
    }

    #[test]
    fn errors_name_their_position() {
        for (config, expected) in [
            (json!({"words": ["ab", 3]}), "config.words[1]: want a string"),
            (json!({"words": ["a"]}), "config.words[0]: want at least 2 characters"),
            (json!({}), "config.words: missing"),
            (json!({"words": [], "wrods": []}), "config.wrods: unknown setting"),
            (json!({"words": [], "a b": 1}), "config.\"a b\": unknown setting"),
            (
                json!({"words": [], "authors": ["xyz"]}),
                "config.authors[0]: want a string that matches ^[0-9a-f]{4}$",
            ),
            (
                json!({"words": [], "authors": ["0000", "0000"]}),
                "config.authors: want unique entries",
            ),
            (json!({"words": [], "mode": "none"}), "config.mode: want one of \"any\", \"all\""),
            (json!({"words": [], "rate": 10}), "config.rate: want less than 10"),
            (json!({"words": [], "rate": 0}), "config.rate: want 1 or more"),
            (json!({"words": [], "rate": 1.5}), "config.rate: want a whole number"),
            (json!({"words": [], "limits": {"x": "1"}}), "config.limits.x: want a number"),
            (json!({"words": [], "either": 3}), "config.either: want a string"),
            (
                json!({"words": 1, "mode": 2}),
                "config.mode: want one of \"any\", \"all\"; config.words: want an array",
            ),
        ] {
            assert_eq!(checked(blocklist(), config), Err(expected.to_owned()));
        }
        let many = json!({"words": [0, 1, 2, 3, 4, 5, 6, 7]});
        assert_eq!(checked(blocklist(), many).unwrap_err().matches("want").count(), MAX_ERRORS);
        let many = json!({"required": ["a", "b", "c", "d", "e", "f", "g"]});
        assert_eq!(checked(many, json!({})).unwrap_err().matches("missing").count(), MAX_ERRORS);
    }

    #[test]
    fn const_and_enum_both_apply() {
        for schema in [json!({"const": 1, "enum": [1, 2]}), json!({"const": 1, "enum": [2]})] {
            assert!(checked(schema, json!(2)).is_err());
        }
        assert_eq!(checked(json!({"const": 1, "enum": [1, 2]}), json!(1)), Ok(()));
    }

    #[test]
    fn unsupported_schemas_are_rejected() {
        let error = |text: &str| match Schema::parse(text.as_bytes()) {
            Err(error) => error.to_string(),
            Ok(_) => panic!("{text}"),
        };
        assert!(error("{").starts_with("invalid JSON: "));
        assert_eq!(error("3"), "#: want a schema");
        assert_eq!(
            error(r##"{"properties": {"a": {"$ref": "#"}}}"##),
            "#.properties.a.$ref: unsupported keyword"
        );
        assert_eq!(error(r#"{"type": "text"}"#), "#.type: want JSON type names");
        assert_eq!(error(r#"{"minItems": -1}"#), "#.minItems: want a whole number");
        assert!(error(r#"{"pattern": "("}"#).starts_with("#.pattern: "));
        assert!(error(r#"{"pattern": "(a{100}){100}"}"#).starts_with("#.pattern: "));
        let deep = format!("{}true{}", r#"{"items":"#.repeat(120), "}".repeat(120));
        assert!(Schema::parse(deep.as_bytes()).is_ok());
        let many: Vec<Value> = (0..MAX_NODES).map(|_| json!(true)).collect();
        let many = json!({ "anyOf": many }).to_string();
        assert_eq!(error(&many), "it has more than 1000 nested schemas");
        assert_eq!(error(&" ".repeat(MAX_BYTES + 1)), "it is larger than 65536 bytes");
    }
}
