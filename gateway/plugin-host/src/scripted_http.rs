//! An HTTP client that answers from a script and never uses the network, for checking and testing plugins.

use std::collections::HashMap;

use futures_util::{
    FutureExt,
    future::{BoxFuture, ready},
};
use nostr_gateway_pipeline::traits::plugins::http::{
    Addresses, HttpClient, HttpError, HttpRequest, HttpResponse,
};
use parking_lot::Mutex;
use url::Url;

pub type Scripted = Result<HttpResponse, HttpError>;

#[derive(Default)]
pub struct ScriptedHttp(Mutex<HashMap<Url, Scripted>>);

impl ScriptedHttp {
    pub fn set(&self, url: Url, response: Scripted) {
        self.0.lock().insert(url, response);
    }
}

impl HttpClient for ScriptedHttp {
    fn send<'a>(
        &'a self,
        HttpRequest { url, .. }: &'a HttpRequest,
        _: Addresses,
    ) -> BoxFuture<'a, Scripted> {
        let missing = || Err(HttpError::Failed(format!("no response is scripted for {url}")));
        ready(self.0.lock().get(url).cloned().unwrap_or_else(missing)).boxed()
    }
}
