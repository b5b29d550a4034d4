//! Lists with one entry in a line: plain ones, hosts files, and the filters of ad blockers.

use std::net::IpAddr;

use super::{Entries, entries::is_name};
use crate::hosts;

/// The options with which a filter of Adblock still blocks the whole host.
const WHOLE_HOST_OPTIONS: [&str; 7] =
    ["all", "doc", "document", "important", "popup", "third-party", "3p"];

pub fn read_plain(lines: &[&str]) -> Entries {
    let mut entries = Entries::default();
    for line in lines {
        entries.add(without_comment(line));
    }
    entries
}

/// Returns whether this is a hosts file or a list for an ad blocker. Neither has words.
pub fn is_for_hosts(lines: &[&str]) -> bool {
    // A list of phrases may have a line like `:: blog`.
    let redirects_host = |line| {
        let name = redirected(line).and_then(|names| names.split_whitespace().next());
        name.is_some_and(|name| is_name(name) || is_own_name(name))
    };
    lines.first().is_some_and(|line| is_adblock_heading(line))
        || lines.iter().any(|line| blocked_host(line).is_some() || redirects_host(line))
}

pub fn read_hosts(lines: &[&str]) -> Entries {
    let mut entries = Entries::default();
    for line in lines.iter().filter(|line| !line.starts_with('!') && !is_adblock_heading(line)) {
        let line = without_comment(line);
        if let Some(names) = redirected(line) {
            // A hosts file begins with the names of the machine itself.
            let names = names.split_whitespace().filter(|name| !is_own_name(name));
            for name in names {
                if !entries.add_name(name) {
                    entries.skip(line);
                }
            }
        } else if let Some(host) = blocked_host(line) {
            entries.add_name(host);
        } else if line.contains(['#', '$', '|', ' ']) || !line.is_empty() && !entries.add_name(line)
        {
            // Exceptions, filters for parts of a page, and real addresses name hosts that are not blocked.
            entries.skip(line);
        }
    }
    entries
}

pub fn is_adblock_heading(line: &str) -> bool {
    ["[Adblock", "[AdBlock", "[uBlock", "[AdGuard"].iter().any(|start| line.starts_with(start))
}

/// Returns the host of a filter like `||example.org^`.
fn blocked_host(line: &str) -> Option<&str> {
    let filter = line.strip_prefix("||")?;
    let (pattern, options) = filter.split_once('$').unwrap_or((filter, "all"));
    let host = pattern.trim_end_matches(['^', '|', '/']);
    let is_whole = options.split(',').all(|option| WHOLE_HOST_OPTIONS.contains(&option));
    (is_whole && hosts::is_host(host)).then_some(host)
}

/// Returns the names in a line like `0.0.0.0 example.org`.
fn redirected(line: &str) -> Option<&str> {
    let (address, names) = line.split_once([' ', '\t'])?;
    let address = address.split('%').next()?;
    let is_own = address.parse::<IpAddr>().is_ok_and(|address| {
        address.is_loopback()
            || address.is_unspecified()
            || names.split_whitespace().all(is_own_name)
    });
    is_own.then_some(names)
}

fn is_own_name(name: &str) -> bool {
    name.starts_with("ip6-")
        || ["localhost", "localhost.localdomain", "local", "broadcasthost", "0.0.0.0"]
            .contains(&name)
}

/// A `#` starts a comment only at the start of a word, so that `c#` does not become `c`.
pub fn without_comment(line: &str) -> &str {
    if line == "!" || ["! ", "//", "; "].iter().any(|start| line.starts_with(start)) {
        return "";
    }
    let is_comment = |at: &usize| *at == 0 || line[..*at].ends_with(char::is_whitespace);
    let end = line.match_indices('#').map(|(at, _)| at).find(is_comment);
    line[..end.unwrap_or(line.len())].trim()
}
