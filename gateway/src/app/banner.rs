//! The summary that a gateway prints when it has started. Its last line is `ready`.

use std::net::SocketAddr;

use crate::{first_steps, plural::pluralize};

pub(super) struct Banner {
    pub relay: SocketAddr,
    /// The other addresses of `relay.listen`.
    pub further: Vec<SocketAddr>,
    /// The open addresses of `tls.listen`.
    pub tls: Vec<SocketAddr>,
    pub proxy: Vec<SocketAddr>,
    pub page: Option<String>,
    pub admin: Option<SocketAddr>,
    pub endpoint: String,
    pub addresses: Vec<SocketAddr>,
    pub topics: Vec<String>,
    pub private_topics: Vec<String>,
    pub announced: String,
    pub plugins: Vec<String>,
    pub upstreams: Vec<String>,
    pub events: u64,
    pub data_dir: String,
    /// Nothing is stored or set up yet.
    pub is_first_start: bool,
}

impl std::fmt::Display for Banner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let list = |items: &[String]| match items {
            [] => "none".to_owned(),
            items => items.join(", "),
        };
        let addresses: Vec<_> = self.addresses.iter().map(ToString::to_string).collect();
        writeln!(f, "nostr-gateway {}", env!("CARGO_PKG_VERSION"))?;
        writeln!(f, "  relay     ws://{}", self.relay)?;
        for address in &self.further {
            writeln!(f, "            ws://{address}")?;
        }
        for address in &self.tls {
            writeln!(f, "  tls       wss://{address}")?;
        }
        for address in &self.proxy {
            writeln!(f, "  proxies   ws://{address}")?;
        }
        if let Some(page) = &self.page {
            writeln!(f, "  page      {page}  (`nostr-gateway open` signs you in)")?;
        }
        match self.admin {
            Some(admin) => writeln!(f, "  admin     http://{admin}")?,
            None => writeln!(f, "  admin     none")?,
        }
        writeln!(f, "  endpoint  {}", self.endpoint)?;
        writeln!(f, "  addresses {}", list(&addresses))?;
        writeln!(f, "  topics    {}", list(&self.topics))?;
        if !self.topics.is_empty() {
            writeln!(
                f,
                "            public: anyone can join them, and then sees this machine's addresses"
            )?;
        }
        if !self.private_topics.is_empty() {
            writeln!(f, "  private   {}", list(&self.private_topics))?;
        }
        writeln!(f, "  announced {}", self.announced)?;
        writeln!(f, "  peers     none yet; see the log")?;
        writeln!(f, "  upstream  {}", list(&self.upstreams))?;
        writeln!(f, "  plugins   {}", list(&self.plugins))?;
        writeln!(
            f,
            "  store     {} in {}",
            pluralize(self.events, "event", "events"),
            self.data_dir
        )?;
        if self.is_first_start && self.page.is_some() {
            let [open, connect] = first_steps::after_start(&self.relay.to_string());
            writeln!(f, "next steps\n  1. {open}\n  2. {connect}")?;
        }
        writeln!(f, "ready")
    }
}
