//! Finds the files of this gateway's users that were on the disk, and are gone. It needs no running gateway.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::traits::files::FileFacts;
use nostr_gateway_protocol::PublicKey;
use nostr_gateway_sys::clock::unix_now;

use crate::{config::FilesConfig, rule::Rule};

/// Counts those of the `absent` files that the gateway itself never deletes or evicts.
pub fn count_lost(absent: &[FileFacts], owners: BTreeSet<PublicKey>, config: &FilesConfig) -> u64 {
    let kept_authors = config.keep_authors.iter().copied().collect();
    let rule = Rule { owners: owners.into(), kept_authors, ..Rule::default() };

    let verdicts = absent.iter().filter_map(|facts| rule.apply(facts, unix_now()));
    verdicts.filter(|verdict| verdict.is_admitted && verdict.rank.reason.is_own()).count() as u64
}
