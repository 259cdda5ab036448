//! TLS connections to etcd, and its password authentication.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::Client;

/// `etcdserverpb.AuthenticateRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct AuthenticateRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    password: String,
}

/// A subset of `etcdserverpb.AuthenticateResponse`.
#[derive(Clone, PartialEq, prost::Message)]
struct AuthenticateResponse {
    #[prost(string, tag = "2")]
    token: String,
}

impl Client {
    /// Returns a new token of the user `name`.
    pub(crate) async fn authenticate(&mut self, name: &str, password: &str) -> Result<String, Status> {
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let response: AuthenticateResponse = self.call("/etcdserverpb.Auth/Authenticate", request).await?;
        Ok(response.token)
    }
}

/// Returns a channel that connects to `address` on first use. tonic's own TLS support would enable further features of
/// rustls in the shipped programs.
pub(super) fn channel(endpoint: &Endpoint, address: SocketAddr, tls: &ClientConfig) -> Channel {
    let mut tls = tls.clone();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let connector = TlsConnector::from(Arc::new(tls));
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_: http::Uri| {
        let connector = connector.clone();
        async move {
            let socket = TcpStream::connect(address).await?;
            socket.set_nodelay(true)?;
            Ok::<_, io::Error>(TokioIo::new(connector.connect(address.ip().into(), socket).await?))
        }
    }))
}
