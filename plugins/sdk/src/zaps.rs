//! Reads zap receipts (NIP-57). Requires the `facts` capability.
//!
//! A wallet service signs a receipt with its own key, so a rule about authors must look at the signer of the
//! request inside. Requests are public, and anyone can wrap one into a new receipt. So a receipt stands for its
//! sender only if it says nothing that the sender has not signed, and only a few times.

use std::{
    collections::{BTreeSet, HashMap},
    mem,
};

use crate::{
    Event, facts,
    references::{self, is_id, values},
};

/// The kind of receipts.
pub const RECEIPT: u16 = 9_735;
const REQUEST: u16 = 9_734;

/// An invoice with route hints, or the relay hint after a target.
const MAX_INVOICE_BYTES: usize = 4_096;
const MAX_HINT_BYTES: usize = 256;
/// What a request's JSON needs besides its content and tags.
const REQUEST_OVERHEAD_BYTES: usize = 1_024;
/// Tags that a receipt may have besides as many as its request.
const MAX_OWN_TAGS: usize = 8;

/// A wallet may sign a receipt again after a failure.
const MAX_RECEIPTS_PER_REQUEST: usize = 2;
/// [`ReceiptLimit`] remembers at least this many requests, and at most twice as many.
const MIN_REQUESTS: usize = 20_000;

/// Returns the request inside a receipt, if its signature is valid, the targets of both are equal, and the
/// receipt adds no text.
pub fn request(receipt: &Event) -> Option<Event> {
    if receipt.kind != RECEIPT {
        return None;
    }
    let json = values(receipt, "description").next()?;
    let request = references::parse(json).filter(|request| request.kind == REQUEST)?;
    let has_equal = |name| {
        BTreeSet::from_iter(values(receipt, name)) == BTreeSet::from_iter(values(&request, name))
    };
    // Some wallets copy only the id of an article, and not its address.
    let has_only_id =
        values(receipt, "a").next().is_none() && values(receipt, "e").next().is_some();
    let is_faithful = has_equal("p")
        && has_equal("e")
        && (has_equal("a") || has_only_id)
        && (receipt.content.is_empty() || receipt.content == request.content)
        && receipt.tags.len() <= request.tags.len() + MAX_OWN_TAGS
        && receipt.tags.iter().all(|tag| is_technical(tag, &request, json))
        && json.len() <= max_json_bytes(&request);
    (is_faithful && facts::is_signed(&request)).then_some(request)
}

/// Returns whether a tag of a receipt is copied from its request, or is one of NIP-57 with a fitting value.
fn is_technical(tag: &[String], request: &Event, json: &str) -> bool {
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    let is_hint = |text: &String| {
        text.is_empty()
            || is_id(text)
            || text.starts_with("ws") && text.len() <= MAX_HINT_BYTES && !text.contains(' ')
    };
    if request.tags.iter().any(|own| own == tag) {
        return true;
    }
    let [name, value, hints @ ..] = tag else { return false };
    let has_fitting_value = match name.as_str() {
        "p" | "e" | "a" => true,
        "P" => *value == request.pubkey,
        "description" => value == json,
        "bolt11" => {
            value.len() <= MAX_INVOICE_BYTES && value.bytes().all(|b| b.is_ascii_alphanumeric())
        }
        "preimage" => value.is_empty() || is_id(&value.to_ascii_lowercase()),
        "amount" | "k" => is_number(value),
        _ => false,
    };
    has_fitting_value && hints.len() <= 2 && hints.iter().all(is_hint)
}

/// Unsigned fields could make the JSON any length. An escape takes up to three times the bytes of its letter.
fn max_json_bytes(request: &Event) -> usize {
    let tags: usize = request.tags.iter().flatten().map(|value| value.len() + 4).sum();
    REQUEST_OVERHEAD_BYTES + 3 * (request.content.len() + tags)
}

/// Counts the receipts of recent requests, in the memory of one instance.
#[derive(Default)]
pub struct ReceiptLimit {
    /// The receipts of each request, both by the beginning of their ids.
    newer: HashMap<u64, Vec<u64>>,
    older: HashMap<u64, Vec<u64>>,
}

impl ReceiptLimit {
    /// Returns whether a receipt is among the first two of its request. The same receipt counts once.
    pub fn admits(&mut self, receipt: &Event, request: &Event) -> bool {
        if self.newer.len() >= MIN_REQUESTS {
            self.older = mem::take(&mut self.newer);
        }
        let key = prefix(request);
        let receipts =
            self.newer.entry(key).or_insert_with(|| self.older.remove(&key).unwrap_or_default());
        if !receipts.contains(&prefix(receipt)) && receipts.len() < MAX_RECEIPTS_PER_REQUEST {
            receipts.push(prefix(receipt));
        }
        receipts.contains(&prefix(receipt))
    }
}

fn prefix(event: &Event) -> u64 {
    event.id.get(..16).and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Gateway, author, note, zap_receipt};

    #[test]
    fn a_receipt_stands_for_its_sender_only_if_it_adds_nothing() {
        let receipt = zap_receipt(1, &author(2), &note("my song"));
        let sender = |gateway: &Gateway, receipt: &Event| {
            gateway.run(|| request(receipt)).map(|request| request.pubkey)
        };
        let with = |tag: &[&str]| {
            let mut receipt = receipt.clone();
            receipt.tags.push(tag.iter().map(|value| (*value).to_owned()).collect());
            receipt
        };
        let gateway = Gateway::new();
        for plain in [receipt.clone(), with(&["preimage", &author(9)]), with(&["P", &author(2)])] {
            assert_eq!(sender(&gateway, &plain), Some(author(2)));
        }
        for changed in [
            Event { content: "buy now".to_owned(), ..receipt.clone() },
            Event { kind: 1, ..receipt.clone() },
            with(&["t", "casino"]),
            with(&["alt", "buy now"]),
            with(&["bolt11", "buy now at https://ads.example"]),
            with(&["description", "buy now"]),
            with(&["p", &author(9)]),
            with(&["e", &author(9)]),
            with(&["P", &author(9)]),
            with(&["P", &author(2), "buy now"]),
        ] {
            assert_eq!(sender(&gateway, &changed), None, "{:?}", changed.tags.last());
        }
        let request_id = gateway.run(|| request(&receipt)).unwrap().id;
        assert_eq!(sender(&gateway.with_forged(&request_id), &receipt), None);
    }

    #[test]
    fn a_wallet_may_leave_out_the_address_beside_an_id() {
        let mut receipt = zap_receipt(1, &author(2), &note("my article"));
        let description = receipt.tags.last_mut().unwrap();
        description[1] = description[1].replace(r#"["p","#, r#"["a","30023:x:y"],["p","#);
        let request = Gateway::new().run(|| request(&receipt)).unwrap();
        assert_eq!(request.tags[0][0], "a");
    }

    #[test]
    fn one_request_gets_two_receipts() {
        let receipts = [1, 2, 3, 1].map(|number| zap_receipt(number, &author(2), &note("my song")));
        let request = Gateway::new().run(|| request(&receipts[0])).unwrap();
        let mut limit = ReceiptLimit::default();
        assert_eq!(receipts.map(|one| limit.admits(&one, &request)), [true, true, false, true]);
    }
}
