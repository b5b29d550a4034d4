//! Topic policies decide which topics an event is routed to, and which topics the gateway may join when a
//! client visits their URL.

use crate::{Context, Event};

#[doc(hidden)]
pub mod bindings {
    wit_bindgen::generate!({
        path: "../../wit/0.5.0",
        world: "topic-policy",
        additional_derives: [Clone, PartialEq],
        pub_export_macro: true,
        export_macro_name: "export_topics",
        default_bindings_module: "nostr_gateway_plugin::topics::bindings",
        with: {
            "nostr-gateway:plugin/downloads@0.5.0": crate::bindings::nostr_gateway::plugin::downloads,
            "nostr-gateway:plugin/types@0.5.0": crate::bindings::nostr_gateway::plugin::types,
            "nostr-gateway:plugin/log@0.5.0": crate::bindings::nostr_gateway::plugin::log,
            "nostr-gateway:plugin/config@0.5.0": crate::bindings::nostr_gateway::plugin::config,
            "nostr-gateway:plugin/clock@0.5.0": crate::bindings::nostr_gateway::plugin::clock,
            "nostr-gateway:plugin/kv@0.5.0": crate::bindings::nostr_gateway::plugin::kv,
            "nostr-gateway:plugin/lookup@0.5.0": crate::bindings::nostr_gateway::plugin::lookup,
            "nostr-gateway:plugin/facts@0.5.0": crate::bindings::nostr_gateway::plugin::facts,
        },
    });
}

/// A topic policy.
pub trait TopicPolicy: Sized + 'static {
    /// Creates an instance from the configuration.
    ///
    /// # Errors
    /// Return a message for the operator. The plugin then does not run.
    fn init() -> Result<Self, String>;

    /// Returns an event's topics, or `None` to abstain. Treat state kept between calls as a cache.
    fn topics(&mut self, event: Event, context: Context) -> Option<Vec<String>>;

    /// Returns whether the gateway may join a topic when a client visits its URL.
    fn may_visit(&mut self, topic: String) -> bool;
}

/// Exports a type that implements [`TopicPolicy`] as the component's policy. Invoke it once per crate.
///
/// It also installs a hook that writes panic messages to the gateway's log, so the manifest must list the
/// `log` capability.
#[macro_export]
macro_rules! export_topic_policy {
    ($policy:ty) => {
        #[cfg(not(target_family = "wasm"))]
        const _: fn() -> Result<$policy, String> = <$policy as $crate::topics::TopicPolicy>::init;

        #[cfg(target_family = "wasm")]
        const _: () = {
            use $crate::{
                __private::{Exported, TopicsGuest},
                Context, Event,
                topics::TopicPolicy,
            };

            thread_local! {
                static POLICY: Exported<$policy> = const { Exported::new() };
            }

            struct Component;

            impl TopicsGuest for Component {
                fn init() -> Result<(), String> {
                    POLICY.with(|policy| policy.init(<$policy as TopicPolicy>::init))
                }

                fn topics(event: Event, context: Context) -> Option<Vec<String>> {
                    POLICY.with(|policy| policy.call(|policy| policy.topics(event, context)))
                }

                fn may_visit(topic: String) -> bool {
                    POLICY.with(|policy| policy.call(|policy| policy.may_visit(topic)))
                }
            }

            $crate::topics::bindings::export_topics!(Component with_types_in $crate::topics::bindings);
        };
    };
}
