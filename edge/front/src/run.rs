//! Starts a front door, and runs its listeners and tasks.

use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use http::{Request, Response};
use meridian_config::control::Front;
use meridian_config::network::ProxyProtocol;
use meridian_control_node::error::{NodeError, NodeFuture};
use meridian_control_node::identity::Identity;
use meridian_control_node::response::ApiResponse;
use meridian_control_node::sys::{self, TcpListener, handover};
use meridian_control_node::tasks::{Tasks, join_tasks};
use meridian_control_node::tokens::{CurrentTokens, Tokens};
use meridian_control_steering::nearest_edge::{EdgeLoads, LocalHealth};
use meridian_control_steering::settings::SteeringSettings;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::error_page::accepts_html;
use meridian_edge_http::http3::Server;
use meridian_edge_http::http3::misrouted::MisroutedQueues;
use meridian_edge_http::http3::shared::Http3Shared;
use meridian_edge_http::listeners::{configure_listener, listen};
use meridian_edge_http::server::api::serve_api;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::service::HttpService;
use meridian_edge_http::server::service_listener::{ListenerConfig, build_listener, serve};
use meridian_edge_http::server::slots::ConnectionSlots;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::acme_certificates::AcmeCertificates;
use crate::admin::AdminHandler;
use crate::dns::Nameserver;
use crate::error_response::build_error_response;
use crate::memory::FrontMemory;
use crate::metrics::{FrontMetrics, RedirectOutcome};
use crate::proxy::{Proxy, ProxyBody, is_purge};
use crate::redirect::{redirect, request_host};
use crate::sockets::Sockets;
use crate::state::{self, FrontState};
use crate::tls::FrontTlsState;
use crate::visitor_report::{VisitorTracker, is_visitor};
use crate::{edge_monitor, edge_probes, poller};

/// Runs a front door until `stop`, then drains running requests and aborts those left after
/// `limits.drain_timeout`.
///
/// # Errors
/// If the front door cannot start, or one of its tasks fails.
pub async fn run(config: Front, stop: CancellationToken) -> Result<(), NodeError> {
    bind(config).await?.serve(stop).await
}

/// A front door with open listeners that does not serve yet.
#[derive(Debug)]
pub struct BoundFront {
    pub(crate) front: Arc<FrontState>,
    listener: TcpListener,
    address: SocketAddr,
    admin_listener: TcpListener,
    admin: SocketAddr,
    site: Option<(Vec<TcpListener>, Proxy)>,
    https: Option<HttpsSockets>,
    nameserver: Option<Nameserver>,
    sockets: Sockets,
}

/// The sockets of the HTTPS listener.
#[derive(Debug)]
struct HttpsSockets {
    listener: TcpListener,
    /// For HTTP/3, if enabled.
    udp: Option<UdpSocket>,
}

/// Checks tokens, prefixes and replicas, and binds the listeners. Port 0 selects a free port.
///
/// # Errors
/// If the front door cannot start. The error names the setting to change.
pub async fn bind(config: Front) -> Result<BoundFront, NodeError> {
    let replicas = config
        .replicas
        .iter()
        .map(|name| match config.peers.get(name) {
            Some(address) => Ok((name.clone(), address.clone())),
            None => Err(NodeError::NoAddress { name: name.to_string() }),
        })
        .collect::<Result<Vec<_>, _>>()?;
    let (config, identity, tls, acme, tokens, steering, secret) = sys::blocking(move || {
        let identity = Identity::read(config.identity.as_ref(), NodeRole::Front)?;
        let tls = FrontTlsState::read(&config)?;
        let acme = AcmeCertificates::load(&config)?;
        if let (Some(tls), Some(acme)) = (&tls, &acme) {
            acme.enable_tls_alpn(&tls.certs);
            acme.install(&tls.certs); // HTTPS starts without the control plane
        }
        let tokens = Tokens::read_distinct(&config.token)?;
        let steering = SteeringSettings::for_front(&config)?;
        let secret = state::read_secret(&config)?;
        Ok::<_, NodeError>((config, identity, tls, acme, tokens, steering, secret))
    })
    .await??;
    let mut sockets = Sockets::connect(config.holder.as_deref()).await?;
    let (listener, address) = sockets.listen("listen", config.listen).await?;
    let (admin_listener, admin) = listen("admin", config.admin).await?;
    let site = bind_site(&config, &mut sockets).await?;
    let mut https = None;
    let mut http3 = None;
    let mut tls_state = None;
    if let (Some(tls_config), Some(tls)) = (&config.tls, tls) {
        let (listener, address) = sockets.listen("tls.listen", tls_config.listen).await?;
        http3 = Http3Shared::new(
            tls_config,
            &tls.certs,
            state::public_https_port(&config, Some(address)),
        )?;
        let udp = if http3.is_some() { Some(sockets.bind_quic(address).await?) } else { None };
        https = Some(HttpsSockets { listener, udp });
        tls_state = Some((tls, address));
    }
    let nameserver = match &config.dns {
        Some(dns) => Some(Nameserver::bind(dns, &mut sockets).await?),
        None => None,
    };
    let health = LocalHealth { full_at: steering.full_at, ..LocalHealth::default() };
    let front = Arc::new(FrontState {
        read_token: Mutex::new(poller::read_token(&config)?),
        memory: FrontMemory::new(&config.memory),
        config,
        identity,
        listen: address,
        site: site.as_ref().map(|(_, address)| *address),
        tls: tls_state,
        http3,
        acme,
        replicas: watch::Sender::new(replicas),
        steering: ArcSwap::from_pointee(steering),
        tokens: CurrentTokens::new(tokens),
        secret: secret.into(),
        reloads: OnceLock::new(),
        key_targets: ArcSwap::default(),
        view: ArcSwap::default(),
        health: Mutex::new(health),
        edges_changed: Notify::new(),
        edge_unhealthy: Notify::new(),
        loads: Mutex::new(EdgeLoads::new(sys::now())),
        metrics: FrontMetrics::new(),
        visitors: VisitorTracker::default(),
        ready: watch::Sender::new(false),
    });
    let site = site.map(|(listeners, _)| (listeners, Proxy::new(&front)));
    Ok(BoundFront {
        front,
        listener,
        address,
        admin_listener,
        admin,
        site,
        https,
        nameserver,
        sockets,
    })
}

/// Opens the listeners of `site` and `site_alias`. Also returns the address of the first.
async fn bind_site(
    config: &Front,
    sockets: &mut Sockets,
) -> Result<Option<(Vec<TcpListener>, SocketAddr)>, NodeError> {
    let Some(site) = config.site else { return Ok(None) };
    let (listener, address) = sockets.listen("site", site).await?;
    let mut listeners = vec![listener];
    if let Some(alias) = config.site_alias {
        listeners.push(sockets.listen("site_alias", alias).await?.0);
    }
    Ok(Some((listeners, address)))
}

impl BoundFront {
    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address of the admin listener.
    pub fn admin(&self) -> SocketAddr {
        self.admin
    }

    /// The address of the proxy listener, if configured.
    pub fn site(&self) -> Option<SocketAddr> {
        self.front.site
    }

    /// The address of the HTTPS listener, if enabled.
    pub fn https(&self) -> Option<SocketAddr> {
        self.front.tls.as_ref().map(|(_, address)| *address)
    }

    /// The address for DNS resolvers, if any.
    pub fn dns_address(&self) -> Option<SocketAddr> {
        self.nameserver.as_ref().map(|nameserver| nameserver.address)
    }

    /// Serves until `stop`, then drains.
    ///
    /// # Errors
    /// If one of its tasks fails, or the process that holds its sockets ends.
    pub fn serve(self, stop: CancellationToken) -> NodeFuture {
        Box::pin(self.run_tasks(stop))
    }

    async fn run_tasks(self, stop: CancellationToken) -> Result<(), NodeError> {
        let Self {
            front,
            listener,
            address,
            admin_listener,
            admin,
            site,
            https,
            nameserver,
            sockets,
        } = self;
        tracing::info!(name = %front.config.name, %address, %admin, "front door ready");
        let mut tasks = Tasks::new();
        let listeners =
            ClientListeners { front: Arc::clone(&front), ready_timeout: sockets.ready_timeout() };
        let ready_timeout = listeners.ready_timeout;
        let proxy = site.as_ref().map(|(_, site)| site.clone());
        let mut clients = Tasks::new();
        let config = configure_listener(&front.config.limits);
        let tls = front.tls.as_ref().map(|(tls, _)| tls.listener());
        let for_clients = ListenerConfig { tls, ..config.clone() };
        listeners.serve_clients(listener, https, site, for_clients, &stop, &mut clients);
        tasks.spawn(run_renewal(Arc::clone(&front), stop.clone()));
        let stopped = stop.clone();
        let config = ListenerConfig { tls: front.identity.tls(), ..config };
        let service = AdminHandler { front: Arc::clone(&front), proxy };
        tasks.spawn(serve_api(admin_listener, config, Arc::new(service), stopped));
        if let Some(nameserver) = nameserver {
            let front = Arc::clone(&front);
            let stopped = stop.clone();
            tasks.spawn(async move {
                stopped.run_until_cancelled(front.wait_until_ready(ready_timeout)).await;
                nameserver.serve(front, stopped).await;
            });
        }
        let state = Arc::clone(&front);
        let stopped = stop.clone();
        tasks.spawn(async move {
            stopped.run_until_cancelled(state.wait_until_ready(ready_timeout)).await;
            handover::take_over(stopped).await;
        });
        // In a rollout, the downloads of a draining front door continue at edges that start later.
        let drained = CancellationToken::new();
        tasks.spawn(Arc::clone(&front.memory).run(drained.clone()));
        tasks.spawn(edge_monitor::monitor_edges(Arc::clone(&front), drained.clone()));
        tasks.spawn(edge_probes::run_probes(Arc::clone(&front), drained.clone()));
        tasks.spawn(poller::poll_control_plane(front, stop.clone(), drained.clone()));
        let holder_exited = CancellationToken::new();
        let stopped = stop.clone();
        let on_exit = holder_exited.clone();
        tasks.spawn(async move {
            if stopped.run_until_cancelled(sockets.wait_for_holder_exit()).await.is_some() {
                on_exit.cancel();
            }
        });
        let serving = async {
            let _when_drained = drained.drop_guard();
            join_tasks(clients, &stop).await
        };
        let (served, others) = tokio::join!(serving, join_tasks(tasks, &stop));
        served.and(others)?;
        if holder_exited.is_cancelled() { Err(NodeError::HolderExited) } else { Ok(()) }
    }
}

/// Starts the client listeners, which accept connections once an edge is known.
#[derive(Debug, Clone)]
struct ClientListeners {
    front: Arc<FrontState>,
    /// How long clients wait for a first edge.
    ready_timeout: Duration,
}

impl ClientListeners {
    /// Starts all listeners for clients.
    fn serve_clients(
        self,
        listener: TcpListener,
        https: Option<HttpsSockets>,
        site: Option<(Vec<TcpListener>, Proxy)>,
        config: ListenerConfig,
        stop: &CancellationToken,
        tasks: &mut Tasks,
    ) {
        let site_config = Proxy::configure_listener(config.clone());
        let proxy = site.as_ref().map(|(_, proxy)| proxy.clone());
        let redirector = RedirectService { front: Arc::clone(&self.front), proxy };
        match (https, &site) {
            (Some(https), Some((_, site))) => {
                self.serve_https(https, site_config.clone(), site, stop, tasks)
            }
            (Some(https), None) => {
                self.serve_https(https, config.clone(), &redirector, stop, tasks)
            }
            (None, _) => {}
        }
        tasks.spawn(self.clone().serve(listener, config, redirector, stop.clone()));
        if let Some((listeners, site)) = site {
            tasks.spawn(site.clone().close_idle(stop.clone()));
            tasks.spawn(site.clone().retry_failed(stop.clone()));
            for listener in listeners {
                let config = site_config.clone();
                tasks.spawn(self.clone().serve(listener, config, site.clone(), stop.clone()));
            }
        }
    }

    /// Serves the HTTPS address over TCP and, if enabled, HTTP/3.
    fn serve_https(
        &self,
        https: HttpsSockets,
        config: ListenerConfig,
        service: &impl HttpService,
        stop: &CancellationToken,
        tasks: &mut Tasks,
    ) {
        let front = &self.front;
        if let (Some(socket), Some(http3)) = (https.udp, &front.http3) {
            let server = Server {
                listener: build_listener(config.clone(), service.clone()),
                http3: Arc::clone(http3),
                core: 0,
                misrouted: MisroutedQueues::new(0),
                node: front.config.name.to_string(),
            };
            let stop = stop.clone();
            tasks.spawn(async move {
                if let Err(error) = server.run(socket, stop.clone()).await {
                    tracing::error!(%error, "HTTP/3 is not served; clients use TCP");
                    stop.cancelled().await;
                }
            });
        }
        tasks.spawn(self.clone().serve(https.listener, config, service.clone(), stop.clone()));
    }

    /// Serves clients, also over TLS if it is enabled.
    async fn serve(
        self,
        listener: TcpListener,
        config: ListenerConfig,
        service: impl HttpService,
        stop: CancellationToken,
    ) {
        stop.run_until_cancelled(self.front.wait_until_ready(self.ready_timeout)).await;
        // Wait for an edge, or the clients that the holder's sockets have queued during the restart
        // would all fail.
        if self.front.config.holder.is_some() && self.front.site.is_some() {
            stop.run_until_cancelled(edge_probes::wait_for_running_edge(&self.front)).await;
        }
        serve(listener, config, service, stop).await;
    }
}

/// Redirects clients to edges, and proxies their purges.
#[derive(Debug, Clone)]
struct RedirectService {
    front: Arc<FrontState>,
    /// The service of `site`, if configured.
    proxy: Option<Proxy>,
}

impl HttpService for RedirectService {
    const IS_PUBLIC: bool = true;

    type Body = ProxyBody;

    fn create_slots(&self, max: usize) -> Arc<ConnectionSlots> {
        self.front.memory.create_slots(max)
    }

    fn find_detached_tasks(&self, request: &Request<ClientBody>) -> Option<&TaskTracker> {
        self.proxy.as_ref()?.find_detached_tasks(request)
    }

    async fn call(
        self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> Response<ProxyBody> {
        let proxy = self.find_purge_proxy(&request, &connection);
        if let Some(proxy) = proxy {
            return Box::pin(proxy.call(request, connection)).await;
        }
        let response = self.respond(&request, &connection);
        drop(request);
        response.await.map(ProxyBody::Local)
    }
}

impl RedirectService {
    /// The proxy for a purge request, because applications do not follow a redirect of one. Edges
    /// allow purges by the client's address, so there is none if they would get a wrong address.
    fn find_purge_proxy(
        &self,
        request: &Request<ClientBody>,
        connection: &Connection,
    ) -> Option<Proxy> {
        let config = &self.front.config;
        // Require the secret: without it, edges take this node for the client.
        let proxy =
            self.proxy.as_ref().filter(|_| is_purge(request) && config.secret_file.is_some())?;
        // This listener reads no PROXY header, and a TCP load balancer passes on a forged
        // `X-Forwarded-For`.
        let is_tcp_balancer = config.proxy_protocol == ProxyProtocol::Required
            && proxy.trusts_proxy(connection.client_ip());
        (!is_tcp_balancer).then(|| proxy.clone())
    }

    fn respond<B>(
        self,
        request: &Request<B>,
        connection: &Connection,
    ) -> impl Future<Output = ApiResponse> + Send + use<B> {
        let mut response = self.build_response(request, connection);
        // With a proxy listener, HTTP/3 requests are proxied instead of redirected, so redirects do
        // not advertise HTTP/3.
        if self.front.site.is_none() {
            self.front.add_alt_svc(connection, &mut response);
        }
        let challenge =
            self.front.acme.as_ref().and_then(|_| AcmeCertificates::challenge_path(request));
        async move {
            let response = match (&self.front.acme, challenge) {
                (Some(acme), Some(path)) => acme.serve_challenge(&path).await.unwrap_or(response),
                _ => response,
            };
            self.front.metrics.count_response(response.status());
            response
        }
    }

    fn build_response<B>(&self, request: &Request<B>, connection: &Connection) -> ApiResponse {
        let handshake = connection.handshake();
        let admitted = match (&self.front.tls, handshake) {
            (Some((tls, _)), Some(handshake)) => tls.check_host(request_host(request), handshake),
            _ => Ok(()),
        };
        let from = connection.client_ip();
        let is_https = handshake.is_some();
        match admitted.and_then(|()| redirect(&self.front, request, from, is_https)) {
            Ok(response) => {
                self.front.metrics.count_request(RedirectOutcome::Redirected);
                response
            }
            Err(error) => {
                let outcome = match error.code() {
                    ErrorCode::NoEdge => RedirectOutcome::NoEdge,
                    _ => RedirectOutcome::Rejected,
                };
                self.front.metrics.count_request(outcome);
                let name = self.front.config.name.as_str();
                let response = build_error_response(name, error, accepts_html(request.headers()));
                if is_visitor(request.headers()) {
                    self.front.visitors.count_error(response.status());
                }
                response
            }
        }
    }
}

/// How often certificate and key files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Refreshes certificates, session ticket keys and encryption keys until `stop`.
async fn run_renewal(front: Arc<FrontState>, stop: CancellationToken) {
    let forever = async {
        loop {
            sleep(CHECK_INTERVAL).await;
            let front = Arc::clone(&front);
            if let Err(error) = sys::blocking(move || renew(&front)).await {
                tracing::error!(%error, "cannot check the certificates for renewal");
            }
        }
    };
    stop.run_until_cancelled(forever).await;
}

/// Reloads keys and renews certificates. Blocks on file I/O.
fn renew(front: &FrontState) {
    if let Some(acme) = &front.acme {
        acme.reload_keys();
    }
    if let Some((tls, _)) = &front.tls {
        tls.certs.renew(sys::wall());
        if let Some(acme) = &front.acme {
            acme.install(&tls.certs);
        }
    }
}
