//! The part of `upstream show` about a stream that follows public keys.

use crate::{
    commands::format::{duration, joined, plain, table},
    plural::pluralize,
    upstream::{Exception, FollowStatus, follow::VisitStatus},
};

/// Shows how authors are spread over relays, which problems there are, and which substitutes are used.
pub(super) fn followed(follow: &FollowStatus) -> String {
    let FollowStatus { authors, with_list, at_home, stood_in, nowhere, too_many, .. } = follow;
    let authors = pluralize(*authors as u64, "author", "authors");
    let mut text = format!(
        "\n{authors}, {with_list} with a relay list: {at_home} read from their own relays, \
         {stood_in} from substitutes, {nowhere} from none\n"
    );
    if *too_many > 0 {
        text += &pluralize(*too_many as u64, "more followed author", "more followed authors");
        text += " ignored: limit reached\n";
    }
    if let VisitStatus { relays: relays @ 1.., pending, failed } = follow.visits {
        let relays = pluralize(relays as u64, "relay is", "relays are");
        text += &format!("{relays} visited daily: {pending} pending, {failed} failed\n");
    }
    if let (Some(not_found), Some(polled)) = (&follow.not_found, &follow.polled)
        && not_found.count + polled.count > 0
    {
        text +=
            &format!("nothing found of {}, and {} only polled\n", not_found.count, polled.count);
    }
    for key in &follow.without_follows {
        text += &format!("no contact list found yet for {key}\n");
    }
    let rows = Vec::from_iter(follow.relays.iter().map(|relay| {
        let (role, away) = (plain(&relay.role), plain(relay.away_s.map(duration)));
        vec![relay.url.clone(), role, plain(relay.authors), plain(relay.stand_ins), away]
    }));
    if !rows.is_empty() {
        text +=
            &format!("\n{}", table(&["RELAY", "ROLE", "AUTHORS", "AS SUBSTITUTE", "AWAY"], &rows));
    }
    text.extend(follow.exceptions.iter().map(exception));
    let rows = Vec::from_iter(follow.not_opened.iter().map(|relay| {
        let again = relay.again_in_s.map(|s| format!("; tried again in {}", duration(s)));
        let why = format!("{}{}", relay.why, again.unwrap_or_default());
        vec![relay.url.clone(), plain(relay.authors), plain(relay.without_home), why]
    }));
    if !rows.is_empty() {
        text +=
            &format!("\n{}", table(&["NOT OPENED", "AUTHORS", "WITHOUT OWN RELAY", "WHY"], &rows));
    }
    if !follow.refused_urls.is_empty() {
        let refused = follow.refused_urls.iter().map(|(why, urls)| format!("{why} {urls}"));
        text += &format!("ignored URLs in relay lists: {}\n", joined(refused));
    }
    text
}

fn exception(exception: &Exception) -> String {
    let Exception { why, authors, keys, away, instead, nothing_instead } = exception;
    let instead = instead.iter().map(|(url, authors)| format!("{authors} from {url}"));
    let none = (*nothing_instead > 0).then(|| format!("{nothing_instead} from none"));
    let instead = joined(instead.chain(none));
    let away = if away.is_empty() { String::new() } else { format!(" ({})", joined(away)) };
    let more = if *authors > keys.len() { ", …" } else { "" };
    let authors = pluralize(*authors as u64, "author", "authors");
    format!("\n{authors}, {why}{away}; substitutes: {instead}\n  {}{more}\n", joined(keys))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_are_shown_with_their_substitutes() {
        let [ab, k1, k2, k3] = ["ab", "01", "02", "03"].map(|byte| byte.repeat(32));
        let follow = serde_json::json!({
            "authors": 9, "with_list": 7, "at_home": 5, "stood_in": 4, "nowhere": 0, "too_many": 2,
            "without_follows": [ab],
            "relays": [
                {"url": "wss://a", "role": "home", "authors": 5, "stand_ins": 2, "away_s": null},
                {"url": "wss://b", "role": "home", "authors": 2, "stand_ins": 0, "away_s": 75},
            ],
            "exceptions": [
                {"why": "no relay list", "authors": 2, "keys": [k1, k2], "away": [],
                 "instead": {"wss://a": 2}, "nothing_instead": 0},
                {"why": "all relays away", "authors": 2, "keys": [k3], "away": ["wss://b"],
                 "instead": {"wss://a": 1}, "nothing_instead": 1},
            ],
            "not_opened": [
                {"url": "wss://c", "authors": 1, "without_home": 1, "why": "given up",
                 "again_in_s": 3_600},
            ],
            "refused_urls": {"private address": 3},
        });
        let expected = format!(
            "
9 authors, 7 with a relay list: 5 read from their own relays, 4 from substitutes, 0 from none
2 more followed authors ignored: limit reached
no contact list found yet for {ab}

RELAY    ROLE  AUTHORS  AS SUBSTITUTE  AWAY
wss://a  home  5        2              -
wss://b  home  2        0              1 min

2 authors, no relay list; substitutes: 2 from wss://a
  {k1}, {k2}

2 authors, all relays away (wss://b); substitutes: 1 from wss://a, 1 from none
  {k3}, …

NOT OPENED  AUTHORS  WITHOUT OWN RELAY  WHY
wss://c     1        1                  given up; tried again in 1 h 0 min
ignored URLs in relay lists: private address 3
"
        );
        assert_eq!(followed(&serde_json::from_value(follow).unwrap()), expected);
    }
}
