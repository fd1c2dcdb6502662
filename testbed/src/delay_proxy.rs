//! A TCP proxy that simulates a distant server. It adds a round-trip time without limiting
//! bandwidth.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::servers::free_listener;
use crate::servers::kafka::{Kafka, KafkaOptions};
use crate::servers::postgres::PostgresAddress;

/// Maximum size of one read.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of delayed reads per direction, far more than a Kafka client has in flight.
const MAX_CHUNKS: usize = 16_384;

/// A running proxy. It stops accepting connections on drop.
#[derive(Debug)]
pub struct DelayProxy {
    address: SocketAddr,
    closed: Arc<AtomicBool>,
}

impl DelayProxy {
    /// Starts one broker whose [`Kafka::bootstrap`] address is `round_trip` away.
    pub fn start_kafka(options: KafkaOptions, round_trip: Duration) -> Result<(Kafka, Self)> {
        let listener = free_listener()?;
        let advertised = Some(vec![listener.local_addr()?.port()]);
        let kafka = Kafka::start(KafkaOptions { advertised, ..options })?;
        let port = *kafka.broker_ports().first().context("the cluster has no broker")?;
        let proxy = Self::serve(listener, SocketAddr::from(([127, 0, 0, 1], port)), round_trip)?;
        Ok((kafka, proxy))
    }

    /// Returns an address at which `server` is `round_trip` away.
    pub fn in_front_of(
        server: &PostgresAddress,
        round_trip: Duration,
    ) -> Result<(PostgresAddress, Self)> {
        let socket = SocketAddr::new(server.host.parse()?, server.port);
        let (address, proxy) = Self::in_front_of_socket(socket, round_trip)?;
        let host = address.ip().to_string();
        Ok((PostgresAddress { host, port: address.port(), ..server.clone() }, proxy))
    }

    /// Like [`Self::in_front_of`], for any server.
    pub fn in_front_of_socket(
        server: SocketAddr,
        round_trip: Duration,
    ) -> Result<(SocketAddr, Self)> {
        let proxy = Self::serve(free_listener()?, server, round_trip)?;
        Ok((proxy.address, proxy))
    }

    fn serve(listener: TcpListener, server: SocketAddr, round_trip: Duration) -> Result<Self> {
        let proxy = Self { address: listener.local_addr()?, closed: Arc::default() };
        let closed = Arc::clone(&proxy.closed);
        thread::spawn(move || {
            let open = listener.incoming().take_while(|_| !closed.load(Ordering::Relaxed));
            for client in open.flatten() {
                // An error closes the client's connection.
                drop(connect(&client, server, round_trip / 2));
            }
        });
        Ok(proxy)
    }
}

impl Drop for DelayProxy {
    fn drop(&mut self) {
        self.closed.store(true, Ordering::Relaxed);
        // Wake the accept thread so that it sees the `closed` flag.
        drop(TcpStream::connect(self.address));
    }
}

fn connect(client: &TcpStream, server: SocketAddr, delay: Duration) -> Result<()> {
    let server = TcpStream::connect(server)?;
    forward(client.try_clone()?, server.try_clone()?, delay)?;
    forward(server, client.try_clone()?, delay)
}

/// Forwards one direction. Reading has its own thread, so that it continues during the delay.
fn forward(mut from: TcpStream, to: TcpStream, delay: Duration) -> Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = sync_channel(MAX_CHUNKS);
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || write_when_due(&chunks, &to));
    Ok(())
}

fn write_when_due(chunks: &Receiver<(Instant, Vec<u8>)>, mut to: &TcpStream) {
    for (due, chunk) in chunks {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        if to.write_all(&chunk).is_err() {
            break;
        }
    }
    drop(to.shutdown(Shutdown::Both));
}
