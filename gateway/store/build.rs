//! Lists the migrations for `src/database/open.rs`. sqlx has a macro for this, but it needs a second build of sqlx
//! and SQLite.

use std::{env, error::Error, fmt::Write, fs, path::Path};

#[allow(clippy::disallowed_methods, reason = "these files are not databases")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=../../migrations");
    let mut files = fs::read_dir("../../migrations")?.collect::<Result<Vec<_>, _>>()?;
    files.sort_by_key(fs::DirEntry::file_name);
    let mut list = String::new();
    for file in files {
        let name = file.file_name().to_string_lossy().into_owned();
        let parts = name.strip_suffix(".sql").and_then(|stem| stem.split_once('_'));
        let Some((Ok(version), words)) = parts.map(|(n, words)| (n.parse::<i64>(), words)) else {
            continue;
        };
        let sql = fs::read_to_string(file.path())?;
        writeln!(list, "({version}, {:?}, {sql:?}),", words.replace('_', " "))?;
    }
    fs::write(Path::new(&env::var("OUT_DIR")?).join("migrations.rs"), format!("[{list}]"))?;
    Ok(())
}
