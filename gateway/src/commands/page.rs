//! Commands that sign browsers in to the web page, and out.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Audited, Command, CommandError, Context, Entry, Needs, entry};
use crate::{
    page::{Sessions, TOKEN_LIFETIME},
    plural::pluralize,
    tasks,
};

pub const ALL: &[Entry] = &[entry::<PageToken>(""), entry::<PageSignOut>("")];

fn page(gateway: &Context) -> Result<&(String, Arc<Sessions>), CommandError> {
    let why = "the web page is off; set relay.page = true and restart the gateway";
    gateway.running()?.page.as_ref().ok_or_else(|| CommandError::refused(why))
}

/// Creates a token that signs one browser in.
#[derive(Clone, Serialize, Deserialize)]
pub struct PageToken {}

#[derive(Serialize, Deserialize)]
pub struct Token {
    pub url: String,
    pub token: String,
    pub valid_s: u64,
}

impl Command for PageToken {
    const NAME: &str = "page_token";
    type Reply = Token;

    async fn run(&self, gateway: &Context) -> Result<Token, CommandError> {
        let (url, sessions) = page(gateway)?;
        Ok(Token {
            url: url.clone(),
            token: sessions.new_token(),
            valid_s: TOKEN_LIFETIME.as_secs(),
        })
    }

    fn audit(&self, _: Option<&Token>) -> Audited {
        Some(("page_link", json!({})))
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PageSignOut {}

#[derive(Serialize, Deserialize)]
pub struct SignedOut {
    ended: usize,
}

impl Command for PageSignOut {
    const NAME: &str = "page_sign_out";
    const NEEDS: Needs = Needs::Store;
    type Reply = SignedOut;

    async fn run(&self, gateway: &Context) -> Result<SignedOut, CommandError> {
        // Sessions outlast a stop of the gateway, and a time in which the page is off.
        let in_use = page(gateway).ok().map(|(_, sessions)| sessions.clone());
        let data_dir = gateway.data_dir.clone();
        let close = move || in_use.unwrap_or_else(|| Sessions::load(&data_dir).into()).close_all();
        Ok(SignedOut { ended: tasks::blocking(close).await?? })
    }

    fn audit(&self, reply: Option<&SignedOut>) -> Audited {
        Some((Self::NAME, json!({ "ended": reply.map(|reply| reply.ended) })))
    }

    fn text(&self, reply: &SignedOut) -> String {
        format!("ended {}\n", pluralize(reply.ended as u64, "session", "sessions"))
    }
}
