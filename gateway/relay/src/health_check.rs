//! The two forms of `/health`.

use futures_util::future::BoxFuture;
use hyper::Uri;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthCheck {
    /// Fails if the gateway cannot store events or serve its topics.
    Basic,
    /// `/health?strict` fails on every serious problem.
    Strict,
}

impl HealthCheck {
    pub fn of(uri: &Uri) -> Self {
        let mut pairs = uri.query().unwrap_or_default().split('&');
        let is_strict = pairs.any(|pair| pair.split('=').next() == Some("strict"));
        if is_strict { Self::Strict } else { Self::Basic }
    }
}

/// Runs a check, and returns why it fails. Anyone may read that text.
pub type Health = Box<dyn Fn(HealthCheck) -> BoxFuture<'static, Option<String>> + Send + Sync>;
