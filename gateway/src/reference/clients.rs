//! Generates the steps for each Nostr client from the file that the page shows.

use serde::Deserialize;

use super::{assert_page, read};

#[derive(Deserialize)]
struct Client {
    name: String,
    is_on_phone: bool,
    is_tested: bool,
    steps: Vec<String>,
}

fn section(Client { name, is_tested, steps, .. }: &Client) -> String {
    let remark = if *is_tested { "" } else { " (from its source, not tried)" };
    let steps = steps.iter().enumerate().map(|(index, step)| format!("{}. {step}\n", index + 1));
    format!("**{name}**{remark}\n\n{}\n", String::from_iter(steps))
}

#[test]
fn the_manual_has_the_steps_of_the_page() {
    let clients: Vec<Client> =
        serde_json::from_str(&read("gateway/src/page/static/clients.json")).unwrap();
    let parts = [false, true].map(|is_on_phone| {
        clients.iter().filter(|client| client.is_on_phone == is_on_phone).map(section).collect()
    });
    assert_page("docs/reference/clients.md", &parts);
}
