//! An HTTP reverse proxy on loopback, which serves one server under a path prefix.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

/// Removes the prefix from requests, and keeps their `Host` header. Other paths get 404. Stops when it is dropped.
pub(crate) struct ReverseProxy {
    pub(crate) address: SocketAddr,
    _runtime: Runtime,
}

impl ReverseProxy {
    pub(crate) fn start(prefix: &'static str, server: &str) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let (address, server) = (listener.local_addr().unwrap(), server.parse().unwrap());
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, prefix, server));
            }
        });
        Self { address, _runtime: runtime }
    }
}

/// Forwards one request, and closes the connection.
async fn forward(client: TcpStream, prefix: &str, server: SocketAddr) -> io::Result<()> {
    let mut client = BufReader::new(client);
    let mut head = String::new();
    while client.read_line(&mut head).await? > "\r\n".len() {}
    let Some(rest) = head.strip_prefix(&format!("GET {prefix}")) else {
        return client.write_all(b"HTTP/1.1 404 Not Found\r\nConnection: close\r\n\r\n").await;
    };
    let rest = rest.strip_prefix('/').unwrap_or(rest);
    let rest = rest.replace("Connection: keep-alive", "Connection: close");
    let mut server = TcpStream::connect(server).await?;
    server.write_all(format!("GET /{rest}").as_bytes()).await?;
    copy(&mut server, &mut client).await.map(drop)
}
