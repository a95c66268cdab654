//! Serves clients on one core: in clear text, over TLS and over QUIC.

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;

use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::sys::ReservedListener;
use meridian_edge_http::http3::Server;
use meridian_edge_http::http3::misrouted::MisroutedQueues;
use meridian_edge_http::server::accept::Listener;
use tokio_util::sync::CancellationToken;

use crate::downstream::tls_acceptor::ClientTlsAcceptor;
use crate::request::handler::ClientHandler;

pub struct CoreSockets {
    pub plain: ReservedListener,
    /// For HTTPS, if enabled.
    pub tls: Option<ReservedListener>,
    /// For HTTP/3, if enabled.
    pub udp: Option<UdpSocket>,
    /// Queues that forward misrouted QUIC datagrams to the other cores.
    pub misrouted: Arc<MisroutedQueues>,
}

/// Accepts connections until `stop`, and then drains them.
///
/// The future is boxed so that the generic connection code is compiled in this crate, where the
/// request path can be inlined into it.
pub fn serve_clients(
    listener: Listener<ClientHandler>,
    sockets: CoreSockets,
    stop: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let CoreSockets { plain, tls, udp, misrouted } = sockets;
        let edge = &listener.handler.0.edge;
        let serve_quic = async {
            match udp.zip(build_http3_server(&listener, misrouted)) {
                Some((socket, server)) => server.run(socket, stop.clone()).await,
                None => Ok(()),
            }
        };
        let tls_listener = tls.zip(edge.tls.as_ref()).map(|(socket, tls)| {
            let edge = Arc::clone(edge);
            let acceptor = ClientTlsAcceptor::new(tls, move || edge.sites.load());
            (socket, Listener { tls: Some(Arc::new(acceptor)), ..listener.clone() })
        });
        let serve_tls = async {
            match tls_listener {
                Some((socket, listener)) => listener.run(socket.open().await?, stop.clone()).await,
                None => Ok(()),
            }
        };
        let serve_plain = async { listener.clone().run(plain.open().await?, stop.clone()).await };
        tokio::try_join!(serve_plain, serve_tls, serve_quic)?;
        Ok(())
    })
}

/// The HTTP/3 server of a core. Only the first 256 cores have one, because connection IDs encode
/// the core in one byte.
fn build_http3_server(
    listener: &Listener<ClientHandler>,
    misrouted: Arc<MisroutedQueues>,
) -> Option<Server<ClientHandler>> {
    let core = &listener.handler.0;
    let http3 = Arc::clone(core.edge.tls.as_ref()?.http3.as_ref()?);
    let node = core.edge.name.clone();
    let core = u8::try_from(core.index).ok()?;
    Some(Server { listener: listener.clone(), http3, core, misrouted, node })
}
