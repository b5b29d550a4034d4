//! Which plugins check the events of a stream from or to other relays.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arc_swap::ArcSwap;

use crate::{Context, Direction, Origin};

/// The settings of streams that concern plugins. Cheap to clone; all clones share the same state.
#[derive(Clone, Default, Debug)]
pub struct StreamScopes {
    /// The streams that have their own list of plugins.
    plugins: Arc<ArcSwap<Scopes>>,
    /// The streams with `drop_hidden`.
    dropping_hidden: Arc<ArcSwap<BTreeSet<Arc<str>>>>,
}

type Scopes = BTreeMap<Arc<str>, Arc<[String]>>;

impl StreamScopes {
    /// From now on only these plugins check the stream's events; with `None`, all that apply.
    pub fn set(&self, stream: &Arc<str>, plugins: Option<&[String]>) {
        if plugins.is_none() && !self.plugins.load().contains_key(stream) {
            return;
        }
        self.plugins.rcu(|scopes| {
            let mut scopes = Scopes::clone(scopes);
            match plugins {
                Some(plugins) => scopes.insert(stream.clone(), plugins.into()),
                None => scopes.remove(stream),
            };
            scopes
        });
    }

    pub fn set_drops_hidden(&self, stream: &Arc<str>, drops_hidden: bool) {
        self.dropping_hidden.rcu(|streams| {
            let mut streams = BTreeSet::clone(streams);
            if drops_hidden {
                streams.insert(stream.clone())
            } else {
                streams.remove(stream)
            };
            streams
        });
    }

    /// Whether an event from this origin stays out of the topics in which plugins hide it.
    pub fn drops_hidden(&self, origin: &Origin) -> bool {
        matches!(origin, Origin::Upstream { stream, .. } if self.dropping_hidden.load().contains(stream))
    }

    /// The ids of the only plugins that check events of this stream; `None` means all that apply.
    pub fn of(&self, stream: &str) -> Option<Arc<[String]>> {
        self.plugins.load().get(stream).cloned()
    }

    /// The same for an event: of the stream through which it is about to leave, or else arrived.
    pub fn of_event(&self, context: &Context<'_>) -> Option<Arc<[String]>> {
        match (context.direction, context.origin) {
            (Direction::ToUpstream(stream), _) => self.of(stream),
            (_, Origin::Upstream { stream, .. }) => self.of(stream),
            _ => None,
        }
    }
}
