//! The HTTP server of the testbed's mocks.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::free_listener;

pub(super) struct HttpRequest {
    /// The request line and the headers.
    head: Vec<String>,
    pub(super) body: String,
}

impl HttpRequest {
    /// Returns the method, and the path with its query.
    pub(super) fn target(&self) -> Result<(&str, &str)> {
        let mut words = self.head.first().context("no request line")?.split(' ');
        words.next().zip(words.next()).context("no path")
    }

    /// Returns the value of a header whose name is in lower case, or an empty one.
    pub(super) fn header(&self, name: &str) -> &str {
        let value = self.head.iter().find_map(|it| it.strip_prefix(name)?.strip_prefix(": "));
        value.unwrap_or_default()
    }
}

/// Serves each connection on its own thread, until the process ends. `respond` returns a status and
/// a body. If it fails, the connection closes without a response.
pub(super) fn serve(
    respond: impl Fn(&HttpRequest) -> Result<(u16, String)> + Send + Sync + 'static,
) -> Result<SocketAddr> {
    let (listener, respond) = (free_listener()?, Arc::new(respond));
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let respond = Arc::clone(&respond);
            thread::spawn(move || drop(exchange(&socket, &*respond)));
        }
    });
    Ok(address)
}

fn exchange(
    mut socket: &TcpStream,
    respond: &impl Fn(&HttpRequest) -> Result<(u16, String)>,
) -> Result<()> {
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    let mut reader = BufReader::new(socket);
    let head = (&mut reader).lines().map_while(Result::ok).take_while(|it| !it.is_empty());
    let mut request = HttpRequest { head: head.collect(), body: String::new() };
    let length = request
        .header("content-length")
        .parse()
        .or_else(|_| request.header("Content-Length").parse());
    reader.take(length.unwrap_or(0)).read_to_string(&mut request.body)?;
    let (status, body) = respond(&request)?;
    let head = format!("HTTP/1.1 {status} \r\ncontent-length: {}\r\nconnection: close", body.len());
    Ok(socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?)
}
