//! Accepts authors who have paid. An unknown author's events wait while a job asks the payment server.

use nostr_gateway_plugin::{
    Background, Context, Event, EventFilter, Verdict, config, export_event_filter,
    http::{self, Request},
    jobs, kv,
};

const PAID_TTL_S: u64 = 86_400;
/// Short, so that a payment takes effect soon.
const UNPAID_TTL_S: u64 = 30;

struct PaidAccess {
    api: String,
    reason: String,
}

impl EventFilter for PaidAccess {
    fn init() -> Result<Self, String> {
        Ok(Self { api: config::required("api")?, reason: config::required("reason")? })
    }

    fn evaluate(&mut self, event: Event, _context: Context) -> Verdict {
        match kv::get_json(&event.pubkey) {
            Some(true) => Verdict::Accept,
            Some(false) => Verdict::Reject(self.reason.clone()),
            None => jobs::wait_for(&event.pubkey),
        }
    }
}

impl Background for PaidAccess {
    fn run(&mut self, job: Option<String>) -> Result<(), String> {
        let Some(pubkey) = job else { return Ok(()) };
        // After an error, the events keep waiting, and the gateway retries the job.
        let request = Request::get(&format!("{}{pubkey}", self.api));
        let answer: serde_json::Value =
            http::send(&request).map_err(http::Error::into_message)?.json()?;
        let has_paid = answer["paid"].as_bool().ok_or("the response has no field `paid`")?;
        let ttl_s = if has_paid { PAID_TTL_S } else { UNPAID_TTL_S };
        // A full cache only costs another request.
        let _ = kv::set_json(&pubkey, &has_paid, Some(ttl_s));
        for Event { id, .. } in jobs::waiting() {
            let decided =
                if has_paid { jobs::release(&id) } else { jobs::reject(&id, &self.reason) };
            decided.map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

export_event_filter!(PaidAccess, background);

#[cfg(test)]
mod tests {
    use nostr_gateway_plugin::testing::{self, Gateway};

    use super::*;

    #[test]
    fn an_author_gets_in_after_paying() {
        let (gateway, note) = (Gateway::of("plugin.toml"), testing::note("hello"));
        let url = format!("https://pay.example.com/members/{}", note.pubkey);
        let mut filter = gateway.start::<PaidAccess>().unwrap();
        filter.evaluate(&note);
        filter.run_jobs();
        assert_eq!(gateway.decision(&note.id), None, "the server is down");

        gateway.set_response(&url, 200, r#"{"paid": false}"#);
        filter.run_jobs();
        assert!(matches!(gateway.decision(&note.id), Some(Verdict::Reject(_))));

        gateway.set_response(&url, 200, r#"{"paid": true}"#);
        gateway.pass(UNPAID_TTL_S);
        filter.evaluate(&note);
        filter.run_jobs();
        assert_eq!(gateway.decision(&note.id), Some(Verdict::Accept));
        assert_eq!(filter.evaluate(&note), Verdict::Accept);
    }
}
