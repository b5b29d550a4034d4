//! `nostr-gateway plugin new`: creates a plugin project that builds and has tests.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use clap::{Args, ValueEnum};
use serde_json::json;

use super::{CommandFailure, CommandOutput, Output, sdk};
use crate::{pipeline::settings::checks::is_plugin_id, plugins::package::manifest::Manifest};

#[derive(Debug, Args)]
pub struct NewArgs {
    /// Name of the plugin: lowercase letters, digits and hyphens
    #[arg(value_name = "NAME")]
    name: String,
    /// Programming language
    #[arg(long, value_name = "LANGUAGE", value_enum, default_value_t = Language::Rust)]
    lang: Language,
    /// What the plugin decides: which events are accepted, which topics they get, or when secrets are rotated
    #[arg(long, value_name = "WORLD", value_enum, default_value_t = Template::EventFilter)]
    world: Template,
    /// The folder to create; it must not exist [default: NAME]
    #[arg(long, value_name = "PATH")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    pub output: Output,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Language {
    Rust,
    #[value(alias = "javascript")]
    Js,
    #[value(alias = "typescript")]
    Ts,
    Python,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Template {
    EventFilter,
    TopicPolicy,
    SecretRotation,
}

/// Placeholder for the plugin's name in the template files.
const NAME: &str = "NAME";

macro_rules! template {
    ($world:literal) => {
        &[
            ("plugin.toml", include_str!(concat!("template/", $world, "/plugin.toml.in"))),
            (
                "config.schema.json",
                include_str!(concat!("template/", $world, "/config.schema.json")),
            ),
            ("src/lib.rs", include_str!(concat!("template/", $world, "/lib.rs.in"))),
            ("events.jsonl", include_str!(concat!("template/", $world, "/events.jsonl"))),
            ("golden.txt", include_str!(concat!("template/", $world, "/golden.txt"))),
        ]
    };
}

const COMMON: &[(&str, &str)] = &[
    ("Cargo.toml", include_str!("template/Cargo.toml.in")),
    (".gitignore", include_str!("template/gitignore")),
];

/// A plugin cannot have the name of the SDK's package.
const SDK_PACKAGE: &str = "nostr-gateway-plugin";

/// The name of the example plugins in other languages, and the placeholder for the path of their source file.
const EXAMPLE: &str = "mentions";
const SOURCE: &str = "source";

macro_rules! example {
    ($folder:literal, $source:literal: $($name:literal),* $(,)?) => {
        &[
            (SOURCE, example!(text $folder, $source)),
            $(($name, example!(text $folder, $name)),)*
        ]
    };
    (text $folder:literal, $name:literal) => {
        include_str!(concat!("../../../../plugins/examples/", $folder, "/", $name))
    };
}

const JAVASCRIPT: &[(&str, &str)] = example!(
    "javascript", "mentions.js": "_glue/build.mjs", "_glue/console.ts", "_glue/entry.ts",
    "_glue/events.ts", "_glue/tasks.ts", "_glue/web.ts",
    ".npmrc", "package.json", "package-lock.json", "plugin.toml", "tsconfig.json",
    "wit/world.wit",
);

/// Replaces the first file of [`JAVASCRIPT`]; the others are shared.
const TYPESCRIPT: &[(&str, &str)] = example!("typescript", "mentions.ts":);

const PYTHON: &[(&str, &str)] = example!(
    "python", "mentions.py": "_entry.py", "_fetch.py", "requirements.txt", "plugin.toml",
    "wit/world.wit",
);

/// Test events and expected output for these examples.
const EXPECTED: &[(&str, &str)] = &[
    (".gitignore", include_str!("template/mentions/gitignore")),
    ("events.jsonl", include_str!("template/mentions/events.jsonl")),
    ("golden.txt", include_str!("template/mentions/golden.txt")),
];

impl Template {
    const fn files(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::EventFilter => template!("event-filter"),
            Self::TopicPolicy => template!("topic-policy"),
            Self::SecretRotation => template!("secret-rotation"),
        }
    }
}

pub(super) fn new(args: &NewArgs) -> Result<CommandOutput, CommandFailure> {
    let name = args.name.as_str();
    if !is_plugin_id(name) || name == SDK_PACKAGE || !has_no_empty_part(name) {
        return Err(CommandFailure(format!(
            "{name:?} is not a valid plugin name: use 1 to 64 lowercase letters, digits and single \
             hyphens, and start with a letter"
        )));
    }
    if args.lang != Language::Rust && args.world != Template::EventFilter {
        return Err(CommandFailure(
            "this language has only a template for event filters; see \
             docs/reference/plugin-languages.md"
                .to_owned(),
        ));
    }
    let dir = args.dir.clone().unwrap_or_else(|| PathBuf::from(name));
    let files = match args.lang {
        Language::Rust => of_rust(name, args.world),
        Language::Js => of_example(name, JAVASCRIPT, &format!("{name}.js")),
        Language::Ts => {
            of_example(name, &[TYPESCRIPT, &JAVASCRIPT[1..]].concat(), &format!("{name}.ts"))
        }
        Language::Python => of_example(name, PYTHON, &format!("{}.py", name.replace('-', "_"))),
    };
    let add = format!("plugin add .{}", grant_flags(&files));
    write_all(&dir, files)
        .map_err(|error| CommandFailure(format!("{}: {error}", dir.display())))?;
    let shown = dir.display();
    let own_tests = match args.lang {
        Language::Rust => "cargo test                     # runs its tests natively\n",
        Language::Js | Language::Ts | Language::Python => "",
    };
    let text = format!(
        "created {shown}. Next steps:\n\ncd {shown}\n{own_tests}\
         nostr-gateway plugin build     # builds {name}.wasm\n\
         nostr-gateway plugin test      # runs it on events.jsonl\n\
         nostr-gateway {add:<16} # installs it\n"
    );
    Ok(CommandOutput { json: json!({ "name": name, "dir": dir }), text })
}

/// The flags of `plugin add` that allow all capabilities of the manifest.
fn grant_flags(files: &[(String, String)]) -> String {
    let manifest = files.iter().find(|(path, _)| path == "plugin.toml");
    let manifest = manifest.and_then(|(_, text)| Manifest::parse(text).ok());
    let linked = manifest.map(|manifest| manifest.linked()).unwrap_or_default();
    let needed = linked.iter().filter(|capability| capability.needs_grant);
    needed.map(|capability| format!(" --grant {}", capability.name)).collect()
}

/// Cargo derives the name of the library from it.
fn has_no_empty_part(name: &str) -> bool {
    name.split('-').all(|part| !part.is_empty())
}

/// Paths in the folder and their contents.
type Files = Vec<(String, String)>;

fn of_rust(name: &str, world: Template) -> Files {
    let named = |(path, text): &(&str, &str)| ((*path).to_owned(), text.replace(NAME, name));
    let own = COMMON.iter().chain(world.files()).map(named);
    let sdk = sdk::files().map(|(path, text)| (format!("sdk/{path}"), text));
    let lock = ("Cargo.lock".to_owned(), sdk::LOCK.to_owned());
    own.chain(sdk).chain([lock]).collect()
}

/// The example in another language, with the plugin's own name.
fn of_example(name: &str, files: &[(&str, &str)], source: &str) -> Files {
    let named = |(path, text): &(&str, &str)| match *path {
        SOURCE => (source.to_owned(), (*text).to_owned()),
        "wit/world.wit" => {
            ((*path).to_owned(), text.replace(&format!("examples:{EXAMPLE}"), "my:plugin"))
        }
        // In all other files, the word is only used as the name.
        _ => ((*path).to_owned(), text.replace(EXAMPLE, name)),
    };
    let interface = sdk::interface().iter();
    let interface = interface
        .map(|(file, text)| (format!("wit/deps/nostr-gateway/{file}"), (*text).to_owned()));
    let expected = EXPECTED.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned()));
    files.iter().map(named).chain(interface).chain(expected).collect()
}

fn write_all(dir: &Path, files: Files) -> io::Result<()> {
    if dir.exists() {
        return Err(io::Error::other("it already exists"));
    }
    for (path, text) in files {
        let path = dir.join(path);
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        fs::write(path, text)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::test_run::{TestQuery, parse};

    #[test]
    fn the_next_steps_grant_what_the_template_uses() {
        assert_eq!(grant_flags(&of_rust("a", Template::EventFilter)), " --grant hiding");
        assert_eq!(grant_flags(&of_example("a", PYTHON, "a.py")), " --grant hiding");
        assert_eq!(grant_flags(&of_rust("a", Template::SecretRotation)), "");
    }

    #[test]
    fn each_template_has_a_valid_manifest_and_events() {
        for world in [Template::EventFilter, Template::TopicPolicy, Template::SecretRotation] {
            let dir = tempfile::tempdir().unwrap();
            let dir = dir.path().join("new");
            write_all(&dir, of_rust("my-plugin", world)).unwrap();
            let manifest = Manifest::read(&dir.join("plugin.toml")).unwrap();
            assert_eq!(
                (manifest.id.as_str(), manifest.file.as_str()),
                ("my-plugin", "my-plugin.wasm")
            );
            let value = world.to_possible_value().unwrap();
            assert_eq!(manifest.world.name(), value.get_name());
            let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
            assert!(!read("src/lib.rs").contains(NAME) && !read("Cargo.toml").contains(NAME));
            let asked = parse(&read("events.jsonl"), manifest.world).unwrap();
            assert_eq!(asked.len(), read("golden.txt").lines().count());
            assert!(dir.join("sdk/wit/types.wit").is_file());
            // The events have real signatures, so they can also be published.
            assert!(asked.iter().all(|asked| match &asked.query {
                TestQuery::Event { event, .. } => event.sig != [0; 64],
                _ => true,
            }));
            assert!(write_all(&dir, Vec::new()).is_err(), "existing folders are not overwritten");
        }
    }

    #[test]
    fn examples_in_other_languages_get_the_plugins_name() {
        for (files, source) in [(JAVASCRIPT, "a-b.js"), (PYTHON, "a_b.py")] {
            let files = of_example("a-b", files, source);
            let text = |name: &str| &files.iter().find(|(path, _)| path == name).unwrap().1;
            let manifest = Manifest::parse(text("plugin.toml")).unwrap();
            assert_eq!((manifest.id.as_str(), manifest.file.as_str()), ("a-b", "a-b.wasm"));
            assert!(text(source).contains("evaluate"));
            assert!(text("wit/deps/nostr-gateway/types.wit").contains("record event"));
            assert!(text("wit/world.wit").contains("package my:plugin;"));
            let asked = parse(text("events.jsonl"), manifest.world).unwrap();
            assert_eq!(asked.len(), text("golden.txt").lines().count());
        }
        let package = of_example("a-b", JAVASCRIPT, "a-b.js");
        let package = &package.iter().find(|(path, _)| path == "package.json").unwrap().1;
        assert!(package.contains("build.mjs a-b.wasm"), "{package}");
    }

    #[test]
    fn names_must_be_valid_for_crates_and_folders() {
        let refused = |name: &str| {
            let (lang, world) = (Language::Rust, Template::EventFilter);
            let args = NewArgs {
                name: name.to_owned(),
                lang,
                world,
                dir: None,
                output: Output::default(),
            };
            new(&args).err().unwrap().0
        };
        for name in ["", "../x", "Big", "a--b", "a-", "1a", "nostr-gateway-plugin"] {
            assert!(refused(name).contains("not a valid plugin name"), "{name}");
        }
    }
}
