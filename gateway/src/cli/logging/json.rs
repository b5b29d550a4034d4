//! Writes the log as JSON lines. Panics and errors before the start get the same shape, which the JSON format
//! of tracing-subscriber cannot give them.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    fmt::Debug,
    io::Write as _,
    panic,
};

use serde::Serialize;
use serde_json::{Map, Value, json};
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
    span,
};
use tracing_subscriber::{
    fmt::{
        format::Writer,
        time::{FormatTime, SystemTime},
    },
    layer::{Context, Layer},
    registry::LookupSpan,
};

use crate::terminal;

/// One line of the log.
#[derive(Serialize)]
struct LogLine<'a> {
    timestamp: String,
    level: &'static str,
    target: &'a str,
    message: Value,
    #[serde(skip_serializing_if = "Map::is_empty")]
    fields: Map<String, Value>,
    /// The enclosing spans, outermost first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    spans: Vec<Value>,
}

impl<'a> LogLine<'a> {
    fn new(level: Level, target: &'a str, message: Value) -> Self {
        let mut timestamp = String::new();
        // Writing to a `String` cannot fail.
        let _ = SystemTime.format_time(&mut Writer::new(&mut timestamp));
        let (level, fields, spans) = (level.as_str(), Map::new(), Vec::new());
        Self { timestamp, level, target, message, fields, spans }
    }

    /// Uses one write, so that lines of threads do not mix. A failure cannot be reported anywhere.
    fn print(&self) {
        if let Ok(line) = serde_json::to_string(self) {
            let _ =
                crate::log_queue::writer().write_all(terminal::escape(&(line + "\n")).as_bytes());
        }
    }
}

/// Prints an error without the logger.
pub(super) fn print_error(message: String) {
    LogLine::new(Level::ERROR, env!("CARGO_CRATE_NAME"), message.into()).print();
}

/// Prints panics from now on, whatever the filter.
pub(super) fn print_panics() {
    panic::set_hook(Box::new(|panic| {
        let mut line = LogLine::new(Level::ERROR, "panic", panic.to_string().into());
        line.fields.insert("thread".to_owned(), std::thread::current().name().into());
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            line.fields.insert("backtrace".to_owned(), backtrace.to_string().into());
        }
        line.print();
    }));
}

/// Prints each event of the logger.
pub(super) struct JsonLayer;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for JsonLayer {
    fn on_new_span(&self, values: &span::Attributes<'_>, id: &span::Id, context: Context<'_, S>) {
        let mut fields = JsonFields::default();
        values.record(&mut fields);
        if let Some(span) = context.span(id) {
            span.extensions_mut().insert(fields);
        }
    }

    fn on_record(&self, id: &span::Id, values: &span::Record<'_>, context: Context<'_, S>) {
        if let Some(span) = context.span(id)
            && let Some(fields) = span.extensions_mut().get_mut::<JsonFields>()
        {
            values.record(fields);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut fields = JsonFields::default();
        event.record(&mut fields);
        let JsonFields(mut fields) = fields;
        // Libraries that use the crate `log` have their metadata in fields.
        let target = fields.remove("log.target");
        let target = target.as_ref().and_then(Value::as_str).unwrap_or(event.metadata().target());
        fields.retain(|name, _| !name.starts_with("log."));
        let message = fields.remove("message").unwrap_or_else(|| "".into());
        let spans = context.event_scope(event).into_iter().flat_map(|scope| scope.from_root());
        let spans = spans.map(|span| {
            let extensions = span.extensions();
            json!({ "name": span.name(), "fields": extensions.get::<JsonFields>() })
        });
        let line = LogLine::new(*event.metadata().level(), target, message);
        LogLine { fields, spans: spans.collect(), ..line }.print();
    }
}

/// The fields of an event or a span. Numbers and booleans keep their types.
#[derive(Default, Serialize)]
struct JsonFields(Map<String, Value>);

impl JsonFields {
    fn set(&mut self, field: &Field, value: impl Into<Value>) {
        self.0.insert(field.name().to_owned(), value.into());
    }
}

impl Visit for JsonFields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.set(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.set(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.set(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.set(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.set(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.set(field, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LogFormat;

    #[test]
    fn events_and_panics_are_one_line_each() {
        // The logger belongs to the process, so the test starts itself again.
        const CHILD: &str = "NOSTR_GATEWAY_TEST_JSON_LOG";
        const TEXT: &str = "two\n\"lines\" \u{1b}[2J \u{9b}2J \u{2028} \u{202e} é";
        if std::env::var_os(CHILD).is_some() {
            super::super::init(LogFormat::Json).unwrap();
            let _log = crate::log_queue::start();
            let span = tracing::info_span!("topic", name = "cats", peers = tracing::field::Empty);
            let _span = span.record("peers", 2).enter();
            tracing::debug!("filtered");
            tracing::info!(target: "a", events = 3, level = true, "{TEXT}");
            panic!("{TEXT}");
        }
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "cli::logging::json::tests::events_and_panics_are_one_line_each"])
            .envs([(CHILD, "1"), ("RUST_LOG", "info"), ("RUST_BACKTRACE", "0")])
            .output()
            .unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        assert!(!log.contains(['\u{1b}', '\u{9b}', '\u{2028}', '\u{202e}']), "{log}");
        let lines: Vec<Value> = log.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
        let [event, panic] = &lines[..] else { panic!("{log}") };
        let expected = json!({
            "timestamp": event["timestamp"], "level": "INFO", "target": "a", "message": TEXT,
            "fields": { "events": 3, "level": true },
            "spans": [{ "name": "topic", "fields": { "name": "cats", "peers": 2 } }],
        });
        assert_eq!(event, &expected);
        assert_eq!((&panic["level"], &panic["target"]), (&json!("ERROR"), &json!("panic")));
        assert!(panic["message"].as_str().unwrap().ends_with(TEXT), "{panic}");
    }
}
