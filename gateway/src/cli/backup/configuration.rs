//! Says what has become of the configuration of a restored backup, and what the gateway would start.

use std::path::Path;

use crate::{
    app::restore::{
        Restored,
        configuration::{self, Placed, load, load_copy},
    },
    cli::config_editor::ConfigEditor,
    commands::{backup::Restore, format::escaped},
    config::{Config, portable},
    plugins::{
        self,
        package::{
            folders::folders,
            grants::Grants,
            manifest::{self, Manifest},
        },
    },
};

/// Returns what was done, for the user. The data is restored, even if this fails.
pub(super) fn restore(editor: &ConfigEditor, command: &Restore, restored: &Restored) -> String {
    let sources = editor.as_it_ran();
    let data_dir = &editor.session.data_dir;
    let mut text = String::new();

    if let Some(folder) = &restored.configuration {
        let copy = data_dir.join(folder).join(portable::FILE);
        text = match place(&copy, editor, command) {
            Ok(done) => done,
            Err(why) => format!(
                "the backup's configuration is not in use: {why:#}\nit is in {}{}\n",
                copy.display(),
                load_copy(&copy, &sources)
                    .map_or(String::new(), |it| format!(", and listens on {}", listeners(&it)))
            ),
        };
    }

    if let Some(config) = load(&sources) {
        text += &format!("a start listens on {}\n", listeners(&config));
        text.extend(programs(&config, data_dir).iter().map(|line| escaped(line) + "\n"));
    }
    text
}

fn place(copy: &Path, editor: &ConfigEditor, command: &Restore) -> anyhow::Result<String> {
    anyhow::ensure!(
        !command.new_identity,
        "a second gateway would repeat the streams of the first"
    );
    let sources = editor.as_it_ran();
    let data_dir = &editor.session.data_dir;
    if editor.session.runtime().block_on(configuration::place(copy, &sources, data_dir))?
        == Placed::Same
    {
        return Ok("the gateway has the backup's configuration\n".to_owned());
    }

    let written = format!(
        "wrote the backup's configuration to {}",
        sources.path().unwrap_or_default().display()
    );
    // A running gateway writes it itself, unless it may not.
    if editor.is_live {
        return Ok(written + "; restart the gateway to apply all of it\n");
    }
    // `autostart on` may come before the first start.
    sources.record_start(data_dir);
    Ok(written + "\n")
}

fn listeners(config: &Config) -> String {
    let mut all = Vec::new();
    all.extend(config.relay.listen.iter().map(|address| format!("{address} (relay.listen)")));
    all.extend(config.tls.listen.iter().map(|address| format!("{address} (tls.listen)")));
    all.extend(
        config.relay.proxy_listen.iter().map(|address| format!("{address} (relay.proxy_listen)")),
    );
    all.push(format!("{} (admin.listen)", config.admin.listen));
    all.push(format!("UDP {} (endpoint.bind)", config.endpoint.bind));
    all.join(", ")
}

/// A line for each enabled plugin that runs outside the sandbox.
fn programs(config: &Config, data_dir: &Path) -> Vec<String> {
    let grants = Grants::read(data_dir).unwrap_or_default();
    let folders =
        folders(&plugins::dir(&config.plugins, data_dir).0, |_, _| {}).unwrap_or_default();
    let manifests =
        folders.iter().flat_map(|folder| Manifest::read(&folder.join(manifest::FILE_NAME)));

    manifests
        .filter(|manifest| !manifest.program.is_empty() && grants.is_enabled(&manifest.id))
        .map(|Manifest { id, program, .. }| {
            format!("the plugin {id} runs the program: {}", program.join(" "))
        })
        .collect()
}
