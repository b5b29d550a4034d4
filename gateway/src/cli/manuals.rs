//! `nostr-gateway completions` and `man-pages`: generates both from the definition of the command line.

use std::{fs, io, path::Path};

use clap::CommandFactory;
use clap_complete::Shell;
use clap_mangen::Man;

use super::{Cli, Failure, Outcome, print};

pub(super) fn completions(shell: Shell) -> Outcome {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "nostr-gateway", &mut script);
    print(&String::from_utf8_lossy(&script))
}

pub(super) fn man_pages(folder: &Path) -> Outcome {
    match write_pages(folder) {
        Ok(count) => print(&format!("wrote {count} pages to {}\n", folder.display())),
        Err(error) => Err(Failure::other(format!("cannot write to {}: {error}", folder.display()))),
    }
}

/// Writes a page for each command, and returns their number.
fn write_pages(folder: &Path) -> io::Result<usize> {
    fn write(command: &clap::Command, folder: &Path) -> io::Result<usize> {
        let source = concat!("nostr-gateway ", env!("CARGO_PKG_VERSION"));
        Man::new(command.clone()).source(source).generate_to(folder)?;
        let shown = command.get_subcommands().filter(|sub| !sub.is_hide_set());
        Ok(1 + shown.map(|sub| write(sub, folder)).sum::<io::Result<usize>>()?)
    }
    fs::create_dir_all(folder)?;
    let mut command = Cli::command().disable_help_subcommand(true);
    command.build();
    write(&command, folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_page_with_its_flags() {
        let folder = tempfile::tempdir().unwrap();
        let count = write_pages(folder.path()).unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), count);
        let page = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
        for command in Cli::command().get_subcommands().filter(|sub| !sub.is_hide_set()) {
            let text = page(&format!("nostr-gateway-{}.1", command.get_name()));
            assert!(text.contains(r"\-\-data\-dir"), "{text}");
        }
        assert!(page("nostr-gateway-plugin-add.1").contains(r"\-\-grant"));
        assert!(!page("nostr-gateway-run.1").contains(r"after\-restore"));
    }
}
