//! Tells which settings of a plugin may be secret. The web page does not show them, and packages leave them out.

use serde_json::Value;

use super::settings::field_schema;

/// Parts of names whose texts count as secret, because few schemas mark their secrets.
const SECRET_NAMES: [&str; 11] = [
    "authorization",
    "bearer",
    "credential",
    "key",
    "macaroon",
    "passphrase",
    "passwd",
    "password",
    "salt",
    "secret",
    "token",
];

/// Whether the value, or a part of it, may be secret.
pub fn is_secret(name: &str, schema: &Value, value: &Value) -> bool {
    let mut alternatives = schema["anyOf"].as_array().into_iter().flatten();
    if schema["writeOnly"] == true || alternatives.any(|schema| is_secret(name, schema, value)) {
        return true;
    }
    match value {
        Value::String(text) => {
            text.to_lowercase().contains("nsec1")
                || schema["format"] != "public-key"
                    && schema["writeOnly"] != false
                    && (is_secret_name(name) || is_url_with_secret(text))
        }
        Value::Array(list) => list.iter().any(|entry| is_secret(name, &schema["items"], entry)),
        Value::Object(table) => table.iter().any(|(key, value)| {
            is_secret(&format!("{name}.{key}"), field_schema(schema, key), value)
        }),
        _ => false,
    }
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_lowercase().replace("pubkey", "").replace("keyword", "");
    SECRET_NAMES.iter().any(|part| name.contains(part))
}

/// Like the address of a database with its password, or of a wallet (NIP-47).
fn is_url_with_secret(text: &str) -> bool {
    url::Url::parse(text).is_ok_and(|url| {
        url.password().is_some() || url.query_pairs().any(|(name, _)| is_secret_name(&name))
    })
}

/// The names of the secrets in a line like `# api_key = "…"`.
pub fn secrets_in_comment(line: &str) -> Vec<String> {
    let table = line
        .trim_start()
        .strip_prefix('#')
        .and_then(|rest| toml_edit::de::from_str::<Value>(rest).ok());
    let paths = secret_paths(&Value::Null, &table.unwrap_or_default(), &[]);
    Vec::from_iter(paths.iter().map(|path| path.join(".")))
}

/// The paths of the secrets in a table of settings. An empty text is none, and a list counts as a whole.
pub fn secret_paths(schema: &Value, table: &Value, path: &[String]) -> Vec<Vec<String>> {
    let mut paths = Vec::new();
    for (key, value) in table.as_object().into_iter().flatten() {
        let path = [path, std::slice::from_ref(key)].concat();
        let field = field_schema(schema, key);
        if value.is_object() && field["writeOnly"] != true && field["anyOf"].is_null() {
            paths.extend(secret_paths(field, value, &path));
        } else if *value != "" && is_secret(&path.join("."), field, value) {
            paths.push(path);
        }
    }
    paths
}
