//! Tests `plugin pack`, installing its packages, and a component's data folder.

use std::{fs, path::Path};

use nostr_gateway_tests::{Gateway, GatewayBuilder, poll_until};
use serde_json::{Map, Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};

use crate::{GATEWAY, common::plugin_programs::SOON, private_people::run};

/// Packs `rate-limit` with two data files of this content. Returns the package's path and hash.
async fn pack(gateway: &Gateway, folder: &str, content: &str) -> [String; 2] {
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../plugins/rate-limit");
    let source = gateway.data_dir().join(folder);
    fs::create_dir_all(source.join("data/lists")).unwrap();
    for name in ["plugin.toml", "config.schema.json", "rate-limit.wasm"] {
        fs::copy(shipped.join(name), source.join(name)).unwrap();
    }
    for name in ["data/lists/edited", "data/lists/untouched"] {
        fs::write(source.join(name), content).unwrap();
    }
    fs::write(source.join("not-packed"), folder).unwrap();
    let reply =
        gateway.command(&["plugin", "pack", source.to_str().unwrap(), "--json"]).await.json();
    ["file", "sha256"].map(|key| reply[key].as_str().unwrap().to_owned())
}

async fn serve(listener: &TcpListener, body: &[u8]) {
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut lines = BufReader::new(&mut stream).lines();
        while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
        stream.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_url_is_installed_only_with_its_hash_and_grants() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let [file, hash] = pack(&gateway, "first", "1").await;
    assert_eq!(pack(&gateway, "second", "1").await[1], hash);
    let (listener, body) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), fs::read(&file).unwrap());
    let url = format!("http://{}/a.tar.gz", listener.local_addr().unwrap());
    let install = async {
        let add = ["plugin", "add", &url, "--sha256", &hash];
        gateway.command(&add[..3]).await.assert_fails(1, &["needs --sha256"]);
        gateway.command(&add).await.assert_fails(1, &["--grant kv"]);
        for source in [&url, &file] {
            let wrong = ["plugin", "add", source, "--grant", "kv", "--sha256", &"0".repeat(64)];
            gateway.command(&wrong).await.assert_fails(1, &["not installed", &hash]);
        }
        run(&gateway, &format!("plugin add {url} --sha256 {hash} --grant kv")).await;
    };
    tokio::select! {
        () = install => {}
        () = serve(&listener, &body) => {}
    }
    assert!(gateway.data_dir().join("plugins/rate-limit/data/lists/edited").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn edited_data_reloads_the_plugin_and_survives_other_versions() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let add = async |content: &str| {
        let [file, _] = pack(&gateway, "source", content).await;
        run(&gateway, &format!("plugin add {file} --grant kv --replace")).await
    };
    add("1").await;
    let lists = gateway.data_dir().join("plugins/rate-limit/data/lists");
    let files = ["edited", "added", "untouched"].map(|name| lists.join(name));
    let loads = r#"nostr_gateway_plugin_swaps_total{plugin="rate-limit",result="taken""#;
    for file in &files[..2] {
        let before = gateway.metric(loads).await;
        fs::write(file, "own").unwrap();
        poll_until("the plugin is reloaded", SOON, async || {
            (gateway.metric(loads).await > before).then_some(())
        })
        .await;
    }
    let contents = || files.clone().map(|file| fs::read_to_string(file).unwrap());
    assert!(add("2").await.contains("kept the installed data"));
    assert_eq!(contents(), ["own", "own", "2"]);
    run(&gateway, "plugin rollback rate-limit").await;
    assert_eq!(contents(), ["own", "own", "1"]);
}

/// Writes a version of a plugin with these settings, whose schema allows no others. Returns its folder.
fn write_version(gateway: &Gateway, version: u8, settings: &[(&str, &str)]) -> String {
    let folder = gateway.config_file().with_file_name("mine");
    fs::create_dir_all(&folder).unwrap();
    let component = include_bytes!("../../../plugins/rotate-by-age/rotate-by-age.wasm");
    fs::write(folder.join("mine.wasm"), component).unwrap();
    let mut properties =
        Map::from_iter(settings.iter().map(|(name, _)| (name.to_string(), json!({}))));
    let is_later = version > 1;
    properties.insert(
        "table".to_owned(),
        json!({"properties": {"old": {}}, "additionalProperties": is_later}),
    );
    let schema = json!({"type": "object", "additionalProperties": false, "properties": properties});
    fs::write(folder.join("schema.json"), schema.to_string()).unwrap();
    let config = Vec::from_iter(settings.iter().map(|(name, value)| format!("{name} = {value}\n")));
    let manifest = format!(
        "id = 'mine'\nversion = '{version}.0.0'\nworld = 'secret-rotation'\nfile = 'mine.wasm'\n\
         config_schema = 'schema.json'\ncapabilities = ['log', 'config']\n[config]\n{}",
        config.concat()
    );
    fs::write(folder.join("plugin.toml"), manifest).unwrap();
    folder.display().to_string()
}

async fn settings(gateway: &Gateway) -> Value {
    gateway.command(&["plugin", "config", "mine", "--json"]).await.json()["values"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_package_has_no_secret_settings() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let all = [
        ("max_age", "86400"),
        ("api_key", "'abc'"),
        ("store", "'postgres://me:abc@db/x'"),
        ("# old_token", "'abc'"),
        ("server", "{ port = 1, token = 'abc' }"),
    ];
    let packed =
        gateway.command(&["plugin", "pack", &write_version(&gateway, 1, &all), "--json"]).await;
    assert!(packed.stderr.contains("api_key, server.token, store, old_token"), "{packed:?}");
    run(&gateway, &format!("plugin add {}", packed.json()["file"].as_str().unwrap())).await;
    let manifest = fs::read_to_string(gateway.data_dir().join("plugins/mine/plugin.toml")).unwrap();
    assert!(!manifest.contains("abc"), "{manifest}");
    assert_eq!(settings(&gateway).await, json!({"max_age": 86_400, "server": {"port": 1}}));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_leaves_out_only_the_settings_that_its_version_does_not_take() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let all = [("max_age", "86400"), ("table", "{ old = 1 }"), ("grace", "600")];
    run(&gateway, &format!("plugin add {}", write_version(&gateway, 1, &all[..2]))).await;
    run(&gateway, &format!("plugin add {} --replace", write_version(&gateway, 2, &all))).await;
    run(&gateway, "plugin config mine max_age=90000 grace=60 table.old=2 table.new=3").await;
    assert!(
        run(&gateway, "plugin rollback mine").await.contains("does not take: grace, table.new")
    );
    assert_eq!(settings(&gateway).await, json!({"max_age": 90_000, "table": {"old": 2}}));
}
