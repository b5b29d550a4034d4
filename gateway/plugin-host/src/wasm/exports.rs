//! Finds the functions that a component exports. The generated bindings would accept only one version.

use wasmtime::{
    Engine, Store,
    component::{
        ComponentExportIndex, ComponentNamedList, ComponentType, Instance, InstancePre, Lift,
        Lower, TypedFunc,
    },
    format_err,
};

use super::{
    bindings::{
        PACKAGE, VERSIONS,
        nostr_gateway::plugin::types::{Context, EventParam, Verdict},
        queries::{Query, QueryVerdict},
        rotation::exports::nostr_gateway::plugin::rotation::{Decision, Topic},
    },
    capabilities::{Capability, Host},
};
use crate::package::manifest::World;

/// A component whose imports are linked.
pub struct LinkedComponent {
    component: InstancePre<Host>,
    world: World,
    /// The exported interface of that world, and its version.
    interface: ComponentExportIndex,
    version: &'static str,
}

/// The result of `init`.
pub type InitResult = Result<(), String>;
type EventFunction<T> = TypedFunc<(EventParam<'static>, Context<'static>), (T,)>;

/// The functions of an instance, by its world.
pub enum Exports {
    Filter(EventFunction<Verdict>),
    FirstFilter(EventFunction<FirstVerdict>),
    Topics {
        topics: EventFunction<Option<Vec<String>>>,
        may_visit: TypedFunc<(&'static str,), (bool,)>,
    },
    Rotation(TypedFunc<(&'static Topic,), (Decision,)>),
}

type JobFunction = TypedFunc<(Option<&'static str>,), (Result<(), String>,)>;

/// The optional exports of an event filter.
pub struct Hooks {
    pub run: Option<JobFunction>,
    pub check: Option<TypedFunc<(&'static Query,), (QueryVerdict,)>>,
}

/// The verdict of version 0.1.0, which has no `hold`.
#[derive(ComponentType, Lift)]
#[component(variant)]
pub enum FirstVerdict {
    #[component(name = "accept")]
    Accept,
    #[component(name = "reject")]
    Reject(String),
    #[component(name = "shadow-reject")]
    ShadowReject,
    #[component(name = "route")]
    Route(Vec<String>),
}

impl From<FirstVerdict> for Verdict {
    fn from(verdict: FirstVerdict) -> Self {
        match verdict {
            FirstVerdict::Accept => Self::Accept,
            FirstVerdict::Reject(reason) => Self::Reject(reason),
            FirstVerdict::ShadowReject => Self::ShadowReject,
            FirstVerdict::Route(topics) => Self::Route(topics),
        }
    }
}

impl LinkedComponent {
    /// Fails if the component does not export the interface of this world.
    pub fn new(component: InstancePre<Host>, world: World) -> wasmtime::Result<Self> {
        let name = match world {
            World::EventFilter => "filter",
            World::TopicPolicy => "routing",
            World::SecretRotation => "rotation",
        };
        let exported = |version| {
            Some((
                component
                    .component()
                    .get_export_index(None, format!("{PACKAGE}/{name}@{version}"))?,
                version,
            ))
        };
        let found = VERSIONS.into_iter().rev().find_map(exported);
        let (interface, version) =
            found.ok_or_else(|| format_err!("no exported instance named `{PACKAGE}/{name}`"))?;
        Ok(Self { component, world, interface, version })
    }

    pub fn engine(&self) -> &Engine {
        self.component.engine()
    }

    /// Creates an instance and calls its `init`. Runs plugin code.
    pub fn start(&self, store: &mut Store<Host>) -> wasmtime::Result<(Exports, Hooks, InitResult)> {
        let instance = self.component.instantiate(&mut *store)?;
        let exports = match self.world {
            World::EventFilter if self.version == VERSIONS[0] => {
                Exports::FirstFilter(self.function(instance, store, "evaluate")?)
            }
            World::EventFilter => Exports::Filter(self.function(instance, store, "evaluate")?),
            World::TopicPolicy => Exports::Topics {
                topics: self.function(instance, store, "topics")?,
                may_visit: self.function(instance, store, "may-visit")?,
            },
            World::SecretRotation => Exports::Rotation(self.function(instance, store, "decide")?),
        };
        let hooks = Hooks {
            run: self.hook(instance, store, &Capability::JOBS, ["background", "run"])?,
            check: self.hook(instance, store, &Capability::QUERIES, ["queries", "check"])?,
        };
        let (result,) = self.function(instance, store, "init")?.call(store, ())?;
        Ok((exports, hooks, result))
    }

    /// Finds the function of an optional export, if the plugin has its capability.
    fn hook<P: ComponentNamedList + Lower, R: ComponentNamedList + Lift>(
        &self,
        instance: Instance,
        store: &mut Store<Host>,
        capability: &Capability,
        [interface, name]: [&str; 2],
    ) -> wasmtime::Result<Option<TypedFunc<P, R>>> {
        if !store.data().shared.granted.contains(capability) {
            return Ok(None);
        }
        let component = self.component.component();
        let index =
            component.get_export_index(None, format!("{PACKAGE}/{interface}@{}", self.version));
        let index = index.and_then(|index| component.get_export_index(Some(&index), name));
        let missing = || format_err!("the capability {capability} needs the export `{interface}`");
        instance.get_typed_func(store, index.ok_or_else(missing)?).map(Some)
    }

    fn function<P: ComponentNamedList + Lower, R: ComponentNamedList + Lift>(
        &self,
        instance: Instance,
        store: &mut Store<Host>,
        name: &str,
    ) -> wasmtime::Result<TypedFunc<P, R>> {
        let index = self.component.component().get_export_index(Some(&self.interface), name);
        instance
            .get_typed_func(store, index.ok_or_else(|| format_err!("it does not export `{name}`"))?)
    }
}
