//! A scripted HTTP server on loopback. As an HTTP proxy, it answers for `https://example.com` itself.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex},
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::{JoinHandle, JoinSet},
};
use tokio_rustls::TlsAcceptor;

/// `/endless` has an endless body. Other paths without a response never get an answer.
pub struct WebServer {
    /// `IP:PORT`.
    pub address: String,
    /// Of `example.com`, in PEM.
    pub certificate: String,
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Shared {
    responses: Mutex<HashMap<String, String>>,
    requests: Mutex<Vec<String>>,
}

impl WebServer {
    pub async fn start() -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (tls, certificate) = crate::tls_proxy::self_signed("example.com");
        let shared = Arc::new(Shared::default());
        let served = shared.clone();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve(stream, tls.clone(), served.clone()));
            }
        });
        Self { address, certificate, shared, task }
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// Sets the response to a path, and returns its URL. `head` is the status and any headers.
    pub fn set(&self, path: &str, head: &str, body: &str) -> String {
        let length = body.len();
        let response = format!(
            "HTTP/1.1 {head}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        self.shared.responses.lock().unwrap().insert(path.to_owned(), response);
        self.url(path)
    }

    /// The requests so far, with headers and bodies, in lowercase.
    pub fn requests(&self) -> Vec<String> {
        self.shared.requests.lock().unwrap().clone()
    }
}

impl Drop for WebServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(mut stream: TcpStream, tls: TlsAcceptor, shared: Arc<Shared>) -> io::Result<()> {
    let request = read(&mut stream).await?;
    if !request.starts_with("connect ") {
        return answer(stream, &request, &shared).await;
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    let mut stream = tls.accept(stream).await?;
    let request = read(&mut stream).await?;
    answer(stream, &request, &shared).await
}

async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<String> {
    let mut text = String::new();
    while !text.ends_with("\r\n\r\n") {
        text.push(char::from(stream.read_u8().await?.to_ascii_lowercase()));
    }
    let length: Option<u64> =
        text.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    stream.take(length.unwrap_or(0)).read_to_string(&mut text).await?;
    Ok(text)
}

async fn answer(
    mut stream: impl AsyncWrite + Unpin,
    request: &str,
    shared: &Shared,
) -> io::Result<()> {
    shared.requests.lock().unwrap().push(request.to_owned());
    let path = request.split(' ').nth(1).unwrap();
    if path == "/endless" {
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        return tokio::io::copy(&mut tokio::io::repeat(b'x'), &mut stream).await.map(drop);
    }
    let response = shared.responses.lock().unwrap().get(path).cloned();
    let Some(response) = response else { return std::future::pending().await };
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}
