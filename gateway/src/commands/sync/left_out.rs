//! Counts the matching events that `sync` does not offer to the relay, and says how to send them.

use std::sync::Arc;

use serde_json::json;

use super::RelaySync;
use crate::{
    commands::{CommandError, Context},
    pipeline::{EventReader, Role, Scope, Viewer, problems::argument},
    protocol::Filter,
    upstream::one_time_sync::LeftOut,
};

impl RelaySync {
    /// Adds to what the transfer itself has counted.
    pub(super) async fn count_left_out(
        &self,
        gateway: &Context,
        left_out: &mut LeftOut,
    ) -> Result<(), CommandError> {
        let filter = self.selection()?;
        let scope = self.topic.clone().map_or(Scope::All, Scope::Topic);
        let count = |filter: &Filter, role: Role, sees_hidden: bool| {
            let viewer = Arc::new(Viewer::from(role).with_hidden(sees_hidden));
            gateway.store.count(vec![filter.clone()], scope.clone(), viewer)
        };

        // Each reader sees what the next one does, and the events of one cause more. The widest comes first, so that an
        // event that arrives in between counts for no cause.
        let relay = Role::Relay { gets_local: filter.authors.is_some() };
        let with_local = Role::Relay { gets_local: true };
        let all = count(&filter, Role::Operator, true).await?;
        let not_private = count(&filter, with_local, true).await?;
        let shared = count(&filter, relay, true).await?;
        let offered = count(&filter, relay, false).await?;
        left_out.is_partial =
            [&all, &not_private, &shared, &offered].iter().any(|count| count.approximate);
        if !left_out.is_partial {
            left_out.private = all.count.saturating_sub(not_private.count);
            left_out.local = not_private.count.saturating_sub(shared.count);
            left_out.hidden = shared.count.saturating_sub(offered.count);
        }

        let owners = gateway.owners().await?;
        if filter.authors.is_none() && !owners.is_empty() {
            let of_owners = Filter { authors: Some(Vec::from_iter(owners)), ..filter };
            if count(&of_owners, with_local, false).await?.count
                > count(&of_owners, relay, false).await?.count
            {
                left_out.owners_command = Some(self.command_for(&of_owners));
            }
        }

        // An import may have hidden what it keeps back.
        if left_out.kept_back + left_out.hidden > 0 {
            let causes = gateway.store.kept_back_counts().await?;
            left_out.release_commands = causes.iter().map(|(cause, _)| cause.command()).collect();
        }

        // Once the problem is dismissed, its events are among those above.
        let saved = gateway.saved_streams().store;
        let streams = saved.sending_streams().await?;
        let is_listed = !saved.drop_summaries().await?.is_empty();
        if left_out.kept_back > 0
            && streams.iter().any(|stream| stream.doubt_until.is_some())
            && (is_listed || left_out.release_commands.is_empty())
        {
            left_out.release_commands.push("nostr-gateway problem retry stream_unsent".to_owned());
        }
        Ok(())
    }

    fn command_for(&self, filter: &Filter) -> String {
        let auth = if self.auth { " --auth" } else { "" };
        let filter = argument(&json!(filter).to_string());
        format!("nostr-gateway sync {} --direction up{auth} --filter {filter}", argument(&self.url))
    }
}

/// `None` if nothing is left out.
pub(super) fn text(left_out: &LeftOut) -> Option<String> {
    let LeftOut { local, hidden, private, kept_back, is_partial, owners_command, release_commands } =
        left_out;
    let causes =
        [(local, "local"), (hidden, "hidden"), (private, "private"), (kept_back, "kept back")];
    let mut parts = Vec::from_iter(
        causes
            .iter()
            .filter(|(count, _)| **count > 0)
            .map(|(count, cause)| format!("{count} {cause}")),
    );
    if *is_partial {
        parts.push("any local, hidden and private events; too many match to count them".to_owned());
    }
    if parts.is_empty() {
        return None;
    }

    let mut text = format!("left out: {}", parts.join(", "));
    if let Some(command) = owners_command {
        text += &format!("\nto send the owners' own history, run `{command}`");
    }
    for command in release_commands {
        text += &format!("\nto send what is kept back, first run `{command}`");
    }
    Some(text)
}
