//! Tests what happens to a plugin's data and memory when it is removed or replaced.

use std::{fs, path::Path, time::Duration};

use nostr_gateway_tests::{GatewayBuilder, RawClient, events, poll_until};
use nostr_sdk::Keys;

use crate::GATEWAY;

const SOON: Duration = Duration::from_secs(60);

/// Writes a plugin with a fixture component into a folder.
fn write(folder: &Path, id: &str, component: &str, capabilities: &str, more: &str) {
    fs::create_dir_all(folder).unwrap();
    let file = format!("{component}.wasm");
    let built =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../plugins").join(component).join(&file);
    fs::copy(built, folder.join(&file)).unwrap();
    let text = format!(
        "id = \"{id}\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\nfile = \"{file}\"\n\
         capabilities = {capabilities}\n{more}"
    );
    fs::write(folder.join("plugin.toml"), text).unwrap();
}

async fn answer(client: &mut RawClient, content: &str) -> String {
    client.publish(&events::note(&Keys::generate(), content)).await.1
}

/// This also works while no gateway is running.
#[tokio::test(flavor = "multi_thread")]
async fn removing_a_plugin_deletes_its_data_unless_kept() {
    let outside = tempfile::tempdir().unwrap();
    let folder = outside.path().join("store");
    write(
        &folder,
        "store",
        "fixtures-store",
        r#"["log", "kv", "lookup"]"#,
        "limits.time_ms = 1000",
    );
    let add = ["plugin", "add", folder.to_str().unwrap(), "--grant", "kv,lookup"];
    let remove = ["plugin", "remove", "store"];
    let keep = ["plugin", "remove", "store", "--keep-data"];
    let builder = GatewayBuilder::new(GATEWAY, "A").set("plugins", "budget_ms", "5000");
    // There is no database yet.
    builder.command(&add).await.assert_success();
    builder.command(&remove).await.assert_success();

    let mut gateway = builder.clone().start().await;
    gateway.command(&add).await.assert_success();
    let mut client = RawClient::connect(&gateway.url()).await;
    assert_eq!(answer(&mut client, "set x 17").await, "blocked: Ok(())");
    let kept = gateway.command(&keep).await;
    assert_eq!(kept.stdout, "removed store; its stored data is kept\n");
    gateway.command(&add).await.assert_success();
    assert_eq!(answer(&mut client, "get x").await, "blocked: Some(\"17\")");
    gateway.command(&remove).await.assert_success();
    gateway.command(&add).await.assert_success();
    assert_eq!(answer(&mut client, "get x").await, "blocked: None");

    assert_eq!(answer(&mut client, "set x 18").await, "blocked: Ok(())");
    assert!(gateway.interrupt().await.success());
    builder.command(&keep).await.assert_success();
    builder.command(&add).await.assert_success();
    let mut gateway = builder.clone().start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    assert_eq!(answer(&mut client, "get x").await, "blocked: Some(\"18\")");
    assert!(gateway.interrupt().await.success());
    builder.command(&remove).await.assert_success();
    builder.command(&add).await.assert_success();
    let gateway = builder.start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    assert_eq!(answer(&mut client, "get x").await, "blocked: None");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_version_releases_its_memory() {
    let builder = GatewayBuilder::new(GATEWAY, "A").set("plugins", "budget_ms", "5000");
    let folder = builder.plugin_folder("a");
    let capabilities = r#"["log", "config", "clock"]"#;
    write(&folder, "a", "fixtures", capabilities, "limits.time_ms = 2000\n");
    let gateway = builder.start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    assert_eq!(answer(&mut client, "hold:40").await, "blocked: held 40");
    let memory = r#"nostr_gateway_plugin_memory_bytes{plugin="a""#;
    assert!(gateway.metric(memory).await > 40 << 20);
    write(&folder, "a", "fixtures", capabilities, "limits.time_ms = 2001\n");
    poll_until("the memory is released", SOON, async || {
        (gateway.metric(memory).await < 40 << 20).then_some(())
    })
    .await;
    let taken = r#"nostr_gateway_plugin_swaps_total{plugin="a",result="taken""#;
    assert_eq!(gateway.metric(taken).await, 1);
}
