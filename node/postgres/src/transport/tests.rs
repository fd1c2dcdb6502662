//! Tests that every kind of connection applies the policy for cleartext passwords.

use std::net::{IpAddr, Ipv4Addr};

use tidewire_shared::documents::spec::{PostgresSource, TlsMode};
use tidewire_shared::{FaultKind, SecretRef};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::snapshot::TableReader;
use crate::{SourceConnector, discover};

/// A loopback address that counts as remote in unit tests, which must not use another interface.
pub(super) const REMOTE: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

/// Accepts one client, declines TLS, asks for a cleartext password, and returns the client's
/// answer.
async fn ask_for_cleartext(listener: &TcpListener) -> Vec<u8> {
    const SSL_REQUEST_BYTES: usize = 8;
    let (mut client, _) = listener.accept().await.expect("a client");
    loop {
        let length = client.read_u32().await.expect("a length") as usize;
        client.read_exact(&mut vec![0; length - 4]).await.expect("a startup packet");
        if length != SSL_REQUEST_BYTES {
            break;
        }
        client.write_all(b"N").await.expect("sent");
    }
    client.write_all(b"R\0\0\0\x08\0\0\0\x03").await.expect("sent");
    let mut answer = Vec::new();
    client.read_buf(&mut answer).await.expect("an answer or the end");
    answer
}

#[tokio::test]
async fn no_connection_sends_a_cleartext_password_to_a_remote_server_without_tls() {
    let listener = TcpListener::bind((REMOTE, 0)).await.expect("a port");
    for mode in [TlsMode::Disable, TlsMode::Prefer] {
        let mut spec = PostgresSource {
            hosts: vec![listener.local_addr().expect("an address").to_string()],
            database: "shop".to_owned(),
            user: "tidewire".to_owned(),
            password: Some(SecretRef::Value("hunter-two".to_owned())),
            ..PostgresSource::default()
        };
        spec.tls.mode = mode;
        let source = &SourceConnector::new(&spec, "t").expect("source");
        for kind in ["test", "discover", "sql", "snapshot", "replication"] {
            let log_in = async {
                match kind {
                    "test" => discover::try_hosts(source).await.remove(0).fault,
                    "discover" => discover::discover(source).await.err(),
                    "sql" => source.connect().await.err(),
                    "snapshot" => TableReader::open(source, &[]).await.err(),
                    _ => source.replicate().await.err(),
                }
            };
            let (answer, fault) = tokio::join!(ask_for_cleartext(&listener), log_in);
            assert_eq!(String::from_utf8_lossy(&answer), "", "{kind}, {mode:?}");
            assert_eq!(fault.map(|it| it.kind), Some(FaultKind::SourceLogin), "{kind}, {mode:?}");
        }
    }
}
