//! What the gateway knows about the event that is being evaluated. Requires the `facts` capability.

use crate::{Event, host::facts};

#[doc(inline)]
pub use crate::bindings::nostr_gateway::plugin::facts::{Admission, AuthorClass};

/// Returns the class of the event's author.
pub fn author_class() -> AuthorClass {
    facts::class_of_author()
}

/// Returns how the operator has let the event's author in, if at all. A plugin that gets only public events
/// learns only of moderators.
pub fn admission() -> Option<Admission> {
    facts::admission_of_author()
}

/// Like [`admission`], for any public key in hex, and also in a job. It is never [`Admission::PrivateTopic`].
pub fn admission_of(pubkey: &str) -> Option<Admission> {
    facts::admission_of(pubkey)
}

/// Returns whether an event inside another one has a valid id and signature.
pub fn is_signed(event: &Event) -> bool {
    facts::is_signed(event)
}

/// Returns the public keys of the gateway's owners, sorted. They can change at any time.
pub fn owners() -> Vec<String> {
    facts::owners()
}

/// Returns the endpoint id of the neighbor that delivered the event, if one did.
pub fn neighbor() -> Option<String> {
    facts::neighbor()
}

/// Returns whether the event is a stored one that is evaluated again.
pub fn is_stored() -> bool {
    facts::is_stored()
}

/// Returns the `Origin` header of the client that publishes the event or sends the query. Browsers set it
/// to the address of the page; other programs can send anything.
pub fn client_origin() -> Option<String> {
    facts::client_origin()
}

/// Like [`client_origin`], for the `User-Agent` header.
pub fn user_agent() -> Option<String> {
    facts::user_agent()
}
