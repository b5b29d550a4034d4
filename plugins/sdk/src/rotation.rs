//! Rotation policies decide when a private topic gets a new secret and which members are excluded.

#[doc(hidden)]
pub mod bindings {
    wit_bindgen::generate!({
        path: "../../wit/0.5.0",
        world: "secret-rotation",
        additional_derives: [Clone, PartialEq],
        pub_export_macro: true,
        export_macro_name: "export_rotation",
        default_bindings_module: "nostr_gateway_plugin::rotation::bindings",
        with: {
            "nostr-gateway:plugin/log@0.5.0": crate::bindings::nostr_gateway::plugin::log,
            "nostr-gateway:plugin/config@0.5.0": crate::bindings::nostr_gateway::plugin::config,
        },
    });
}

#[doc(inline)]
pub use bindings::exports::nostr_gateway::plugin::rotation::{Decision, Member, Plan, Topic};

/// A rotation policy.
pub trait SecretRotation: Sized + 'static {
    /// Creates an instance from the configuration.
    ///
    /// # Errors
    /// Return a message for the operator. The plugin then does not run.
    fn init() -> Result<Self, String>;

    /// Decides whether to rotate a topic's secret. Treat state kept between calls as a cache.
    fn decide(&mut self, topic: Topic) -> Decision;
}

/// Exports a type that implements [`SecretRotation`] as the component's policy. Invoke it once per crate.
///
/// It also installs a hook that writes panic messages to the gateway's log, so the manifest must list the
/// `log` capability.
#[macro_export]
macro_rules! export_secret_rotation {
    ($policy:ty) => {
        #[cfg(not(target_family = "wasm"))]
        const _: fn() -> Result<$policy, String> =
            <$policy as $crate::rotation::SecretRotation>::init;

        #[cfg(target_family = "wasm")]
        const _: () = {
            use $crate::{
                __private::{Exported, RotationGuest},
                rotation::{Decision, SecretRotation, Topic},
            };

            thread_local! {
                static POLICY: Exported<$policy> = const { Exported::new() };
            }

            struct Component;

            impl RotationGuest for Component {
                fn init() -> Result<(), String> {
                    POLICY.with(|policy| policy.init(<$policy as SecretRotation>::init))
                }

                fn decide(topic: Topic) -> Decision {
                    POLICY.with(|policy| policy.call(|policy| policy.decide(topic)))
                }
            }

            $crate::rotation::bindings::export_rotation!(Component with_types_in $crate::rotation::bindings);
        };
    };
}
