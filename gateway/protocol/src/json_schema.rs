//! JSON schemas of the types that have a serialization of their own. All are strings.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::{EventId, PublicKey, TopicName, network::Network};

macro_rules! strings {
    ($($type:ident),+) => {$(
        impl JsonSchema for $type {
            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(generator: &mut SchemaGenerator) -> Schema {
                String::json_schema(generator)
            }
        }
    )+};
}

strings!(EventId, Network, PublicKey, TopicName);
