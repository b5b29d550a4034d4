//! Asks the ACME server for its directory, to see whether it answers. The library does that only as part of an order.

use std::time::Duration;

use tokio_rustls::rustls::ClientConfig;
use tokio_rustls_acme::acme::HttpsRequestError;

use super::explain_request;

const TIMEOUT: Duration = Duration::from_secs(30);

/// # Errors
/// With the reason, in words for the operator.
pub async fn check(tls: &ClientConfig, url: &str) -> Result<(), String> {
    let body = tokio::time::timeout(TIMEOUT, get(tls, url))
        .await
        .map_err(|_| "the ACME server does not answer")?
        .map_err(|error| explain_request(&error))?;

    // The page of a proxy, or of a server in maintenance, may have a good status too.
    let directory: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
    directory["newOrder"].is_string().ok_or_else(|| format!("{url} is not an ACME directory"))
}

async fn get(tls: &ClientConfig, url: &str) -> Result<String, HttpsRequestError> {
    let failed = |error: reqwest::Error| HttpsRequestError::Http(error.into());
    let client = reqwest::Client::builder().tls_backend_preconfigured(tls.clone());
    let client = client.user_agent(concat!("nostr-gateway/", env!("CARGO_PKG_VERSION")));
    let response = client.build().map_err(failed)?.get(url).send().await.map_err(failed)?;

    let status = response.status();
    let body = response.text().await.map_err(failed)?;
    if status.is_success() {
        Ok(body)
    } else {
        Err(HttpsRequestError::Non2xxStatus { status_code: status.as_u16(), body })
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_sys::ca_certs;
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;

    async fn check_answer(status: u16, body: &str) -> Result<(), String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/dir", listener.local_addr().unwrap());
        let serve = async {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            while !lines.next_line().await.unwrap().unwrap().is_empty() {}
            let answer =
                format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            lines.get_mut().write_all(answer.as_bytes()).await.unwrap();
        };
        let tls = ca_certs::client_config(ca_certs::verifier(Vec::new(), Vec::new()));
        tokio::join!(check(&tls, &url), serve).0.map_err(|why| why.replace(&url, "URL"))
    }

    #[tokio::test]
    async fn only_a_directory_counts_as_an_answer() {
        let problem = r#"{"type":"urn:ietf:params:acme:error:serverInternal","detail":"down"}"#;
        let refusal = "the ACME server refuses the request with HTTP 503";
        let detailed = format!("{refusal}, urn:ietf:params:acme:error:serverInternal, down");
        for (status, body, expected) in [
            (200, r#"{"newOrder":"https://acme.example/order"}"#, Ok(())),
            (200, "<html>", Err("URL is not an ACME directory")),
            (200, "[]", Err("URL is not an ACME directory")),
            (503, "<html>", Err(refusal)),
            (503, problem, Err(&detailed)),
        ] {
            assert_eq!(check_answer(status, body).await, expected.map_err(str::to_owned), "{body}");
        }
    }
}
