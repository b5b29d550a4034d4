//! `nostr-gateway plugin pack`, and reading its packages from a file or a URL.

use std::{fs, path::Path, time::Duration};

use serde_json::json;
use sha2::{Digest, Sha256};

use super::{CommandFailure, CommandOutput, GlobalArgs, in_folder, read_package};
use crate::{
    app::client_options,
    commands::{
        format::escaped,
        plugin::secrets::{secret_paths, secrets_in_comment},
    },
    pipeline::traits::plugins::http,
    plugins::{
        CompileCache,
        package::install::{Package, archive},
    },
    protocol::hex,
};

const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) fn pack(path: &Path, cache: &CompileCache) -> Result<CommandOutput, CommandFailure> {
    // Packed and unpacked first, so that the check sees only what its users will get.
    let archive = read_package(path, cache)?.pack()?;
    let mut package = Package::unpack(&archive)?;
    package.cache = cache.clone();
    package.check()?;
    let left_out = remove_secrets(&mut package)?;
    let bytes = package.pack()?;
    let id = &package.manifest.id;
    let version = &package.manifest.version;
    let folder = if path.is_dir() { path } else { path.parent().unwrap_or(path) };
    let file = in_folder(folder, &format!("{id}-{version}.tar.gz"));
    fs::write(&file, &bytes)
        .map_err(|error| CommandFailure(format!("{}: {error}", file.display())))?;
    let file = file.to_string_lossy();
    let sha256 = hex::encode(&Sha256::digest(&bytes));
    Ok(CommandOutput {
        json: json!({
            "id": id,
            "version": version,
            "file": file,
            "sha256": sha256,
            "left_out": left_out,
        }),
        text: format!("{sha256}  {file}\n"),
    })
}

/// Removes the secret settings, and returns their names. Lists them on standard error, because standard output is for
/// `sha256sum`.
fn remove_secrets(package: &mut Package) -> Result<Vec<String>, CommandFailure> {
    let paths = secret_paths(&package.schema(), &package.manifest.config_values(), &[]);
    paths.iter().try_for_each(|path| package.remove_setting(path))?;
    let mut names = Vec::from_iter(paths.iter().map(|path| path.join(".")));
    names.extend(package.text().lines().flat_map(secrets_in_comment));
    if names.is_empty() {
        return Ok(names);
    }
    package.retain_lines(|line| secrets_in_comment(line).is_empty())?;
    eprintln!(
        "left out the secret settings {}; if one is no secret, give it \"writeOnly\": false in the schema",
        escaped(&names.join(", "))
    );
    if let Err(error) = package.check() {
        eprintln!(
            "warning: `plugin add` will refuse the package until the plugin starts without them: {error}"
        );
    }
    Ok(names)
}

pub(super) fn parse_hash(text: &str) -> Result<String, &'static str> {
    let hash = text.to_ascii_lowercase();
    hex::decode::<32>(&hash).ok_or("want 64 hexadecimal digits")?;
    Ok(hash)
}

pub(super) fn as_url(source: &Path) -> Option<&str> {
    source.to_str().filter(|text| text.contains("://"))
}

/// Reads the plugin to add. With a hash it must be an archive, which is verified before it is unpacked.
pub(super) fn read(
    source: &Path,
    sha256: Option<&str>,
    global: &GlobalArgs,
) -> Result<Package, CommandFailure> {
    let refused = |why: &str| CommandFailure(format!("not installed: {why}"));
    let (bytes, expected) = match (as_url(source), sha256) {
        (None, None) => return Ok(Package::read(source)?),
        (Some(_), None) => {
            return Err(refused("a URL needs --sha256 with the hash from its author"));
        }
        (None, Some(hash)) => (archive::read(source)?, hash),
        (Some(url), Some(hash)) => (download(url, global)?, hash),
    };
    let actual = hex::encode(&Sha256::digest(&bytes));
    if actual != expected {
        return Err(refused(&format!("the package's SHA-256 is {actual}, not {expected}")));
    }
    Ok(Package::unpack(&bytes)?)
}

fn download(url: &str, global: &GlobalArgs) -> Result<Vec<u8>, CommandFailure> {
    let config = global.load_stopped()?.config;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let bytes = runtime.block_on(async {
        let client = client_options(&config).await?;
        anyhow::Ok(http::download(&client, url, archive::MAX_BYTES, DOWNLOAD_TIMEOUT).await?)
    });
    bytes.map_err(|error| CommandFailure(format!("cannot download the package: {error}")))
}
