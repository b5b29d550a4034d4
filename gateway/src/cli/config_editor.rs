//! Finds the configuration file that a command should change, and tells the running gateway of the change.

use std::path::Path;

use super::{Failure, GlobalArgs, Outcome, Overrides, Session};
use crate::{
    app::Reloaded,
    audit::{Actor, Audit},
    commands::{
        CommandError,
        config_file::{ConfigSources, GatewaySources, not_applied},
        status::ConfigReload,
    },
    config::{Sources, is_same_file},
    permissions::Trust,
};

pub(super) struct ConfigEditor {
    pub session: Session,
    /// Those of the running gateway, if it reads the file.
    pub sources: Sources,
    /// Whether a running gateway reads the file.
    pub is_live: bool,
    /// Why that gateway's file must not be edited now.
    refusal: Option<String>,
}

impl ConfigEditor {
    /// Finds the file, and warns if a change would also apply to another gateway.
    pub fn open(global: &GlobalArgs) -> Outcome<Self> {
        let editor = Self::find(global)?;
        if let Some(why) = &editor.refusal {
            return Err(Failure::Refused(CommandError::refused(why)));
        }

        let data_dir = &editor.session.data_dir;
        let file = editor.sources.path();
        let last = editor.as_it_ran().path();
        if let Some(last) = last.filter(|last| Some(last) != file.as_ref()) {
            eprintln!(
                "warning: this gateway last ran with {}; to change that file, use --config",
                last.display()
            );
        }
        if let Some(warning) = editor.sources.sharing_warning(data_dir) {
            eprintln!("warning: {warning}");
        }
        Ok(editor)
    }

    /// The sources of the running gateway, or else of its last start.
    pub fn as_it_ran(&self) -> Sources {
        if self.is_live {
            self.sources.clone()
        } else {
            self.sources.as_last_started(&self.session.data_dir)
        }
    }

    pub fn find(global: &GlobalArgs) -> Outcome<Self> {
        let session = Session::connect_as(global)?;
        let own = global.sources(Overrides::default());
        if !session.runtime().block_on(session.is_answering()) {
            return Ok(Self {
                session,
                sources: global.edited_sources(),
                is_live: false,
                refusal: None,
            });
        }
        let GatewaySources { file, flags, variables, refusal } = session.ask(&ConfigSources {})?;
        let is_same = own.path().zip(file.as_deref()).is_some_and(|(a, b)| is_same_file(&a, b));
        // A gateway of another user must not choose which file root writes.
        let may_choose =
            own.named_file().is_none() && Trust::of_process().check(&session.data_dir).is_ok();
        if !is_same && !may_choose {
            let read = file.as_deref().map_or("no file".into(), Path::to_string_lossy);
            eprintln!("warning: the running gateway reads {read}; to change that, use --config");
            return Ok(Self { session, sources: own, is_live: false, refusal: None });
        }
        let environment =
            variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let data_dir = Some(session.data_dir.clone());
        let file = if is_same { own.path() } else { file };
        let sources = Sources { file, data_dir, flags, environment, ..own };
        Ok(Self { session, sources, is_live: true, refusal })
    }

    /// Records a change of the file, and has the running gateway apply it.
    pub fn apply(
        &self,
        audited: Option<(&'static str, serde_json::Value)>,
    ) -> Outcome<Option<Reloaded>> {
        let data_dir = &self.session.data_dir;
        if let Some((action, details)) = audited.filter(|_| data_dir.is_dir()) {
            Audit::new(data_dir).record(Actor::Operator, action, details);
        }
        let reloaded = self.is_live.then(|| self.session.ask(&ConfigReload {})).transpose();
        reloaded.map_err(|failure| Failure::Refused(not_applied(&failure.to_string())))
    }
}
