//! Reads the JSON of a schema.

use regex_lite::{Regex, RegexBuilder};
use serde_json::{Map, Value};

use super::{
    MAX_NODES, MAX_PATTERN_BYTES, MAX_PATTERNS, Node, PATTERN_PROGRAM_BYTES, Place, REMARKS,
    SchemaError, TYPES, Type,
};

#[derive(Default)]
pub(super) struct Parser {
    nodes: usize,
    patterns: usize,
}

impl Parser {
    pub fn node(&mut self, value: &Value, place: &Place<'_>) -> Result<Node, SchemaError> {
        self.nodes += 1;
        if self.nodes > MAX_NODES {
            return Err(SchemaError(format!("it has more than {MAX_NODES} nested schemas")));
        }
        let keywords = match value {
            Value::Bool(fits) => return Ok(Node { is_never: !fits, ..Node::default() }),
            Value::Object(keywords) => keywords,
            _ => return Err(SchemaError(format!("{place}: want a schema"))),
        };
        let mut node = Node::default();
        for (keyword, value) in keywords {
            self.keyword(&mut node, keyword, value, &Place::Key(place, keyword))?;
        }
        Ok(node)
    }

    fn keyword(
        &mut self,
        node: &mut Node,
        keyword: &str,
        value: &Value,
        place: &Place<'_>,
    ) -> Result<(), SchemaError> {
        let invalid = |want: &str| SchemaError(format!("{place}: want {want}"));
        let whole = || value.as_u64().ok_or_else(|| invalid("a whole number"));
        let number = || value.as_f64().ok_or_else(|| invalid("a number"));
        match keyword {
            "type" => node.types = Some(types(value).ok_or_else(|| invalid("JSON type names"))?),
            "enum" => {
                node.one_of.push(value.as_array().ok_or_else(|| invalid("an array"))?.clone());
            }
            "const" => node.one_of.push(vec![value.clone()]),
            "anyOf" => {
                let schemas = value.as_array().ok_or_else(|| invalid("an array of schemas"))?;
                for (at, schema) in schemas.iter().enumerate() {
                    node.any_of.push(self.node(schema, &Place::At(place, at))?);
                }
            }
            "properties" => {
                for (key, schema) in object(value).ok_or_else(|| invalid("a table of schemas"))? {
                    let schema = self.node(schema, &Place::Key(place, key))?;
                    node.properties.insert(key.clone(), schema);
                }
            }
            "required" => {
                node.required = texts(value).ok_or_else(|| invalid("an array of strings"))?;
            }
            "additionalProperties" => node.others = Some(Box::new(self.node(value, place)?)),
            "items" => node.items = Some(Box::new(self.node(value, place)?)),
            "minItems" => node.count.least = Some(whole()?),
            "maxItems" => node.count.max = Some(whole()?),
            "uniqueItems" => {
                node.is_unique = value.as_bool().ok_or_else(|| invalid("true or false"))?;
            }
            "minLength" => node.length.least = Some(whole()?),
            "maxLength" => node.length.max = Some(whole()?),
            "pattern" => {
                let text = value.as_str().ok_or_else(|| invalid("a regular expression"))?;
                node.pattern = Some(self.pattern(text, place)?);
            }
            "format" if value == "public-key" => node.is_key = true,
            "format" => return Err(invalid("\"public-key\"")),
            "minimum" => node.range.least = Some(number()?),
            "maximum" => node.range.max = Some(number()?),
            "exclusiveMinimum" => node.range.above = Some(number()?),
            "exclusiveMaximum" => node.range.below = Some(number()?),
            remark if REMARKS.contains(&remark) => {}
            _ => {
                return Err(SchemaError(format!("{place}: unsupported keyword")));
            }
        }
        Ok(())
    }

    fn pattern(&mut self, text: &str, place: &Place<'_>) -> Result<Regex, SchemaError> {
        self.patterns += 1;
        if self.patterns > MAX_PATTERNS || text.len() > MAX_PATTERN_BYTES {
            return Err(SchemaError(format!(
                "{place}: more than {MAX_PATTERNS} patterns, or one of more than \
                 {MAX_PATTERN_BYTES} bytes"
            )));
        }
        let pattern = RegexBuilder::new(text).size_limit(PATTERN_PROGRAM_BYTES).build();
        pattern.map_err(|error| SchemaError(format!("{place}: {error}")))
    }
}

fn types(value: &Value) -> Option<Vec<Type>> {
    let named = |name: &Value| {
        let name = name.as_str()?;
        TYPES.iter().find(|(known, ..)| *known == name).map(|(_, found, _)| *found)
    };
    match value {
        Value::Array(names) => names.iter().map(named).collect(),
        name => named(name).map(|found| vec![found]),
    }
}

fn texts(value: &Value) -> Option<Vec<String>> {
    value.as_array()?.iter().map(|text| text.as_str().map(str::to_owned)).collect()
}

fn object(value: &Value) -> Option<&Map<String, Value>> {
    value.as_object()
}
