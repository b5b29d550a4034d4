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

/// A plugin cannot have the name of the SDK's package.
const SDK_PACKAGE: &str = "nostr-gateway-plugin";

/// Paths in the new folder, with the files of a folder in `template/`.
macro_rules! files {
    ($folder:literal: $($path:literal $(= $file:literal)?),* $(,)?) => {
        &[$(($path, files!(text $folder, $($file,)? $path))),*]
    };
    (text $folder:literal, $file:literal $(, $path:literal)?) => {
        include_str!(concat!("template/", $folder, "/", $file))
    };
}

type Embedded = &'static [(&'static str, &'static str)];

/// What a world adds to a project. Its plugin does the same in each language, so all share the settings and the test.
struct WorldFiles {
    shared: Embedded,
    rust: &'static str,
    javascript: &'static str,
    typescript: &'static str,
    python: &'static str,
}

macro_rules! world {
    ($folder:literal) => {
        WorldFiles {
            shared: files!($folder:
                "plugin.toml" = "plugin.toml.in", "config.schema.json", "events.jsonl", "golden.txt"
            ),
            rust: files!(text $folder, "lib.rs.in"),
            javascript: files!(text $folder, "plugin.js"),
            typescript: files!(text $folder, "plugin.ts"),
            python: files!(text $folder, "plugin.py"),
        }
    };
}

const GITIGNORE: &str = include_str!("template/gitignore");

/// What a language needs to build a plugin of any world.
const RUST: Embedded = files!("rust": "Cargo.toml" = "Cargo.toml.in");
const JAVASCRIPT: Embedded = files!("javascript":
    "_glue/build.mjs", "_glue/console.ts", "_glue/entry.ts", "_glue/events.ts", "_glue/settings.ts",
    "_glue/tasks.ts", "_glue/web.ts", ".npmrc", "package.json", "package-lock.json", "tsconfig.json",
    "wit/world.wit" = "world.wit",
);
const PYTHON: Embedded = files!("python":
    "_entry.py", "_fetch.py", "_settings.py", "requirements.txt", "wit/world.wit" = "world.wit",
);

impl Template {
    const fn files(self) -> WorldFiles {
        match self {
            Self::EventFilter => world!("event-filter"),
            Self::TopicPolicy => world!("topic-policy"),
            Self::SecretRotation => world!("secret-rotation"),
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
    let dir = args.dir.clone().unwrap_or_else(|| PathBuf::from(name));
    let files = project(name, args.lang, args.world);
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
         nostr-gateway plugin test      # runs it on events.jsonl; with --watch, after each save\n\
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

fn project(name: &str, language: Language, template: Template) -> Files {
    let world = template.files();
    let (tools, source_path, source) = match language {
        Language::Rust => (RUST, "src/lib.rs".to_owned(), world.rust),
        Language::Js => (JAVASCRIPT, format!("{name}.js"), world.javascript),
        Language::Ts => (JAVASCRIPT, format!("{name}.ts"), world.typescript),
        Language::Python => (PYTHON, format!("{}.py", name.replace('-', "_")), world.python),
    };

    let own = [(source_path.as_str(), source), (".gitignore", GITIGNORE)];
    let named = |(path, text): &(&str, &str)| ((*path).to_owned(), text.replace(NAME, name));
    let mut files = Vec::from_iter(own.iter().chain(tools).chain(world.shared).map(named));

    // Rust has the interface inside its SDK.
    if language == Language::Rust {
        files.extend(sdk::files().map(|(path, text)| (format!("sdk/{path}"), text)));
        files.push(("Cargo.lock".to_owned(), sdk::LOCK.to_owned()));
    } else {
        for (file, text) in sdk::interface() {
            files.push((format!("wit/deps/nostr-gateway/{file}"), (*text).to_owned()));
        }
    }
    files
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
    use std::collections::BTreeMap;

    use super::*;
    use crate::plugins::test_run::{TestQuery, parse};

    #[test]
    fn the_next_steps_grant_what_the_template_uses() {
        let flags = |world| grant_flags(&project("a", Language::Python, world));
        assert_eq!(flags(Template::EventFilter), " --grant hiding");
        assert_eq!(flags(Template::SecretRotation), "");
    }

    #[test]
    fn each_template_has_its_source_a_schema_and_a_test() {
        let sources = [
            (Language::Rust, "src/lib.rs"),
            (Language::Js, "my-plugin.js"),
            (Language::Ts, "my-plugin.ts"),
            (Language::Python, "my_plugin.py"),
        ];
        for &world in Template::value_variants() {
            for (language, source) in sources {
                let files = BTreeMap::from_iter(project("my-plugin", language, world));
                assert!(files.contains_key(source), "{source}");
                assert!(
                    files.iter().all(|(path, text)| path.contains('/') || !text.contains(NAME))
                );

                let manifest = Manifest::parse(&files["plugin.toml"]).unwrap();
                assert_eq!([&manifest.id, &manifest.file], ["my-plugin", "my-plugin.wasm"]);
                assert_eq!(manifest.world.name(), world.to_possible_value().unwrap().get_name());
                assert!(files.contains_key(&manifest.config_schema.unwrap()));

                let cases = parse(&files["events.jsonl"], manifest.world).unwrap();
                let expected = files["golden.txt"].lines().filter(|line| !line.starts_with('#'));
                assert_eq!(cases.len(), expected.count());

                // The events have real signatures, so they can also be published.
                assert!(cases.iter().all(|case| match &case.query {
                    TestQuery::Event { event, .. } => event.sig != [0; 64],
                    _ => true,
                }));
            }
        }
    }

    #[test]
    fn an_existing_folder_is_not_overwritten() {
        assert!(write_all(tempfile::tempdir().unwrap().path(), Vec::new()).is_err());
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
