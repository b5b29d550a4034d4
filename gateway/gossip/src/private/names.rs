//! Signs the names of members, as an admin. A member gets the name for which its invite was made.

use std::collections::BTreeMap;

use nostr_gateway_protocol::{
    hex,
    private::{MemberId, admission::Admission, epochs::Epochs, names::Names},
};

use super::PrivateTopic;

impl PrivateTopic {
    /// As an admin, names the holders of these admissions, and adds the names in `more`. Returns whether it has signed.
    pub(super) fn name_members<'a>(
        &self,
        epochs: &Epochs,
        admissions: impl Iterator<Item = &'a Admission>,
        mut more: BTreeMap<String, String>,
    ) -> bool {
        let Some(admin) = epochs.admin_key().filter(|_| !epochs.is_unconfirmed()) else {
            return false;
        };
        let mut details = self.keep.details();
        more.retain(|id, _| !details.names.names.contains_key(id));
        for admission in admissions {
            let invite = hex::encode(&admission.invite);
            if details.invited.contains_key(&invite) && admission.is_valid(&self.topic) {
                more.extend(
                    details
                        .invited
                        .remove(&invite)
                        .map(|name| (admission.member.to_string(), name)),
                );
            }
        }
        let is_member = |id: &str| hex::decode(id).is_some_and(|id| epochs.is_member(MemberId(id)));
        let is_known = |id: &str| {
            is_member(id)
                || hex::decode(id).is_some_and(|id| epochs.exclusions().contains_key(&MemberId(id)))
        };
        if !more.keys().any(|id| is_member(id))
            && (is_member(&details.names.signer) || !epochs.is_member(self.me))
        {
            return false;
        }
        let names = details
            .names
            .names
            .clone()
            .into_iter()
            .chain(more)
            .filter(|(id, _)| is_known(id))
            .collect();
        details.names = Names::sign(
            &self.topic,
            admin,
            details.names.version.saturating_add(1),
            self.me.to_string(),
            names,
        );
        self.unsaved.notify_one();
        true
    }
}
