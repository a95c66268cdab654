//! Requests over HTTP/3, by quinn and h3, from a client that can change its address.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use h3::client::{RequestStream, SendRequest};
use h3_quinn::{BidiStream, OpenStreams};
use http::Request;
use meridian_control_tls::config::{H3, for_origins};
use meridian_control_tls::roots;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Endpoint, TransportConfig};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::client::{ClientError, Reply};
use crate::cluster::address;
use crate::tls::client_config;
use crate::wait::{WAIT_TIMEOUT, scaled};

/// A request whose response has not been read yet.
pub type PendingRequest = RequestStream<BidiStream<Bytes>, Bytes>;

/// An HTTP/3 connection. Clone [`Self::requests`] to send concurrent requests.
#[derive(Debug)]
pub struct Http3 {
    endpoint: Endpoint,
    /// The underlying QUIC connection.
    pub quic: quinn::Connection,
    /// Sends requests.
    pub requests: RequestSender,
    _driver: JoinSet<()>,
}

/// Sends requests over a connection.
#[derive(Clone)]
pub struct RequestSender {
    /// The `:authority` of subsequent requests.
    pub authority: String,
    sender: SendRequest<OpenStreams, Bytes>,
}

impl std::fmt::Debug for RequestSender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "requests to {}", self.authority)
    }
}

/// A client endpoint on a free port.
pub fn endpoint() -> Endpoint {
    endpoint_with(client_config(&[H3]))
}

fn endpoint_with(settings: rustls::ClientConfig) -> Endpoint {
    let mut endpoint = Endpoint::client(local()).unwrap();
    let tls = QuicClientConfig::try_from(settings).unwrap();
    endpoint.set_default_client_config(ClientConfig::new(Arc::new(tls)));
    endpoint
}

fn local() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

/// Opens a QUIC connection to the server at `url`, with `name` as the SNI.
pub async fn connect(url: &str, name: &str) -> Result<(Endpoint, quinn::Connection), ClientError> {
    connect_by(endpoint(), url, name).await
}

async fn connect_by(
    endpoint: Endpoint,
    url: &str,
    name: &str,
) -> Result<(Endpoint, quinn::Connection), ClientError> {
    let connecting = endpoint.connect(address(url).parse()?, name)?;
    let quic = timeout(scaled(WAIT_TIMEOUT), connecting).await??;
    Ok((endpoint, quic))
}

impl Http3 {
    /// Connects to the server at `url`, for requests to `name`.
    pub async fn connect(url: &str, name: &str) -> Result<Self, ClientError> {
        let (endpoint, quic) = connect(url, name).await?;
        Self::over(endpoint, quic, name).await
    }

    /// Like [`Self::connect`], but trusts the CA certificate `authority` (PEM).
    pub async fn connect_with_ca(
        authority: &[u8],
        url: &str,
        name: &str,
    ) -> Result<Self, ClientError> {
        let mut settings = for_origins(roots::from_pem(authority)?, None, false)?;
        settings.alpn_protocols = vec![H3.to_vec()];
        let (endpoint, quic) = connect_by(endpoint_with(settings), url, name).await?;
        Self::over(endpoint, quic, name).await
    }

    /// Like [`Self::connect`], for a client that migrates. It sends keep-alive pings: a server that
    /// could not validate the new address in time goes back to the old one (RFC 9000 §9.3.2), until
    /// the next packet arrives.
    pub async fn connect_migrating(url: &str, name: &str) -> Result<Self, ClientError> {
        let mut transport = TransportConfig::default();
        transport.keep_alive_interval(Some(Duration::from_millis(500)));
        let mut config =
            ClientConfig::new(Arc::new(QuicClientConfig::try_from(client_config(&[H3]))?));
        config.transport_config(Arc::new(transport));
        let mut endpoint = endpoint();
        endpoint.set_default_client_config(config);
        let (endpoint, quic) = connect_by(endpoint, url, name).await?;
        Self::over(endpoint, quic, name).await
    }

    async fn over(
        endpoint: Endpoint,
        quic: quinn::Connection,
        name: &str,
    ) -> Result<Self, ClientError> {
        let streams = h3_quinn::Connection::new(quic.clone());
        let (mut driver, sender) = h3::client::new(streams).await?;
        let mut tasks = JoinSet::new();
        tasks.spawn(async move { drop(driver.wait_idle().await) });
        let requests = RequestSender { authority: name.to_owned(), sender };
        Ok(Self { endpoint, quic, requests, _driver: tasks })
    }

    /// Migrates to another local port, as after a NAT rebinding.
    pub fn migrate(&self) {
        self.endpoint.rebind(UdpSocket::bind(local()).unwrap()).unwrap();
    }

    /// Sends a request and reads the complete response; see [`RequestSender::send`].
    pub async fn send(&mut self, request: Request<Bytes>) -> Result<Reply, ClientError> {
        self.requests.send(request).await
    }
}

impl RequestSender {
    /// Sends a request and reads the complete response. Its URI is a path.
    pub async fn send(&mut self, request: Request<Bytes>) -> Result<Reply, ClientError> {
        timeout(scaled(WAIT_TIMEOUT), async {
            let (head, body) = request.into_parts();
            let (mut sending, mut receiving) =
                self.send_head(Request::from_parts(head, ())).await?.split();
            // A server may answer before it has read everything.
            let send = async {
                if !body.is_empty() {
                    sending.send_data(body).await?;
                }
                sending.finish().await
            };
            let receive = async {
                let head = receiving.recv_response().await?;
                let mut body = BytesMut::new();
                while let Some(mut data) = receiving.recv_data().await? {
                    body.extend_from_slice(&data.copy_to_bytes(data.remaining()));
                }
                Ok::<_, ClientError>((head.into_parts().0, body.freeze()))
            };
            let (_sent, received) = tokio::join!(send, receive);
            let (head, body) = received?;
            Ok(Reply { status: head.status, headers: head.headers, body })
        })
        .await?
    }

    /// Sends the head of a request; the caller sends the body and reads the response.
    pub async fn send_head(
        &mut self,
        mut request: Request<()>,
    ) -> Result<PendingRequest, ClientError> {
        let path = request.uri().path_and_query().unwrap().clone();
        let uri = http::Uri::builder().scheme("https").authority(self.authority.as_str());
        *request.uri_mut() = uri.path_and_query(path).build()?;
        Ok(self.sender.send_request(request).await?)
    }
}
