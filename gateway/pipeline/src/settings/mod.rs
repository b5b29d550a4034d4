//! Declares a section of the configuration. From one declaration follow the struct, its defaults, the checks of
//! its values, `config/default.toml` and the table in `docs/reference/settings.md`.

pub mod checks;
mod unit;

use checks::Check;
pub use unit::Unit;

/// 100 years. More is probably a typing error.
pub const CENTURY_S: i128 = 3_153_600_000;
/// A petabyte. More is probably a typing error.
pub const MAX_BYTES: i128 = 1_000_000_000_000_000;

pub struct Section {
    pub name: &'static str,
    /// `[[name]]` instead of `[name]`.
    pub list: bool,
    /// The lines of its doc comment.
    pub doc: &'static [&'static str],
    pub keys: &'static [Key],
    /// For a list: some tables in TOML.
    pub example: &'static str,
}

pub struct Key {
    pub name: &'static str,
    /// The lines of its doc comment.
    pub doc: &'static [&'static str],
    pub form: Form,
    /// Only in lists: whether it must be set.
    pub required: bool,
}

/// The allowed values of a key.
pub enum Form {
    Switch,
    /// A whole number; both limits are allowed.
    Number(i128, i128),
    /// A number of this unit, or a text with another unit, like `"500MB"`.
    Amount(Unit, i128, i128),
    /// A list of whole numbers.
    Numbers(i128, i128),
    /// A string that the check accepts.
    Text(Check),
    /// A list of strings that the check accepts.
    Texts(Check),
    /// One of these words, or a string or a list of strings that the check accepts.
    WordOrTexts(&'static [&'static str], Check),
    /// A list of the URLs of relays.
    Relays,
    /// A list of public keys.
    PublicKeys,
    /// A NIP-01 filter.
    Filter,
    Table(&'static [Key]),
}

impl Section {
    pub fn key(&self, name: &str) -> Option<&'static Key> {
        self.keys.iter().find(|key| key.name == name)
    }

    /// `[relay]` or `[[route]]`.
    pub fn header(&self) -> String {
        if self.list { format!("[[{}]]", self.name) } else { format!("[{}]", self.name) }
    }
}

/// Declares the struct of a section, with its [`Section`] as the constant `SECTION`. Doc comments are for users.
///
/// A key of a table, `["name"]`, is `name: Type = default, Form;`. A key of a list of tables, `[["name"]]`, is
/// `name: Type, Form;`, and is required unless `#[serde(default)]` precedes it.
#[macro_export]
macro_rules! section {
    (
        $(#[doc = $doc:literal])* $(#[derive($($derive:ident),*)])? $type:ident [[$name:literal]] {
            $($(#[doc = $key_doc:literal])+ $(#[serde $serde:tt])? $key:ident: $key_type:ty, $form:expr;)*
        }
        example = $example:literal
    ) => {
        $(#[doc = $doc])*
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize $($(, $derive)*)?)]
        #[serde(deny_unknown_fields)]
        pub struct $type {
            $($(#[doc = $key_doc])+ $(#[serde $serde])? pub $key: $key_type,)*
        }

        $crate::section!(@describe $type, $name, true, $example, [$($doc),*],
            $($key, [$($key_doc),+], $form, stringify!($($serde)?).is_empty();)*);
    };
    (
        $(#[doc = $doc:literal])* $(#[derive($($derive:ident),*)])? $type:ident [$name:literal] {
            $($(#[doc = $key_doc:literal])+ $key:ident: $key_type:ty = $default:expr, $form:expr;)*
        }
    ) => {
        $(#[doc = $doc])*
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize $($(, $derive)*)?)]
        #[serde(default, deny_unknown_fields)]
        pub struct $type {
            $($(#[doc = $key_doc])+ pub $key: $key_type,)*
        }

        impl Default for $type {
            fn default() -> Self {
                Self { $($key: $default,)* }
            }
        }

        $crate::section!(@describe $type, $name, false, "", [$($doc),*],
            $($key, [$($key_doc),+], $form, false;)*);
    };
    (
        @describe $type:ident, $name:literal, $list:literal, $example:literal, $doc:tt,
        $($key:ident, $key_doc:tt, $form:expr, $required:expr;)*
    ) => {
        impl $type {
            pub const SECTION: $crate::settings::Section = {
                use $crate::settings::{Form::*, Key, Section};
                let keys = &[$(
                    Key { name: stringify!($key), doc: &$key_doc, form: $form, required: $required },
                )*];
                Section { name: $name, list: $list, doc: &$doc, keys, example: $example }
            };
        }
    };
}
