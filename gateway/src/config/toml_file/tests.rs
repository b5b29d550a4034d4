//! Tests of what an edit changes in a file, and of what it keeps.

use std::fs;

use serde_json::json;

use super::*;

fn edited(before: &[u8], edit: impl FnOnce(&mut TomlFile) -> Result<(), EditError>) -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.toml");
    fs::write(&path, before).unwrap();
    let mut file = TomlFile::open(&path).unwrap();
    edit(&mut file).unwrap();
    file.save().unwrap();
    let with_lock_file = 1 + usize::from(cfg!(windows));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), with_lock_file, "no draft is left");
    fs::read(path).unwrap()
}

fn text(before: &str, edit: impl FnOnce(&mut TomlFile) -> Result<(), EditError>) -> String {
    String::from_utf8(edited(before.as_bytes(), edit)).unwrap()
}

fn set_two(file: &mut TomlFile) -> Result<(), EditError> {
    file.set(&["a", "b"], &json!(2))
}

#[test]
fn comments_stay_when_values_change() {
    assert_eq!(text("[a]\n# above\nb = 1 # beside\n", set_two), "[a]\n# above\nb = 2 # beside\n");
    assert_eq!(text("[z]\n# y = 1\n", set_two), "[z]\n# y = 1\n\n[a]\nb = 2\n");
    assert_eq!(text("a.b = 1\n", set_two), "a.b = 2\n");
    assert_eq!(text("a = { b = 1 }\n", set_two), "a = { b = 2 }\n");
    assert_eq!(text("[a]\n# table\n[a.b]\nc = 1 # c\n", set_two), "[a]\n# table\n# c\nb = 2\n");
    let list = "[a]\nb = [\n  1, # one\n]\n";
    let longer = text(list, |file| file.set(&["a", "b"], &json!([1, 2])));
    assert_eq!(longer, "[a]\nb = [\n  1, # one\n  2,\n]\n");
    assert_eq!(text(list, |file| file.set(&["a", "b"], &json!([2]))), "[a]\n# one\nb = [2]\n");
    let unset = text("[a]\n# above\nb = 1 # beside\nc = 2\n", |file| file.unset(&["a", "b"]));
    assert_eq!(unset, "[a]\n# above\n# beside\nc = 2\n");
}

#[test]
fn removing_an_added_table_restores_the_file() {
    for before in ["", "# only this\n", "[a]\nb = 1\n", "[a]\nb = 1\n# c = 2\n"] {
        let added = text(before, |file| file.push_table("list", &[("name", json!("x"))]));
        assert!(
            added.starts_with(before) && added.ends_with("[[list]]\nname = \"x\"\n"),
            "{added}"
        );
        assert_eq!(text(&added, |file| file.remove_table("list", 0)), before);
    }
    let two = "# head\n[[list]]\nn = 1\n[list.inner]\nx = 1\n\n# second\n[[list]]\nn = 2\n";
    let rest = text(two, |file| file.remove_table("list", 0));
    assert_eq!(rest, "# head\n\n# second\n[[list]]\nn = 2\n");
    let inline = text("list = [{ n = 1 }]\n", |file| {
        file.push_table("list", &[("n", json!(2))])?;
        file.remove_table("list", 0)
    });
    assert_eq!(inline, "list = [{ n = 2 }]\n");
}

#[test]
fn the_encoding_and_line_ends_stay() {
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| text.as_bytes().to_vec(),
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for encode in encodings {
        for before in ["\u{feff}[a]\r\nb = 1 # ä\r\n", "[a]\r\nb = 1\r\n", "[a]\nb = 1\n"] {
            assert_eq!(edited(&encode(before), set_two), encode(&before.replace('1', "2")));
        }
    }
}

#[cfg(unix)]
#[test]
fn links_and_permissions_stay_and_protected_files_are_not_replaced() {
    use std::os::unix::fs::{PermissionsExt, symlink};
    let dir = tempfile::tempdir().unwrap();
    let (link, real) = (dir.path().join("link"), dir.path().join("new/real"));
    symlink(&real, &link).unwrap();
    let draft = |number: u8| {
        let mut file = TomlFile::open(&link).unwrap();
        file.set(&["a", "b"], &json!(number)).unwrap();
        file
    };
    draft(1).save().unwrap();
    fs::set_permissions(&real, fs::Permissions::from_mode(0o640)).unwrap();
    draft(2).save().unwrap();
    assert!(link.is_symlink());
    assert_eq!(fs::metadata(&real).unwrap().permissions().mode() & 0o777, 0o640);
    assert_eq!(fs::read_to_string(&real).unwrap(), "[a]\nb = 2\n");

    let late = draft(3);
    fs::write(&real, "# by an editor\n").unwrap();
    assert!(late.save().unwrap_err().to_string().contains("another program"));
    drop(late);
    fs::set_permissions(&real, fs::Permissions::from_mode(0o440)).unwrap();
    assert!(draft(4).save().unwrap_err().to_string().contains("read-only"));
    assert_eq!(fs::read_to_string(&real).unwrap(), "# by an editor\n");
}

#[test]
fn a_file_that_is_not_toml_is_refused_with_its_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.toml");
    let refusal = |content: &str| {
        fs::write(&path, content).unwrap();
        let Err(EditError::Invalid(why)) = TomlFile::open(&path) else {
            panic!("{content:?} was not refused as invalid")
        };
        why
    };

    let why = refusal("a = 1\nb = = 2\n");
    assert!(why.starts_with(&format!("{}:2: not TOML: ", path.display())), "{why}");
    assert!(!why.contains("invisible"), "{why}");

    let why = refusal("a = 1\n\nb\u{a0}= 2\n");
    assert!(why.starts_with(&format!("{}:3: not TOML: ", path.display())), "{why}");
    assert!(why.ends_with("column 2 has the invisible character U+00A0: remove it"), "{why}");
}
