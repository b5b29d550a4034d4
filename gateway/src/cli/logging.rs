//! Sets up logging to standard error, as text or JSON lines, filtered by `RUST_LOG`.

mod json;

use std::{
    env::VarError,
    fmt::{self, Display},
    io::{self, IsTerminal},
};

use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::{
    EnvFilter, Layer,
    field::RecordFields,
    filter::{ParseError, filter_fn},
    fmt::format::{DefaultFields, FormatFields, Writer},
    layer::SubscriberExt,
    registry::LookupSpan,
    util::SubscriberInitExt,
};

use crate::{config::LogFormat, log_queue, terminal};

const VARIABLE: &str = "RUST_LOG";

/// The default filter: messages of the gateway, and those of libraries that an operator can act upon. Network
/// libraries warn each time a peer connects or leaves.
const DEFAULT: &str = "info,iroh=warn,iroh::socket::transports::relay=off,iroh_gossip=error,iroh_relay=warn,iroh_dns=error,\
    iroh_mdns_address_lookup=warn,net_report=error,\
    netwatch=error,portmapper=error,swarm_discovery=error,noq=warn,noq_proto=warn,noq_udp=error,\
    mainline=warn,mainline::rpc=off,mainline::rpc::socket=warn,pkarr=error,hickory_proto=error,hickory_resolver=error,\
    nostr_relay_pool=off,nostr_sdk=warn,distributed_topic_tracker=warn,sqlx=warn,hyper=warn,\
    rustls=warn,tungstenite=warn,wasmtime=warn,cranelift_codegen=warn,zbus=warn,i18n_embed=off";

#[derive(Debug, thiserror::Error)]
pub(super) enum LoggingError {
    #[error("RUST_LOG: not UTF-8 text")]
    NotText,
    #[error("RUST_LOG: {text:?} cannot be understood ({error}); write it like info,iroh=warn")]
    Invalid { text: String, error: ParseError },
    #[error("logging has been set up already")]
    Twice,
}

/// The filter for commands that work directly on files.
const COMMAND_FILTER: &str = "error,nostr_gateway=warn,plugin=warn";
/// The filter for `plugin test`.
const PLUGIN_TEST_FILTER: &str = "error,plugin=debug";

/// The modules that log how a plugin is compiled and cached.
const COMPILING_TARGETS: [&str; 2] =
    ["nostr_gateway_plugin_host::wasm::engine", "nostr_gateway_plugin_host::wasm::compile_cache"];

/// The parts of the gateway that are packages, with their log targets.
const PACKAGES: [(&str, &str); 8] = [
    ("gossip", "gossip"),
    ("pipeline", "pipeline"),
    ("plugins", "plugin_host"),
    ("relay", "relay"),
    ("secrets", "secrets"),
    ("store", "store"),
    ("subscriptions", "relay::subscriptions"),
    ("upstream", "upstream"),
];

/// Sets up logging for `run`.
pub(super) fn init(format: LogFormat) -> Result<(), LoggingError> {
    let filter = filter(std::env::var(VARIABLE), DEFAULT)?;

    if format == LogFormat::Text {
        return init_with(filter);
    }
    json::print_panics();
    let logger = tracing_subscriber::registry()
        .with(json::JsonLayer)
        .with(filter)
        .with(filter_fn(has_no_content));
    logger.with(crate::gossip::DroppedEndpointFilter).try_init().map_err(|_| LoggingError::Twice)
}

/// Prints an error that keeps `run` from setting up logging.
pub(super) fn print_error(format: LogFormat, error: &impl Display) {
    match format {
        LogFormat::Text => eprintln!("{error}"),
        LogFormat::Json => json::print_error(error.to_string()),
    }
}

/// Sets up logging for other commands, with warnings and errors only. Ignores an invalid `RUST_LOG`.
pub(super) fn init_quietly() -> Result<(), LoggingError> {
    init_with(quiet_filter(std::env::var(VARIABLE))?)
}

/// Sets up logging for `plugin test`, with all messages of the plugin.
pub(super) fn init_for_plugin_test(shows_compiling: bool) -> Result<(), LoggingError> {
    init_with_compiling(filter(std::env::var(VARIABLE), PLUGIN_TEST_FILTER)?, shows_compiling)
}

/// Sets up logging for other commands that may compile a plugin. It shows only that.
pub(super) fn init_for_compiling() -> Result<(), LoggingError> {
    init_with_compiling(parse("off")?, true)
}

/// Prints the compiler's progress, and why its result is not cached, as plain lines.
fn init_with_compiling(mut filter: EnvFilter, is_shown: bool) -> Result<(), LoggingError> {
    for target in COMPILING_TARGETS {
        let level = if is_shown { "info" } else { "off" };
        let directive = format!("{target}={level}").parse().expect("the targets are valid");
        filter = filter.add_directive(directive);
    }

    let is_compiling = |line: &Metadata<'_>| COMPILING_TARGETS.contains(&line.target());
    let plain = tracing_subscriber::fmt::layer().fmt_fields(EscapedFields).with_writer(io::stderr);
    let plain = plain.with_ansi(false).without_time().with_level(false).with_target(false);

    let logger = tracing_subscriber::registry()
        .with(plain.with_filter(filter_fn(is_compiling)))
        .with(text_layer().with_filter(filter_fn(move |line| !is_compiling(line))))
        .with(filter);
    logger.try_init().map_err(|_| LoggingError::Twice)
}

fn text_layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    tracing_subscriber::fmt::layer()
        .fmt_fields(EscapedFields)
        .with_writer(log_queue::writer)
        .with_ansi(io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none())
}

fn filter(variable: Result<String, VarError>, default: &str) -> Result<EnvFilter, LoggingError> {
    match variable {
        Ok(text) if !text.trim().is_empty() => parse(&text),
        Ok(_) | Err(VarError::NotPresent) => parse(default),
        Err(VarError::NotUnicode(_)) => Err(LoggingError::NotText),
    }
}

fn quiet_filter(variable: Result<String, VarError>) -> Result<EnvFilter, LoggingError> {
    filter(variable, COMMAND_FILTER).or_else(|_| parse(COMMAND_FILTER))
}

fn init_with(filter: EnvFilter) -> Result<(), LoggingError> {
    tracing_subscriber::registry()
        .with(text_layer())
        .with(filter)
        .with(filter_fn(has_no_content))
        .with(crate::gossip::DroppedEndpointFilter)
        .try_init()
        .map_err(|_| LoggingError::Twice)
}

/// False for the traces of the websocket library, which have whole messages with private notes and their secret links.
fn has_no_content(line: &Metadata<'_>) -> bool {
    *line.level() != Level::TRACE || !line.target().contains("tungstenite")
}

/// Escapes the messages and fields of events and spans. Indents their further lines, so that foreign text
/// cannot pass for a line of the log.
struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&terminal::escape(&text).replace('\n', "\n  "))
    }
}

fn parse(text: &str) -> Result<EnvFilter, LoggingError> {
    // Filters may name a part like a module, as in `nostr_gateway::relay=debug`.
    let by_package = text.split(',').flat_map(|directive| {
        PACKAGES.iter().filter_map(move |(module, package)| {
            let rest = directive.trim().strip_prefix("nostr_gateway::")?.strip_prefix(module)?;
            Some(format!(",nostr_gateway_{package}{rest}"))
        })
    });
    EnvFilter::builder()
        .parse(text.to_owned() + &by_package.collect::<String>())
        .map_err(|error| LoggingError::Invalid { text: text.to_owned(), error })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_filters_are_valid_and_invalid_ones_are_refused() {
        assert!(
            [DEFAULT, PLUGIN_TEST_FILTER, COMMAND_FILTER].iter().all(|text| parse(text).is_ok())
        );
        let error = parse("info,iroh=loud").unwrap_err().to_string();
        assert!(
            error.starts_with("RUST_LOG: \"info,iroh=loud\" cannot be understood ("),
            "{error}"
        );
    }

    #[test]
    fn filters_may_name_packages_like_modules() {
        let filter = parse("info,nostr_gateway::plugins::chain=debug").unwrap().to_string();
        assert!(filter.contains("nostr_gateway_plugin_host::chain=debug"), "{filter}");
    }

    #[test]
    fn commands_on_files_log_warnings_despite_an_invalid_filter() {
        let filter = quiet_filter(Ok("info,iroh=loud".to_owned())).unwrap().to_string();
        assert!(filter.contains("nostr_gateway=warn"), "{filter}");
        let filter = quiet_filter(Ok("debug".to_owned())).unwrap().to_string();
        assert!(filter.contains("debug"), "{filter}");
    }

    #[test]
    fn foreign_text_in_the_log_is_escaped() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let writer = std::sync::Mutex::new(file.reopen().unwrap());
        let logger = tracing_subscriber::fmt()
            .fmt_fields(EscapedFields)
            .with_writer(writer)
            .with_ansi(false);
        tracing::subscriber::with_default(logger.finish(), || {
            let name = "a\u{202e}\nb";
            let _span = tracing::info_span!("topic", %name).entered();
            tracing::info!(%name, "joined {name}");
        });
        let log = std::fs::read_to_string(&file).unwrap();
        assert_eq!(log.matches("a\\u202e\n  b").count(), 3, "{log}");
    }
}
