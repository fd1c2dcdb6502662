//! Forwards TCP connections from a listener on a host to a server on the machine's loopback.

use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

const ACCEPT_INTERVAL: Duration = Duration::from_millis(10);

/// Accepts connections until dropped.
#[derive(Debug)]
pub(super) struct Forwarder {
    _listener: Arc<TcpListener>,
}

impl Forwarder {
    pub(super) fn start(listener: TcpListener, server_port: u16) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let listener = Arc::new(listener);
        let weak = Arc::downgrade(&listener);
        thread::spawn(move || {
            while let Some(listener) = weak.upgrade() {
                match listener.accept() {
                    // If the server is down, the client sees its connection close.
                    Ok((client, _)) => drop(relay(client, server_port)),
                    Err(_) => thread::sleep(ACCEPT_INTERVAL),
                }
            }
        });
        Ok(Self { _listener: listener })
    }
}

fn relay(client: TcpStream, server_port: u16) -> io::Result<()> {
    let server = TcpStream::connect((Ipv4Addr::LOCALHOST, server_port))?;
    for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        to.set_nodelay(true)?;
        thread::spawn(move || {
            drop(io::copy(&mut from, &mut to));
            drop(to.shutdown(Shutdown::Both));
        });
    }
    Ok(())
}
