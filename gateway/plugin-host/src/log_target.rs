//! Log target `plugin::ID` for each plugin, so that `RUST_LOG` can filter by plugin. The macros of `tracing`
//! only support targets known at compile time.

use std::sync::OnceLock;

use tracing::{
    Event, Level, Metadata,
    callsite::{Callsite, Identifier},
    dispatcher,
    field::{FieldSet, Value},
    level_filters::LevelFilter,
    metadata::Kind,
    subscriber::Interest,
};

/// In the order of [`LogTarget::sites`].
const LEVELS: [Level; 5] = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];

/// The `tracing` callsites of a plugin, one for each level. `tracing` requires that they
/// live for ever, so create only one per id.
#[derive(Clone, Copy)]
pub struct LogTarget {
    sites: &'static [Site; 5],
}

struct Site(OnceLock<Metadata<'static>>);

impl Callsite for Site {
    fn set_interest(&self, _: Interest) {}

    fn metadata(&self) -> &Metadata<'_> {
        self.0.get().expect("it is set before anything else can see the site")
    }
}

impl LogTarget {
    pub fn new(id: &str) -> Self {
        let name: &'static str = Box::leak(format!("plugin::{id}").into_boxed_str());
        let sites: &'static [Site; 5] = Box::leak(Box::new([const { Site(OnceLock::new()) }; 5]));
        for (site, level) in sites.iter().zip(LEVELS) {
            let fields = FieldSet::new(&["message"], Identifier(site));
            let metadata =
                Metadata::new("plugin", name, level, None, None, Some(name), fields, Kind::EVENT);
            let _ = site.0.set(metadata);
        }
        Self { sites }
    }

    /// Returns whether lines of this level are logged.
    pub fn is_enabled(&self, level: Level) -> bool {
        let metadata = self.site(level);
        level <= LevelFilter::current() && dispatcher::get_default(|log| log.enabled(metadata))
    }

    pub fn write(&self, level: Level, message: &str) {
        let metadata = self.site(level);
        let Some(field) = metadata.fields().field("message") else { return };
        let message = format_args!("{message}");
        let values = [(&field, Some(&message as &dyn Value))];
        let values = metadata.fields().value_set(&values);
        dispatcher::get_default(|log| {
            if log.enabled(metadata) {
                log.event(&Event::new(metadata, &values));
            }
        });
    }

    fn site(&self, level: Level) -> &'static Metadata<'static> {
        let at = LEVELS.iter().position(|known| *known == level).unwrap_or_default();
        self.sites[at].0.get().expect("all were set when it was made")
    }
}
