//! `nostr-gateway inbox`: turns an owner's inbox on and off.

use std::{net::SocketAddr, process::ExitCode};

use clap::Subcommand;
use serde_json::Value;

use super::{KeyArgs, for_signing, show};
use crate::{
    admin::api::OwnerRequest,
    cli::{GlobalArgs, json_fields::number, table::duration},
    clock::unix_now,
};

#[derive(Debug, Subcommand)]
pub enum InboxCommand {
    /// Add an owner with an inbox, and print the card that they must sign and publish
    ///
    /// The card is valid for 180 days. Run this again to renew it.
    On {
        #[command(flatten)]
        owner: KeyArgs,
        /// Also receive at this IP address and UDP port, which become public; needs inbox.direct
        #[arg(long, value_name = "ADDR")]
        address: Option<SocketAddr>,
    },
    /// Close an inbox, and print the request that withdraws its card
    Off(KeyArgs),
}

pub(in crate::cli) fn run(command: InboxCommand, global_args: GlobalArgs) -> ExitCode {
    let (request, output, explanation) = match command {
        InboxCommand::On { owner: KeyArgs { key, output }, address } => (
            OwnerRequest::InboxOn { key, address },
            output,
            "The inbox opens when its card is published. Everyone can then see that you have an \
             inbox, and when it is online.\nAlso add ws://127.0.0.1:4869/ to the DM relays in your client.",
        ),
        InboxCommand::Off(KeyArgs { key, output }) => (
            OwnerRequest::InboxOff { key },
            output,
            "The inbox is closed. Senders keep trying it until its card is withdrawn.",
        ),
    };
    show(request, output, global_args, |reply| for_signing(reply, explanation))
}

pub(super) fn state(inbox: &Value) -> String {
    match inbox["problem"].as_str() {
        _ if inbox.is_null() => "off".to_owned(),
        Some(problem) => format!("closed: {problem}"),
        None => {
            let left = number(&inbox["expires_at"]).saturating_sub(unix_now());
            format!("open; its card expires in {}", duration(left))
        }
    }
}
