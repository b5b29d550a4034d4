//! Connects an [`EventFilter`](crate::EventFilter) to the component's exports.

/// Exports a type that implements [`EventFilter`](crate::EventFilter) as the component's filter.
/// Invoke it once per crate.
///
/// Add `background` for [`Background`](crate::Background), `queries` for
/// [`QueryFilter`](crate::QueryFilter), or both: `export_event_filter!(Type, background, queries)`.
///
/// It also installs a hook that writes panic messages to the gateway's log, so the manifest must list the
/// `log` capability.
#[macro_export]
macro_rules! export_event_filter {
    (@background $instance:ident) => {
        impl $crate::__private::BackgroundGuest for Component {
            fn run(job: Option<String>) -> Result<(), String> {
                $instance.with(|filter| filter.call(|filter| $crate::Background::run(filter, job)))
            }
        }
        $crate::jobs::bindings::export_background!(Component with_types_in $crate::jobs::bindings);
    };
    (@queries $instance:ident) => {
        impl $crate::__private::QueriesGuest for Component {
            fn check(query: $crate::queries::Query) -> $crate::queries::QueryVerdict {
                $instance.with(|filter| filter.call(|filter| $crate::QueryFilter::check(filter, query)))
            }
        }
        $crate::queries::bindings::export_queries!(Component with_types_in $crate::queries::bindings);
    };
    ($filter:ty $(, $export:ident)* $(,)?) => {
        // Native linkers reject the export names of a component, so native builds (tests) only check
        // that the type implements the trait.
        #[cfg(not(target_family = "wasm"))]
        const _: fn() -> Result<$filter, String> = <$filter as $crate::EventFilter>::init;

        #[cfg(target_family = "wasm")]
        const _: () = {
            use $crate::{
                __private::{Exported, FilterGuest},
                Context, Event, EventFilter, Verdict,
            };

            thread_local! {
                static FILTER: Exported<$filter> = const { Exported::new() };
            }

            struct Component;

            impl FilterGuest for Component {
                fn init() -> Result<(), String> {
                    FILTER.with(|filter| filter.init(<$filter as EventFilter>::init))
                }

                fn evaluate(event: Event, context: Context) -> Verdict {
                    FILTER.with(|filter| {
                        filter.call(|filter| EventFilter::evaluate(filter, event, context))
                    })
                }
            }

            $crate::bindings::export!(Component with_types_in $crate::bindings);
            $(const _: () = { $crate::export_event_filter!(@$export FILTER); };)*
        };
    };
}

#[doc(hidden)]
pub mod __private {
    use std::cell::RefCell;

    pub use crate::{
        bindings::exports::nostr_gateway::plugin::filter::Guest as FilterGuest,
        jobs::bindings::exports::nostr_gateway::plugin::background::Guest as BackgroundGuest,
        queries::bindings::exports::nostr_gateway::plugin::queries::Guest as QueriesGuest,
        rotation::bindings::exports::nostr_gateway::plugin::rotation::Guest as RotationGuest,
        topics::bindings::exports::nostr_gateway::plugin::routing::Guest as TopicsGuest,
    };

    /// Holds the plugin instance for the exported functions of any world.
    pub struct Exported<P>(RefCell<Option<P>>);

    impl<P> Exported<P> {
        #[expect(clippy::new_without_default, reason = "used in a constant only")]
        pub const fn new() -> Self {
            Self(RefCell::new(None))
        }

        /// Installs a panic hook that logs the message and location, then creates the plugin.
        pub fn init(&self, init: impl FnOnce() -> Result<P, String>) -> Result<(), String> {
            std::panic::set_hook(Box::new(|info| {
                let location = info.location().map(|at| format!(" at {at}")).unwrap_or_default();
                let message = info.payload_as_str().unwrap_or("no message");
                // The host reports a line with this first word as the cause of the failure.
                crate::log::error(&format!("uncaught panic{location}: {message}"));
            }));
            *self.0.borrow_mut() = Some(init()?);
            Ok(())
        }

        pub fn call<T>(&self, call: impl FnOnce(&mut P) -> T) -> T {
            call(self.0.borrow_mut().as_mut().expect("the host calls init first"))
        }
    }
}
