//! The Unix socket `control.sock`.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
};

use tokio::net::{UnixListener, UnixStream};

const FILE: &str = "control.sock";

/// Maximum length of a socket's path (`sun_path`), on the systems where it is shortest.
const MAX_PATH: usize = 103;

/// The listening socket. Its file is removed on drop.
pub struct ControlSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl ControlSocket {
    /// Creates the socket in a locked data directory. Replaces one that a killed gateway left.
    ///
    /// # Errors
    /// When it cannot be created.
    pub fn bind(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(FILE);
        if fs::symlink_metadata(&path).is_ok_and(|found| !found.file_type().is_socket()) {
            let text = format!("{} exists and is not a socket", path.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        // Created under another name, so that other users cannot open it before its permissions are set.
        let draft = data_dir.join("control.new");
        remove(&draft)?;
        let (_directory, address) = address(data_dir, "control.new")?;
        let listener = UnixListener::bind(address)?;
        fs::set_permissions(&draft, fs::Permissions::from_mode(0o600))?;
        fs::rename(&draft, &path)?;
        Ok(Self { listener, path })
    }

    /// Waits for the next client.
    ///
    /// # Errors
    /// When the system lacks resources. The socket stays usable.
    pub async fn accept(&mut self) -> io::Result<UnixStream> {
        Ok(self.listener.accept().await?.0)
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        if let Err(error) = remove(&self.path) {
            tracing::warn!(%error, "cannot remove {}", self.path.display());
        }
    }
}

/// Connects to the gateway that runs in a data directory.
///
/// # Errors
/// `NotFound` and `ConnectionRefused` mean that no gateway is running there.
pub async fn connect(data_dir: &Path) -> io::Result<UnixStream> {
    // Without a socket, it does not matter whether its path would be too long.
    fs::symlink_metadata(data_dir.join(FILE))?;
    let (_directory, address) = address(data_dir, FILE)?;
    UnixStream::connect(address).await
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// A path to the file that fits into a socket address. Keep the returned directory open while using it.
fn address(directory: &Path, file: &str) -> io::Result<(Option<fs::File>, PathBuf)> {
    let path = directory.join(file);
    if path.as_os_str().len() <= MAX_PATH {
        return Ok((None, path));
    }
    let too_long = || {
        let text = format!("{} is too long for a socket address", path.display());
        io::Error::new(io::ErrorKind::InvalidInput, text)
    };
    if !cfg!(target_os = "linux") {
        return Err(too_long());
    }
    use std::os::fd::AsRawFd;
    let open = fs::File::open(directory)?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", open.as_raw_fd())).join(file);
    Ok((Some(open), short))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[tokio::test]
    async fn the_socket_is_private_and_replaces_a_stale_one() {
        let data = TempDir::new().unwrap();
        let absent = connect(data.path()).await.unwrap_err();
        assert_eq!(absent.kind(), io::ErrorKind::NotFound);
        // A killed gateway leaves its socket behind.
        drop(std::os::unix::net::UnixListener::bind(data.path().join(FILE)).unwrap());
        let stale = connect(data.path()).await.unwrap_err();
        assert_eq!(stale.kind(), io::ErrorKind::ConnectionRefused);
        let socket = ControlSocket::bind(data.path()).unwrap();
        assert_eq!(mode(&data.path().join(FILE)), 0o600);
        connect(data.path()).await.unwrap();
        drop(socket);
        assert_eq!(fs::read_dir(data.path()).unwrap().count(), 0);

        fs::write(data.path().join(FILE), "somebody's").unwrap();
        assert!(ControlSocket::bind(data.path()).is_err());
        assert_eq!(fs::read_to_string(data.path().join(FILE)).unwrap(), "somebody's");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn long_paths_are_supported() {
        let data = TempDir::new().unwrap();
        let long = data.path().join("x".repeat(150));
        fs::create_dir(&long).unwrap();
        let socket = ControlSocket::bind(&long).unwrap();
        connect(&long).await.unwrap();
        drop(socket);
        assert_eq!(connect(&long).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
