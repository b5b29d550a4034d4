//! Runs a gateway as another Rust program would. Released paths and signatures must keep compiling here.

use std::time::Duration;

use nostr_gateway::{
    app::App,
    config::{self, Config, Flags, Loaded, Sources},
    data_dir::DataDir,
    protocol::Event,
    service_manager::Handover,
};
use nostr_sdk::{Client, EventBuilder, Filter, JsonUtil, Keys};

const OFFLINE: &str = r#"
endpoint = { bind = "127.0.0.1:0", iroh_relays = "disabled" }
discovery = { dht = false, mdns = false }
secrets = { store = "file" }
"#;
const TIMEOUT: Duration = Duration::from_secs(60);

async fn connect(app: &App) -> anyhow::Result<Client> {
    let client = Client::default();
    client.add_relay(format!("ws://127.0.0.1:{}", app.port())).await?;
    client.try_connect(TIMEOUT).await;
    Ok(client)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_loads_a_config_and_runs_an_app() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("config.toml");
    std::fs::write(&file, OFFLINE)?;
    let any_port = Some("127.0.0.1:0".to_owned());
    let sources = Sources {
        file: Some(file),
        data_dir: Some(dir.path().join("data")),
        flags: Flags { listen: any_port.clone(), admin: any_port, ..Flags::default() },
        ..Sources::default()
    };
    let Loaded { config, data_dir, .. } = config::load(&sources)?;
    let start = async |config: Config, data_dir| {
        App::start(config, sources.clone(), data_dir, None, &mut Handover::default()).await
    };

    let app = start(config.clone(), DataDir::open(&data_dir)?).await?;
    let note = EventBuilder::text_note("hello").sign_with_keys(&Keys::generate())?;
    let client = connect(&app).await?;
    assert_eq!(client.send_event(&note).await?.success.len(), 1);
    client.shutdown().await;

    let app = start(config, app.stop().await).await?;
    let found = connect(&app).await?.fetch_events(Filter::new(), TIMEOUT).await?;
    let found: Vec<_> = found.iter().map(|event| Event::parse(&event.as_json())).collect();
    assert!(matches!(&found[..], [Ok(event)] if event.id.to_string() == note.id.to_hex()));
    app.stop().await;
    Ok(())
}
