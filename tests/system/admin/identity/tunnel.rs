//! Lets the plaintext test clients reach a listener that requires mTLS.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;
use vaylix_testkit::certificates::{Authority, Pair};

/// Returns an address that leads to `target` with the certificate `client`, until the runtime is dropped.
pub(super) fn open(
    runtime: &Runtime,
    target: SocketAddr,
    authority: &Authority,
    client: &Pair,
) -> SocketAddr {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap()).unwrap();
    let config = ClientConfig::builder_with_provider(vaylix_tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(
            vec![CertificateDer::from_pem_slice(client.cert.as_bytes()).unwrap()],
            PrivateKeyDer::from_pem_slice(client.key.as_bytes()).unwrap(),
        );
    let connector = TlsConnector::from(Arc::new(config.unwrap()));
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap();
    runtime.spawn(async move {
        while let Ok((plain, _)) = listener.accept().await {
            // The client sees any failure as a closed connection.
            tokio::spawn(relay(plain, target, connector.clone()));
        }
    });
    address
}

async fn relay(mut plain: TcpStream, target: SocketAddr, connector: TlsConnector) -> std::io::Result<()> {
    let socket = TcpStream::connect(target).await?;
    socket.set_nodelay(true)?;
    plain.set_nodelay(true)?;
    let mut encrypted = connector.connect(target.ip().into(), socket).await?;
    tokio::io::copy_bidirectional(&mut plain, &mut encrypted).await.map(drop)
}
