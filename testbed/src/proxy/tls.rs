//! Terminates TLS in the proxy, which has to read the requests.

use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::{io, thread};

use anyhow::Result;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

use crate::authority::Authority;

/// Returns a configuration for 127.0.0.1, and the certificate of its new authority.
pub(super) fn server() -> Result<(Arc<ServerConfig>, String)> {
    let authority = Authority::new("proxy")?;
    let identity = authority.server(&["127.0.0.1"])?;
    let cert = CertificateDer::from_pem_slice(identity.cert.as_bytes())?;
    let key = PrivateKeyDer::from_pem_slice(identity.key.as_bytes())?;
    Ok((
        ServerConfig::builder().with_no_client_auth().with_single_cert(vec![cert], key)?.into(),
        authority.pem(),
    ))
}

/// Returns a connection that carries the client's plain text.
pub(super) fn decrypted(
    client: TcpStream,
    config: Option<&Arc<ServerConfig>>,
) -> io::Result<TcpStream> {
    let Some(acceptor) = config.cloned().map(TlsAcceptor::from) else { return Ok(client) };
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let plain = TcpStream::connect(listener.local_addr()?)?;
    let register = |stream: TcpStream| {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        tokio::net::TcpStream::from_std(stream)
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    thread::spawn(move || {
        runtime.block_on(async {
            let mut client = acceptor.accept(register(client)?).await?;
            tokio::io::copy_bidirectional(&mut client, &mut register(plain)?).await
        })
    });
    Ok(listener.accept()?.0)
}
