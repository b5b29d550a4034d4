//! Checks the names of new topics where that needs the files of the command's user: the working directory, and the
//! data of a gateway that has not started yet.

use std::{fs, path::Path};

use crate::{
    config::{self, Flags, Sources},
    permissions,
    protocol::{TopicName, input, private::invite::is_meant_as_invite},
    store, text_encoding,
};

/// Of a file or standard input with an invite.
pub(super) const MAX_INPUT_BYTES: u64 = 64 * 1024;

/// Refuses the name of a file that has a link or an invite.
pub(super) fn check_no_invite_file(name: &str) -> Result<(), String> {
    if !fs::metadata(name).is_ok_and(|found| found.is_file() && found.len() <= MAX_INPUT_BYTES) {
        return Ok(());
    }

    let text = fs::read(name).ok().and_then(|bytes| text_encoding::decode(&bytes));
    if text.is_some_and(|text| text.split_whitespace().any(is_meant_as_invite)) {
        return Err(format!(
            "this is a file with a link or an invite; to use it: nostr-gateway topic join - < {}",
            permissions::quoted(Path::new(name))
        ));
    }
    Ok(())
}

/// Refuses a `--topic` of `run` that is new here, and was probably not meant as a name.
pub(super) fn check_flags(sources: &Sources, data_dir: &Path) -> Result<(), String> {
    for name in sources.flags.topics.iter().flat_map(|text| TopicName::new(text)) {
        let checked = check_no_invite_file(name.as_str()).and(input::new_topic_name(&name));
        if let Err(why) = checked
            && !is_configured(&name, sources)
            && !was_used(&name, data_dir)
        {
            return Err(format!(
                "--topic: {why}. If it really is a topic's name, put it into topics.join, or join it once with \
                 `topic join --force`"
            ));
        }
    }
    Ok(())
}

fn is_configured(name: &TopicName, sources: &Sources) -> bool {
    let without_flags = Sources { flags: Flags::default(), ..sources.clone() };
    config::one::<Vec<TopicName>>(&without_flags, "topics.join").contains(name)
}

/// Whether this gateway may have used the name before.
pub(super) fn was_used(name: &TopicName, data_dir: &Path) -> bool {
    let earlier_flags = config::topics_of_starts(data_dir);
    let was_flag =
        earlier_flags.iter().flat_map(|text| TopicName::new(text)).any(|used| used == *name);

    // A start reports a database that cannot be read.
    was_flag || store::may_know_topic(data_dir, name).unwrap_or(true)
}
