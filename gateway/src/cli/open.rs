//! `nostr-gateway open`: signs a browser in to the web page of the running gateway.

use std::env;

use clap::Args;
use serde_json::json;
use url::Url;

use super::{GlobalArgs, Outcome, Output, Session, show};
use crate::commands::page::{PageSignOut, PageToken, Token};

#[derive(Debug, Args)]
pub struct OpenArgs {
    /// Only print the link
    #[arg(long)]
    print: bool,
    /// The address at which your browser reaches the gateway, if that is a proxy, a tunnel or a
    /// container's published port, like http://127.0.0.1:8080
    #[arg(long, value_parser = page_url)]
    url: Option<Url>,
    /// Open nothing; sign all browsers out and withdraw unused links
    #[arg(long, conflicts_with_all = ["print", "url"])]
    sign_out_all: bool,
    #[command(flatten)]
    output: Output,
}

/// Accepts the relay's own URL too.
fn page_url(given: &str) -> Result<Url, &'static str> {
    let given = given.strip_prefix("ws").map_or_else(|| given.into(), |rest| format!("http{rest}"));
    let url = Url::parse(&given).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.ok_or("write a URL that starts with http:// or https://")
}

pub(super) fn run(args: &OpenArgs, global: &GlobalArgs) -> Outcome {
    if args.sign_out_all {
        return show(&PageSignOut {}, args.output, global);
    }
    let Token { url, token, valid_s } =
        Session::open_for::<PageToken>(global)?.ask(&PageToken {})?;
    let page = args.url.as_ref().map_or(url, Url::to_string);
    // Browsers do not send the fragment, so the token gets into no proxy's log.
    let link = format!("{}#token={token}", page.split('#').next().unwrap_or_default());
    args.output.print(json!({ "link": link, "valid_s": valid_s }), || format!("{link}\n"))?;
    if !args.output.json {
        eprintln!("The link signs one browser in, within {} minutes.", valid_s / 60);
        if !args.print && (!has_browser() || webbrowser::open(&link).is_err()) {
            eprintln!("No browser was started. If yours needs another address, add --url.");
        }
    }
    Ok(())
}

/// Without a desktop, a text browser would be started, which cannot run the page.
fn has_browser() -> bool {
    cfg!(any(target_os = "macos", windows))
        || ["BROWSER", "DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| env::var_os(name).is_some())
}
