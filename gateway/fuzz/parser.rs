//! Fuzzes the parser that `FUZZ_PARSER` names.

#![no_main]

use std::{env, fs, panic, path::Path, sync::LazyLock, time::Duration};

use nostr_gateway_protocol::fuzz_corpus::Parser;

/// Limit on the CPU time for one input. libFuzzer's `-timeout` only counts whole seconds.
const MAX_TIME: Duration = Duration::from_millis(50);

const PACKAGES: &[&[Parser]] = &[
    nostr_gateway_protocol::parsers::ALL,
    #[cfg(feature = "gossip")]
    gossip::parsers::ALL,
    #[cfg(feature = "plugin-host")]
    plugin_host::parsers::ALL,
    #[cfg(feature = "relay")]
    relay::parsers::ALL,
    #[cfg(feature = "upstream")]
    upstream::parsers::ALL,
];

static PARSER: LazyLock<&'static Parser> = LazyLock::new(|| {
    let name = env::var("FUZZ_PARSER").expect("FUZZ_PARSER is not set");
    PACKAGES.iter().copied().flatten().find(|parser| parser.name == name).expect("unknown parser")
});

/// Writes the corpus to `inputs/PARSER`, one file per input, before libFuzzer reads that directory.
fn init() {
    // The hook of libfuzzer-sys would abort before `Parser::run` prints the input.
    drop(panic::take_hook());
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("inputs").join(PARSER.name);
    fs::create_dir_all(&dir).unwrap();
    for (n, input) in PARSER.inputs().iter().enumerate() {
        fs::write(dir.join(format!("seed-{n}")), input).unwrap();
    }
}

libfuzzer_sys::fuzz_target!(init: init(), |input: &[u8]| PARSER.run(input, MAX_TIME));
