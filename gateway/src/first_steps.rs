//! The steps that a new user is told, by `--help` and by the first start. The README and the first guide quote them.

/// The steps after `nostr-gateway run`, for a relay at this address.
pub fn after_start(relay: &str) -> [String; 2] {
    [
        "Run `nostr-gateway open`, and choose: your timeline, a topic, or a bridge.".to_owned(),
        format!("Use `ws://{relay}` in your Nostr client. The page has the steps for each."),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_same_steps() {
        for file in ["README.md", "docs/guide/first-steps.md"] {
            let text = crate::reference::read(file);
            for step in after_start("127.0.0.1:4869") {
                assert!(text.contains(&step), "{file} lacks: {step}");
            }
        }
    }
}
