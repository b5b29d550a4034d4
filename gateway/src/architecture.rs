//! Tests for rules about the source code: which modules may use each other (`ARCHITECTURE.md`), that files
//! do not import each other in a cycle, and that only SQLite opens its databases.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
};

const SRC: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src");

/// The modules of this crate that each module may use.
const ALLOWED: &[(&str, &[&str])] = &[
    ("allocator", &[]),
    ("audit", &["protocol", "tasks", "clock", "files"]),
    ("ca_certs", &[]),
    ("permissions", &[]),
    ("files", &[]),
    ("metrics", &["clock", "files"]),
    ("service_manager", &[]),
    ("pipeline", &["protocol", "metrics", "tasks", "clock"]),
    ("store", &["pipeline", "protocol", "metrics", "allocator", "tasks", "clock", "files"]),
    ("subscriptions", &["pipeline", "protocol", "metrics", "tasks", "clock"]),
    // The only dependency between siblings: sessions are the only users of the live subscriptions.
    (
        "relay",
        &[
            "pipeline",
            "protocol",
            "metrics",
            "tasks",
            "clock",
            "subscriptions",
            "audit",
            "service_manager",
        ],
    ),
    ("gossip", &["pipeline", "protocol", "metrics", "tasks", "clock", "ca_certs"]),
    ("secrets", &["pipeline", "protocol", "tasks", "files"]),
    ("upstream", &["pipeline", "protocol", "metrics", "tasks", "clock"]),
    (
        "plugins",
        &[
            "pipeline",
            "protocol",
            "metrics",
            "tasks",
            "clock",
            "permissions",
            "files",
            "text_encoding",
            "audit",
        ],
    ),
    ("owners", &["store", "gossip", "upstream", "pipeline", "protocol", "tasks", "clock"]),
    ("admin", &["pipeline", "protocol", "metrics", "tasks", "clock", "audit"]),
    ("page", &["relay", "admin", "protocol", "metrics", "clock"]),
];

/// Crates that the pure `protocol` package must not use.
const IMPURE: &[&str] = &["tokio", "sqlx", "rusqlite", "iroh", "hyper", "wasmtime"];

fn sources(path: &Path) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path.to_owned()];
    }
    let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|entry| sources(&entry)).collect()
}

/// The module in a file, as a path: `store/write/writer`.
fn module_of(src: &Path, file: &Path) -> PathBuf {
    let module = file.strip_prefix(src).unwrap().with_extension("");
    if module.ends_with("mod") { module.parent().unwrap().to_owned() } else { module }
}

/// What a module names after `crate` or `super`, as paths: `store/write/writer/Writer`.
fn imports(module: &Path, text: &str) -> BTreeSet<PathBuf> {
    let lines: Vec<_> = text.lines().map(|line| line.split("//").next().unwrap()).collect();
    let code = lines.join("\n");
    let mut found = BTreeSet::new();
    for (start, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        // The second part of `super::super`.
        if code[..start].ends_with(':') {
            continue;
        }
        for path in expanded(&code[start..]) {
            let mut import = module.to_owned();
            // Only the first word of `name as other`.
            for name in path.split("::").filter_map(|name| name.split_whitespace().next()) {
                match name {
                    "crate" => import.clear(),
                    "super" => {
                        import.pop();
                    }
                    "self" => {}
                    name => import.push(name),
                }
            }
            found.insert(import);
        }
    }
    found
}

/// The paths at the start of the text: `a::{b, c::d}` is `a::b` and `a::c::d`.
fn expanded(text: &str) -> Vec<String> {
    let (mut paths, mut path) = (Vec::new(), String::new());
    // The length of the path before each open brace.
    let mut groups = Vec::new();
    for c in text.chars() {
        match c {
            '{' => groups.push(path.len()),
            ',' | '}' if !groups.is_empty() => {
                paths.push(path.clone());
                if c == '}' {
                    groups.pop();
                }
                path.truncate(groups.last().copied().unwrap_or(0));
            }
            _ if groups.is_empty() && !c.is_alphanumeric() && !"_:".contains(c) => break,
            _ => path.push(c),
        }
    }
    paths.push(path.trim_end_matches(':').to_owned());
    // Nothing is between a comma and a brace.
    paths.retain(|path| path.trim_end().ends_with(|c: char| c != ':'));
    paths
}

#[test]
fn modules_use_only_allowed_modules() {
    let mut wrong = Vec::new();
    for (module, allowed) in ALLOWED {
        let place = match Path::new(SRC).join(module) {
            folder if folder.is_dir() => folder,
            _ => Path::new(SRC).join(format!("{module}.rs")),
        };
        for file in sources(&place) {
            let text = fs::read_to_string(&file).unwrap();
            // In the tests at the end of a file, `super` is the file itself.
            for import in imports(&module_of(Path::new(SRC), &file).join("tests"), &text) {
                let name = import.iter().next().and_then(OsStr::to_str).unwrap_or_default();
                if name != *module && !allowed.contains(&name) {
                    wrong.push(format!("{} names crate::{name}", file.display()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_protocol_package_does_no_io() {
    let manifest = include_str!("../protocol/Cargo.toml");
    for name in IMPURE {
        assert!(!manifest.contains(name), "the protocol package depends on {name}");
    }
}

/// The imports of each module.
type Imports = BTreeMap<PathBuf, BTreeSet<PathBuf>>;

/// Finds modules that import each other in a cycle. Returns nothing if there is none.
fn find_cycle(mut imports: Imports) -> Vec<PathBuf> {
    // Removes modules that import no other one, until each of the rest does.
    while let Some((module, _)) = imports.iter().find(|(_, others)| others.is_empty()) {
        let module = module.clone();
        imports.remove(&module);
        for others in imports.values_mut() {
            others.remove(&module);
        }
    }
    // So their imports lead into a cycle.
    let mut path: Vec<PathBuf> = Vec::new();
    let mut next = imports.keys().next();
    while let Some(module) = next {
        if let Some(start) = path.iter().position(|passed| passed == module) {
            return path.split_off(start);
        }
        path.push(module.clone());
        next = imports[module].first();
    }
    path
}

#[test]
fn no_files_import_each_other_in_a_cycle() {
    for src in ["src", "protocol/src", "bench/src"] {
        assert_no_cycle(&Path::new(env!("CARGO_MANIFEST_DIR")).join(src));
    }
}

fn assert_no_cycle(src: &Path) {
    let mut files = sources(src);
    files.retain(|file| file.extension().is_some_and(|extension| extension == "rs"));
    let modules: BTreeSet<_> = files.iter().map(|file| module_of(src, file)).collect();
    let imports_of = |file: &PathBuf| {
        let (module, text) = (module_of(src, file), fs::read_to_string(file).unwrap());
        let code = text.split("#[cfg(test)]\nmod tests").next().unwrap();
        let named = imports(&module, code);
        let mut others: BTreeSet<_> = named
            .iter()
            .filter_map(|path| path.ancestors().find(|path| modules.contains(*path)))
            .map(Path::to_owned)
            .collect();
        // A module and those in its folder may use each other.
        others.retain(|other| !other.starts_with(&module) && !module.starts_with(other));
        (module, others)
    };
    let cycle = find_cycle(files.iter().map(imports_of).collect());
    assert!(
        cycle.is_empty(),
        "these files import each other in a cycle: {cycle:?}. Move what they share to the file to \
         which it belongs by its subject, or to a new one"
    );
}

#[test]
fn a_cycle_is_found() {
    let graph = |edges: &[(&str, &str)]| {
        let mut imports = Imports::new();
        for (from, to) in edges {
            imports.entry(to.into()).or_default();
            imports.entry(from.into()).or_default().insert(to.into());
        }
        imports
    };
    let mut edges = vec![("a", "b"), ("b", "c"), ("b", "d"), ("c", "d"), ("d", "e")];
    assert!(find_cycle(graph(&edges)).is_empty());
    edges.push(("d", "b"));
    assert_eq!(find_cycle(graph(&edges)), ["b", "c", "d"].map(PathBuf::from));
}

/// The modules that know the paths of databases.
const NEAR_DATABASES: &[&str] = &["store", "app", "app.rs", "data_dir", "data_dir.rs"];

/// Calls that open a file. If it is a database in use, closing it releases SQLite's locks
/// (`store/sqlite.rs`).
const OPENS: &[&str] = &[
    "File::open(",
    "File::options(",
    "File::create",
    "OpenOptions::new(",
    "fs::read(",
    "fs::read_to_string(",
    "fs::copy(",
];

/// Start of the comment that says which other file is opened. It must be in one of the four lines before.
const REASON: &str = "// Not a live database: ";

/// The lines that open a file without such a comment.
fn opens_without_reason(text: &str) -> Vec<usize> {
    let text = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
    let lines: Vec<_> = text.lines().collect();
    let opens = |line: &str| {
        !line.trim_start().starts_with("//") && OPENS.iter().any(|call| line.contains(call))
    };
    let has_reason =
        |at: usize| lines[at.saturating_sub(4)..at].iter().any(|line| line.contains(REASON));
    let found = (0..lines.len()).filter(|at| opens(lines[*at]) && !has_reason(*at));
    found.map(|at| at + 1).collect()
}

#[test]
fn only_sqlite_opens_live_databases() {
    let mut wrong = Vec::new();
    for file in NEAR_DATABASES.iter().flat_map(|place| sources(&Path::new(SRC).join(place))) {
        let is_test = file.iter().any(|part| part == "tests" || part == "tests.rs");
        let text = if is_test { String::new() } else { fs::read_to_string(&file).unwrap() };
        let lines = opens_without_reason(&text);
        wrong.extend(lines.iter().map(|line| format!("{}:{line}", file.display())));
    }
    assert!(
        wrong.is_empty(),
        "these lines open files. A database that is in use must be opened by SQLite alone: see \
         store/sqlite.rs. For another file, say in a comment before the line what it is, which begins \
         with {REASON:?}:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn opened_files_are_found() {
    let text = "// Not a live database: a note.\nFile::open(a)\n\n\n\nlet x = fs::read(b);\n\
                // fs::copy(c, d)\n#[cfg(test)]\nmod tests {\n fs::read(e) }";
    assert_eq!(opens_without_reason(text), [6]);
}

#[test]
fn imports_are_found() {
    let text = "use super::{\n    a::{b as x, c},\n    d,\n};\n// crate::no\nlet x = crate::e::F;";
    let found = imports(Path::new("m/n"), text);
    assert_eq!(Vec::from_iter(found), ["e/F", "m/a/b", "m/a/c", "m/d"].map(PathBuf::from));
}
