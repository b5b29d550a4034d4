use nostr_gateway_plugin::{
    Event, Verdict,
    testing::{Gateway, note},
};

use super::*;
use crate::{Blocklist, keys};

/// The example of NIP-19.
const NPUB: &str = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";
const HEX: &str = "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e";
const URLS: [&str; 2] = ["https://example.com/pending", "https://example.com/list"];

fn gateway(file: &[u8]) -> Gateway {
    let gateway = Gateway::of("plugin.toml").with_config("lists", URLS);
    gateway.set_download(URLS[1], file);
    gateway
}

/// The entries in one line, with `KEY` for the example, and then the number of skipped lines.
fn read(file: &str) -> String {
    let file = file.replace("HEX", HEX).replace("NPUB", NPUB);
    let entries = parse(file.into_bytes()).unwrap();
    assert!(entries.authors.iter().all(|key| Some(*key) == keys::parse(HEX)));
    let mut all = vec!["KEY".to_owned(); entries.authors.len()];
    all.extend(entries.hosts.iter().map(|host| format!("@{host}")));
    all.extend(entries.words.clone());
    let skipped = entries.flaw().map(|flaw| flaw.split(' ').next().unwrap().to_owned());
    format!("{} -{}", all.join(","), skipped.unwrap_or("0".to_owned()))
}

#[test]
fn each_form_gives_its_entries_and_nothing_else() {
    for (file, expected) in [
        ("# list\rone\r\ntwo\nthree\r", "one,two,three -0"),
        (
            "HEX,x\n NPUB # bot\nfree säts\nc#\n13.\ns.o.b\n@$$",
            "KEY,KEY,free säts,c#,13.,s.o.b,@$$ -0",
        ),
        (
            "// mine\n*.A.example\nb[.]example scam\nhttps://c.example/",
            "@a.example,@b.example,@c.example -0",
        ),
        ("word\nt.me/scam\n---\n?\na\nnpub1broken", "t.me/scam -4"),
        ("darn\ndrat\nheck\n- more info!\n:: blog", "darn,drat,heck,- more info! -1"),
        ("*darn*\ndrat*\nd*rn\nd***\nhe*", "darn,drat,d*rn,d***,he* -0"),
        ("oh, heck\ndarn\t2\ndrat,mild\none, two, three\n(^|\\.)a\\.example$", "oh, heck -4"),
        ("id\tlemma\n1\tdarn", "darn -0"),
        (r#"[{"match": "da*rn|dra*t"}, {"word": "h*ck"}]"#, "darn,drat,h*ck -0"),
        ("Words\r\n=====\r\n- darn", "darn -0"),
        (
            "- [About](#about)\n## Blocked\n- a.example\n  - spam\n- darn\n```sh\nmake\n```\n\
             ## Sources\n- good.example",
            "@a.example,darn -4",
        ),
        ("# cleared", " -0"),
        (
            "127.0.0.1 localhost\n255.255.255.255 broadcasthost\nfe80::1%lo0 localhost\n\
             0.0.0.0\ta.example b.example # ads\n10.0.0.1 printer.example.org\nhello",
            "@a.example,@b.example -2",
        ),
        (
            "[Adblock Plus 2.0]\n!Title: x\n!\n||a.example^\n||b.example^$third-party\n\
             @@||good.example^\ngood.example,c.example##.ad\n||good.example/ad.js\n\
             ||good.example^$script,domain=x.example\n/banner/",
            "@a.example,@b.example -5",
        ),
        ("pubkey\nHEX", "KEY -0"),
        ("#domain,#severity\na.example,suspend\nb.example,\"x,\ny\"", "@a.example,@b.example -0"),
        ("# export\nid;Bad Word;level\r\n1;darn;2\r\n2;\"oh; heck\";1\r\n3", "darn,oh; heck -1"),
        ("why\twho\nspam\tNPUB", "KEY -0"),
        (
            "# Spammers\n\nSee [us](https://good.example) for more.\n\n- HEX\n* `NPUB` - a bot\n\
             1. [Eve](nostr:NPUB)\n- **a.example**: scams\n- [b.example](https://why.example)\n- none yet",
            "KEY,KEY,KEY,@a.example,@b.example -2",
        ),
        ("Words\n=====\n- darn (mild)\n- oh heck\n```\ndrat\n```", "darn,oh heck,drat -0"),
        ("- darn\n- N/A\n## Allowed\n- heck\n## Not allowed\n- drat", "darn,drat -2"),
        ("deny:\n  - url: a.example\nallow:\n  - url: good.example", "@a.example -2"),
        ("darn\nserver:\naddress=/a.example/0.0.0.0\nlocal-zone: \"a.example\" static", "darn -3"),
        ("#domain,#severity\na.example,suspend\ngood.example,noop", "@a.example -0"),
        ("| Why | Domain |\n|---|:--|\n| spam | a.example |", "@a.example -0"),
        (r#"["darn", "a.example", "NPUB", 7]"#, "KEY,@a.example,darn -1"),
        (r#"[{"id": "x", "match": "darn|drat", "tags": ["mild"]}]"#, "darn,drat -0"),
        (
            r#"{"version": 2, "whitelist": ["good.example"], "blacklist": ["a.example"], "x": []}"#,
            "@a.example -1",
        ),
        (r#"{"HEX": {"why": "spam"}}"#, "KEY -0"),
        (r#"{"pubkeys": []}"#, " -0"),
    ] {
        assert_eq!(read(file), expected, "{file}");
    }
}

#[test]
fn each_encoding_is_read() {
    let text = format!("\u{feff}{HEX}\r\nfree säts");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(bytes));
    for file in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        let entries = parse(file).unwrap();
        assert_eq!(entries.authors, [keys::parse(HEX).unwrap()]);
        assert_eq!(entries.words, ["free säts"]);
    }
    assert_eq!(keys::parse_npub(&NPUB.replace("elf", "elg")), None);
}

#[test]
fn other_files_are_refused() {
    for file in ["", " \r\n", "\n<!DOCTYPE html>\nthe", "{\"error\":1}", "[\"cut", "a\0b\0", "---"]
    {
        let error = gateway(file.as_bytes()).start::<Blocklist>().err().unwrap();
        assert!(error.starts_with("config.lists[1]: the file is "), "{error}");
    }
}

#[test]
fn skipped_lines_are_reported() {
    let gateway = gateway(b"darn\n---\n===");
    gateway.start::<Blocklist>().unwrap();
    let problem = r#"problem: lists[1]: 2 lines are not understood and block nothing, like "---""#;
    assert_eq!(gateway.log()[0], problem);
}

#[test]
fn words_match_whole_words_and_domains_match_hosts_unless_the_setting_says_otherwise() {
    let always = [
        "what an ASS!",
        "https://x.example/darn/1",
        "[https://good.example](https://bad.example/x)",
        "https://good.example/a,https://bad.example",
        "これはばかだ",
        "see t.me/scammers",
        "https://user@www.Bad.example:8443/x",
        "请访问bad.example谢谢",
        "write to eve@bad.example.",
        "megacasinos",
    ];
    let only_inside =
        ["my class", "https://ass.example/", "https://notbad.example", "https://bad.example.org/"];
    for is_inside in [false, true] {
        let gateway = gateway("ass\ndarn\nばか\nt.me/scam\nbad.example".as_bytes());
        let gateway = gateway.with_config("words", ["casino"]);
        let gateway = gateway.with_config("lists_match_inside", is_inside);
        let mut plugin = gateway.start::<Blocklist>().unwrap();
        let mut refuses = |event: Event| plugin.evaluate(&event) != Verdict::Accept;
        for text in always {
            assert!(refuses(note(text)), "{text}");
        }
        for text in only_inside {
            assert_eq!(refuses(note(text)), is_inside, "{text}");
        }
    }
}

#[test]
fn a_domain_with_an_umlaut_is_found_in_a_link() {
    let mut filter = gateway("müller.example".as_bytes()).start::<Blocklist>().unwrap();
    assert_ne!(filter.evaluate(&note("https://www.Müller.example/ä")), Verdict::Accept);
    assert_eq!(filter.evaluate(&note("https://müller.example.org/")), Verdict::Accept);
}
