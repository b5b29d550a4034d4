//! `nostr-gateway phone`.

use clap::Subcommand;

use super::{GlobalArgs, Outcome, Output, Printed, Session, print_reply, show};
use crate::commands::{
    Command,
    format::qr_code,
    phone::{PhoneOff, PhoneOn, PhoneReport, PhoneStatus},
};

#[derive(Subcommand)]
pub enum PhoneCommand {
    /// Listen on the local network, now and after every restart, and show the URL with its QR code
    ///
    /// Only owners and guests are served there, after they have authenticated. An owner can do what a client on
    /// this machine can. The traffic is not encrypted.
    On(Printed<PhoneOn>),
    /// Stop listening on the local network, and disconnect the phones
    Off(Output),
    /// Show the current URL with its QR code
    Status(Output),
}

pub fn run(command: PhoneCommand, global: &GlobalArgs) -> Outcome {
    match command {
        PhoneCommand::On(args) => show_with_code(&args.command, args.output, global),
        PhoneCommand::Off(output) => show(&PhoneOff {}, output, global),
        PhoneCommand::Status(output) => show_with_code(&PhoneStatus {}, output, global),
    }
}

fn show_with_code<C: Command<Reply = PhoneReport>>(
    command: &C,
    output: Output,
    global: &GlobalArgs,
) -> Outcome {
    let report = Session::open_for::<C>(global)?.ask(command)?;
    print_reply(command, &report, output)?;
    let url = report.state.urls.first().filter(|_| !output.json);
    url.map_or(Ok(()), |url| super::output::print_unescaped(&qr_code(url)))
}
