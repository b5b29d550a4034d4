//! The output of `topic link` and `topic discover`.

use qrcode::{EcLevel, QrCode, render::unicode::Dense1x2};
use serde_json::Value;

use super::{
    json_fields::{list, number, text},
    table::table,
    upstream::ago,
};
use crate::plural::pluralize;

/// Formats a link as a QR code of block characters, black on white whatever the terminal's colors are.
pub(super) fn qr_code(link: &str) -> String {
    // Capitals have a denser encoding.
    let Ok(code) = QrCode::with_error_correction_level(link.to_uppercase(), EcLevel::L) else {
        return String::new();
    };
    let blocks = code.render::<Dense1x2>().build();
    blocks.lines().map(|line| format!("\x1b[30;107m{line}\x1b[0m\n")).collect()
}

/// A table of the topics that neighbors list.
pub(super) fn directory(answer: &Value) -> String {
    let row = |topic: &Value| {
        vec![
            text(&topic["name"]),
            format!("{} or more", number(&topic["members"])),
            ago(&topic["last_event"]),
            if topic["joined"] == true { "yes" } else { "no" }.to_owned(),
        ]
    };
    let rows: Vec<_> = list(&answer["topics"]).iter().map(row).collect();
    let count = |field: &str| answer[field].as_u64().unwrap_or_default();
    match count("neighbors") {
        0 => "there are no neighbors to ask\n".to_owned(),
        neighbors if rows.is_empty() => {
            let neighbors = pluralize(neighbors, "neighbor", "neighbors");
            format!("no topics are listed; {} of {neighbors} answered\n", count("answered"))
        }
        _ => table(&["TOPIC", "MEMBERS", "LAST EVENT", "JOINED"], &rows),
    }
}
