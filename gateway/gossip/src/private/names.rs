//! Keeps the newest names of the members. An admin gives each member the name for which its invite was made.

use std::collections::BTreeMap;

use nostr_gateway_protocol::{
    hex,
    private::{MemberId, admission::Admission, epochs::Epochs, names::Names},
};

use super::PrivateTopic;

impl PrivateTopic {
    /// Takes the names that a member has passed on, if they are newer and signed by the admin.
    pub(super) fn take_names(&self, names: Names) {
        let mut details = self.keep.details();
        if !names.replace(&details.names, &self.topic) {
            return;
        }
        let earlier = std::mem::replace(&mut details.names, names);
        drop(details);
        // If this gateway is an admin too, it adds the names that the other one lacks.
        self.name_members(&self.epochs.load(), std::iter::empty(), earlier.names);
        self.unsaved.notify_one();
        self.tell_neighbors.notify_one();
    }

    /// As an admin, names the holders of these admissions, and adds `new_names`. Returns whether it has signed.
    pub(super) fn name_members<'a>(
        &self,
        epochs: &Epochs,
        admissions: impl Iterator<Item = &'a Admission>,
        mut new_names: BTreeMap<String, String>,
    ) -> bool {
        let Some(admin) = epochs.admin_key() else { return false };
        if epochs.is_unconfirmed() {
            return false;
        }
        let mut details = self.keep.details();
        new_names.retain(|id, _| !details.names.names.contains_key(id));
        for admission in admissions {
            let invite = hex::encode(&admission.invite);
            if let Some(name) = details.invited.get(&invite)
                && admission.is_valid(&self.topic)
            {
                new_names.insert(admission.member.to_string(), name.clone());
                details.invited.remove(&invite);
            }
        }

        let parse = |id: &str| hex::decode(id).map(MemberId);
        let is_member = |id: &str| parse(id).is_some_and(|id| epochs.is_member(id));
        let is_excluded =
            |id: &str| parse(id).is_some_and(|id| epochs.exclusions().contains_key(&id));
        let has_new_name = new_names.keys().any(|id| is_member(id));
        // Members show the signer as the admin, so this gateway takes the place of one that is gone.
        let replaces_signer = !is_member(&details.names.signer) && epochs.is_member(self.me);
        if !has_new_name && !replaces_signer {
            return false;
        }

        let mut names = details.names.names.clone();
        names.extend(new_names);
        // The list of removals shows excluded members by name.
        names.retain(|id, _| is_member(id) || is_excluded(id));
        let version = details.names.version.saturating_add(1);
        details.names = Names::sign(&self.topic, admin, version, self.me.to_string(), names);
        self.unsaved.notify_one();
        true
    }
}
