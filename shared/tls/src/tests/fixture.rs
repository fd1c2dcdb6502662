//! A CA in a temporary directory, and a gRPC server that records its connections.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::issue::{CertificateAuthority, MEMBER_VALIDITY};
use crate::{
    CertificateRole, ClusterTlsMode, ConnectionInfo, Dialer, MemberCredentials, PeerIdentity,
    TlsConfig,
};

pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Pki {
    directory: TempDir,
    pub(super) authority: CertificateAuthority,
}

impl Pki {
    pub(super) fn new() -> Self {
        let pki = Self {
            directory: TempDir::new().unwrap(),
            authority: CertificateAuthority::generate().unwrap(),
        };
        fs::write(pki.path("ca.crt"), pki.authority.cert_pem()).unwrap();
        pki
    }

    pub(super) fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    pub(super) fn config(&self, name: &str) -> TlsConfig {
        let [cert, key] = ["crt", "key"].map(|it| self.path(&format!("{name}.{it}")));
        TlsConfig { ca: self.path("ca.crt"), cert, key, mode: ClusterTlsMode::Require }
    }

    pub(super) fn issue(&self, role: CertificateRole, name: &str) -> TlsConfig {
        self.issue_until(role, name, SystemTime::now() + MEMBER_VALIDITY)
    }

    /// Writes a certificate for the host `localhost`, and its key.
    pub(super) fn issue_until(
        &self,
        role: CertificateRole,
        name: &str,
        expiry: SystemTime,
    ) -> TlsConfig {
        let (identity, hosts) = (PeerIdentity::new(role, name), ["localhost".to_owned()]);
        let issued = self.authority.issue_until(&identity, &hosts, expiry).unwrap();
        let config = self.config(name);
        fs::write(&config.cert, &issued.cert).unwrap();
        fs::write(&config.key, &issued.key).unwrap();
        config
    }

    pub(super) fn coordinator(&self) -> MemberCredentials {
        MemberCredentials::load(
            &self.issue(CertificateRole::Coordinator, "c1"),
            CertificateRole::Coordinator,
            "c1",
        )
        .unwrap()
    }

    pub(super) fn node(&self, mode: ClusterTlsMode) -> Dialer {
        let config = TlsConfig { mode, ..self.issue(CertificateRole::Node, "n1") };
        Dialer::for_member(Some(&config), CertificateRole::Node, "n1").unwrap()
    }

    pub(super) fn client(&self) -> Dialer {
        Dialer::client(&self.path("ca.crt"), None).unwrap()
    }

    /// Runs `openssl` in the directory.
    pub(super) fn openssl(&self, arguments: &str) {
        let mut command = std::process::Command::new("openssl");
        command.args(arguments.split_whitespace()).current_dir(&self.directory);
        let output = command.output().expect("openssl is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Issues `own.crt` with OpenSSL and the given extensions, as another PKI would.
    pub(super) fn issue_foreign(&self, extensions: &str) -> TlsConfig {
        fs::write(self.path("ca.key"), self.authority.key_pem()).unwrap();
        self.openssl(&format!(
            "req -x509 -newkey ed25519 -noenc -keyout own.key -out own.crt -subj /CN=own \
             -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext {extensions}"
        ));
        self.config("own")
    }
}

type Connections = Arc<Mutex<Vec<(ConnectionInfo, AbortOnDropHandle<()>)>>>;

pub(super) struct Server {
    pub(super) port: u16,
    connections: Connections,
}

impl Server {
    pub(super) async fn start(credentials: Option<MemberCredentials>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server =
            Self { port: listener.local_addr().unwrap().port(), connections: Arc::default() };
        let (sender, incoming) = mpsc::channel::<std::io::Result<_>>(1);
        let health = tonic_health::server::health_reporter().1;
        let router = tonic::transport::Server::builder().add_service(health);
        tokio::spawn(router.serve_with_incoming(ReceiverStream::new(incoming)));
        let connections = Arc::clone(&server.connections);
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                let Ok((mut stream, info)) = crate::accept(tcp, credentials.as_ref()).await else {
                    continue;
                };
                let (mut near, far) = tokio::io::duplex(4_096);
                let copy = tokio::spawn(async move {
                    drop(tokio::io::copy_bidirectional(&mut stream, &mut near).await);
                });
                connections.lock().unwrap().push((info, AbortOnDropHandle::new(copy)));
                sender.send(Ok(far)).await.unwrap();
            }
        });
        server
    }

    /// `host` may start with a scheme.
    pub(super) fn channel(&self, dialer: &Dialer, host: &str) -> Channel {
        let dialer = dialer.clone().with_timeouts(WAIT_TIMEOUT, WAIT_TIMEOUT);
        dialer.channel(&format!("{host}:{}", self.port)).unwrap()
    }

    /// Makes a call, and returns the server's view of its newest connection.
    pub(super) async fn call(&self, channel: Channel) -> Result<ConnectionInfo, Status> {
        HealthClient::new(channel).check(HealthCheckRequest::default()).await?;
        Ok(self.connections.lock().unwrap().last().expect("a connection").0.clone())
    }

    pub(super) async fn accepts(&self, dialer: &Dialer, host: &str) -> ConnectionInfo {
        self.call(self.channel(dialer, host)).await.unwrap()
    }

    pub(super) async fn assert_fails(&self, dialer: &Dialer, host: &str, cause: &str) {
        let status = self.call(self.channel(dialer, host)).await.unwrap_err();
        let fault = crate::handshake_fault(&status);
        assert!(fault.is_some_and(|it| it.message.contains(cause)), "{status:?}");
    }

    pub(super) fn disconnect_all(&self) {
        self.connections.lock().unwrap().clear();
    }
}
