//! Places the mail that this gateway holds as a relay. It never enters a topic, whatever its way in: members could
//! not read it, and would mail it on.

use nostr_gateway_protocol::Reason;

use super::{Placed, WayIn};
use crate::{Audience, LocalReason, Placement};

pub(super) fn place(way: &WayIn) -> Result<Placed, Reason> {
    if way.origin.topic().is_some() {
        return Err(Reason::blocked("mail is not allowed in topics"));
    }
    let placement = Placement::new(Audience::Local(LocalReason::Barred), Vec::new());
    Ok(Placed { wanted: placement.clone(), placement, deferred: None, remark: None })
}
