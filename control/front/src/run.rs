//! Starts a front door, and runs its listeners and tasks.

use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use http::Request;
use meridian_config::control::Front;
use meridian_config::loopback::LoopbackGuard;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::http3::offer::Http3;
use meridian_control_node::identity::Identity;
use meridian_control_node::listener;
use meridian_control_node::listener::answers::Answers;
use meridian_control_node::listener::api::serve_api;
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::listener::limits::Limits;
use meridian_control_node::listener::quic;
use meridian_control_node::loopback::Guarded;
use meridian_control_node::response::{Answer, Body};
use meridian_control_node::sys::{self, TcpListener, handover};
use meridian_control_node::tasks::Tasks;
use meridian_control_node::tokens::{CurrentTokens, Tokens, secret_in};
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::problem::ErrorCode;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::admin::Admin;
use crate::dns::Nameserver;
use crate::door::Door;
use crate::error::{NodeError, Running};
use crate::metrics::{FrontMetrics, Outcome};
use crate::ordered::Ordered;
use crate::redirect::{named, redirect};
use crate::site::Site;
use crate::sockets::Sockets;
use crate::start::{guarded, joined, limits_of, listen};
use crate::steering::nearest_edge::{Doubts, Loads};
use crate::steering::settings::SteeringSettings;
use crate::tls::Secured;
use crate::{door, follow, lost, renewal, tether};

/// Runs a front door until `stop`, then drains running requests and cuts those left after
/// `limits.drain_timeout`.
///
/// # Errors
/// If the front door cannot start, or one of its tasks fails.
pub async fn run(config: Front, stop: CancellationToken) -> Result<(), NodeError> {
    bind(config).await?.serve(stop).await
}

/// A front door with open listeners that does not serve yet.
#[derive(Debug)]
pub struct Bound {
    pub(crate) door: Arc<Door>,
    listener: TcpListener,
    address: SocketAddr,
    admin_listener: TcpListener,
    admin: SocketAddr,
    site: Option<(TcpListener, Site)>,
    https: Option<Https>,
    nameserver: Option<Nameserver>,
    sockets: Sockets,
}

/// The sockets for HTTPS alone.
#[derive(Debug)]
struct Https {
    listener: TcpListener,
    /// For HTTP/3, if that is offered.
    datagrams: Option<UdpSocket>,
}

/// Checks tokens, prefixes and replicas, and binds the listeners. Port 0 selects a free port.
///
/// # Errors
/// Names the setting to change.
pub async fn bind(config: Front) -> Result<Bound, NodeError> {
    guarded("admin", config.admin, config.token.is_empty())?;
    let replicas = config
        .replicas
        .iter()
        .map(|name| match config.peers.get(name) {
            Some(address) => Ok((name.clone(), address.clone())),
            None => Err(NodeError::NoAddress { name: name.to_string() }),
        })
        .collect::<Result<Vec<_>, _>>()?;
    let (config, identity, tls, ordered, tokens, steering, secret) = sys::blocking(move || {
        let identity = Identity::read(config.identity.as_ref(), NodeRole::Front)?;
        let (tls, ordered) = (Secured::read(&config)?, Ordered::read(&config)?);
        if let (Some(tls), Some(ordered)) = (&tls, &ordered) {
            ordered.answer_within(&tls.shown);
            ordered.show(&tls.shown); // HTTPS starts without the control plane
        }
        let tokens = Tokens::read_distinct(&config.token)?;
        let steering = SteeringSettings::of_front(&config)?;
        let secret = config.secret_file.as_ref().map(|file| {
            let broken = |why| NodeError::Secret { key: "secret_file", file: file.clone(), why };
            secret_in(file).map_err(broken)
        });
        Ok::<_, NodeError>((config, identity, tls, ordered, tokens, steering, secret.transpose()?))
    })
    .await??;
    let mut sockets = Sockets::of(config.holder.as_deref()).await?;
    let (listener, address) = sockets.listen("listen", config.listen).await?;
    let (admin_listener, admin) = listen("admin", config.admin).await?;
    let site = match config.site {
        Some(site) => Some(sockets.listen("site", site).await?),
        None => None,
    };
    let (mut https, mut http3, mut secured) = (None, None, None);
    if let (Some(keys), Some(tls)) = (&config.tls, tls) {
        let (listener, address) = sockets.listen("tls.listen", keys.listen).await?;
        http3 = Http3::new(keys, &tls.shown, door::port_for_https(&config, Some(address)))?;
        let datagrams = if http3.is_some() { Some(sockets.quic(address).await?) } else { None };
        https = Some(Https { listener, datagrams });
        secured = Some((tls, address));
    }
    let nameserver = match &config.dns {
        Some(dns) => Some(Nameserver::bind(dns, &mut sockets).await?),
        None => None,
    };
    let doubts = Doubts { full_at: steering.full_at, ..Doubts::default() };
    let door = Arc::new(Door {
        read_token: Mutex::new(follow::read_token(&config)?),
        config,
        identity,
        listen: address,
        site: site.as_ref().map(|(_, address)| *address),
        tls: secured,
        http3,
        ordered,
        replicas: watch::Sender::new(replicas),
        steering: ArcSwap::from_pointee(steering),
        tokens: CurrentTokens::new(tokens),
        reloads: OnceLock::new(),
        view: ArcSwap::default(),
        doubts: Mutex::new(doubts),
        moved: Notify::new(),
        loses: Notify::new(),
        loads: Mutex::new(Loads::new(sys::now())),
        metrics: FrontMetrics::new(),
        ready: watch::Sender::new(false),
    });
    let site = site.map(|(listener, _)| (listener, Site::new(&door, secret.as_deref())));
    Ok(Bound { door, listener, address, admin_listener, admin, site, https, nameserver, sockets })
}

impl Bound {
    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address of the admin listener.
    pub fn admin(&self) -> SocketAddr {
        self.admin
    }

    /// Where browsers stay, if there is such an address.
    pub fn site(&self) -> Option<SocketAddr> {
        self.door.site
    }

    /// The address for HTTPS alone, if it is offered.
    pub fn https(&self) -> Option<SocketAddr> {
        self.door.tls.as_ref().map(|(_, address)| *address)
    }

    /// The address for DNS resolvers, if any.
    pub fn names(&self) -> Option<SocketAddr> {
        self.nameserver.as_ref().map(|nameserver| nameserver.address)
    }

    /// Serves until `stop`, then drains.
    ///
    /// # Errors
    /// If one of its tasks fails, or the process that holds its sockets ends.
    pub fn serve(self, stop: CancellationToken) -> Running {
        Box::pin(self.served(stop))
    }

    async fn served(self, stop: CancellationToken) -> Result<(), NodeError> {
        let Self {
            door,
            listener,
            address,
            admin_listener,
            admin,
            site,
            https,
            nameserver,
            sockets,
        } = self;
        tracing::info!(name = %door.config.name, %address, %admin, "front door ready");
        let mut tasks = Tasks::new();
        let opening = Opening { door: Arc::clone(&door), patience: sockets.patience() };
        let (patience, proxy) = (opening.patience, site.as_ref().map(|(_, site)| site.clone()));
        opening.serve_clients(listener, https, site, &stop, &mut tasks);
        tasks.spawn(renewal::look(Arc::clone(&door), stop.clone()));
        let (limits, stopped) = (limits_of(&door.config.limits), stop.clone());
        let limits = Limits { tls: door.identity.tls(), ..limits };
        let guard = LoopbackGuard::new(admin).with_hosts(&door.config.admin_hosts, [door.config.name.as_str()]);
        let is_loopback = guard.is_loopback();
        let service = Guarded::new(guard, Admin { door: Arc::clone(&door), proxy, is_loopback });
        tasks.spawn(serve_api(admin_listener, limits, Arc::new(service), stopped));
        if let Some(nameserver) = nameserver {
            let (door, stopped) = (Arc::clone(&door), stop.clone());
            tasks.spawn(async move {
                stopped.run_until_cancelled(door.knows_an_edge(patience)).await;
                nameserver.serve(door, stopped).await;
            });
        }
        let (knowing, stopped) = (Arc::clone(&door), stop.clone());
        tasks.spawn(async move {
            stopped.run_until_cancelled(knowing.knows_an_edge(patience)).await;
            handover::take_over(stopped).await;
        });
        tasks.spawn(tether::hold(Arc::clone(&door), stop.clone()));
        tasks.spawn(lost::ask(Arc::clone(&door), stop.clone()));
        tasks.spawn(follow::follow(door, stop.clone()));
        let lost = CancellationToken::new();
        let (stopped, losing) = (stop.clone(), lost.clone());
        tasks.spawn(async move {
            if stopped.run_until_cancelled(sockets.lost()).await.is_some() {
                losing.cancel();
            }
        });
        joined(tasks, &stop).await?;
        if lost.is_cancelled() { Err(NodeError::HolderGone) } else { Ok(()) }
    }
}

/// How a listener for clients opens.
#[derive(Debug, Clone)]
struct Opening {
    door: Arc<Door>,
    /// How long clients wait for a first edge.
    patience: Duration,
}

impl Opening {
    /// Starts all listeners for clients.
    fn serve_clients(
        self,
        listener: TcpListener,
        https: Option<Https>,
        site: Option<(TcpListener, Site)>,
        stop: &CancellationToken,
        tasks: &mut Tasks,
    ) {
        let (limits, site_limits) =
            (limits_of(&self.door.config.limits), Site::limits(&self.door.config));
        let entrance = Entrance(Arc::clone(&self.door));
        match (https, &site) {
            (Some(https), Some((_, site))) => {
                self.serve_https(https, site_limits.clone(), site, stop, tasks)
            }
            (Some(https), None) => self.serve_https(https, limits.clone(), &entrance, stop, tasks),
            (None, _) => {}
        }
        tasks.spawn(self.clone().serve(listener, limits, entrance, stop.clone()));
        if let Some((listener, site)) = site {
            tasks.spawn(site.clone().close_idle(stop.clone()));
            tasks.spawn(self.serve(listener, site_limits, site, stop.clone()));
        }
    }

    /// Serves clients at the address for HTTPS, over TCP and, if that is offered, HTTP/3.
    fn serve_https(
        &self,
        https: Https,
        limits: Limits,
        service: &impl Answers,
        stop: &CancellationToken,
        tasks: &mut Tasks,
    ) {
        let door = &self.door;
        if let (Some(socket), Some(http3)) = (https.datagrams, &door.http3) {
            let (limits, name) = (door.secured(limits.clone()), door.config.name.to_string());
            let (http3, service, stop) = (Arc::clone(http3), service.clone(), stop.clone());
            tasks.spawn(async move {
                if let Err(error) =
                    quic::serve(socket, http3, limits, service, name, stop.clone()).await
                {
                    tracing::error!(%error, "HTTP/3 is not served; clients use TCP");
                    stop.cancelled().await;
                }
            });
        }
        tasks.spawn(self.clone().serve(https.listener, limits, service.clone(), stop.clone()));
    }

    /// Serves clients, over TLS as well if that is offered.
    async fn serve(
        self,
        listener: TcpListener,
        limits: Limits,
        service: impl Answers,
        stop: CancellationToken,
    ) {
        stop.run_until_cancelled(self.door.knows_an_edge(self.patience)).await;
        listener::serve(listener, self.door.secured(limits), service, stop).await;
    }
}

/// Answers clients.
#[derive(Debug, Clone)]
struct Entrance(Arc<Door>);

impl Answers for Entrance {
    const IS_PUBLIC: bool = true;

    type Body = Body;

    fn answer(
        self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> impl Future<Output = Answer> + Send + 'static {
        self.respond(&request, &connection)
    }
}

impl Entrance {
    fn respond<B>(
        self,
        request: &Request<B>,
        connection: &Connection,
    ) -> impl Future<Output = Answer> + Send + use<B> {
        let mut answer = self.answered(request, connection);
        // HTTP/3 is answered as `site`, if there is one, and not as here.
        if self.0.site.is_none() {
            self.0.announce(connection, &mut answer);
        }
        let question = self.0.ordered.as_ref().and_then(|_| Ordered::question(request));
        async move {
            match (&self.0.ordered, question) {
                (Some(ordered), Some(path)) => ordered.answer(&path).await.unwrap_or(answer),
                _ => answer,
            }
        }
    }

    fn answered<B>(&self, request: &Request<B>, connection: &Connection) -> Answer {
        let handshake = connection.handshake();
        let admitted = match (&self.0.tls, handshake) {
            (Some((tls, _)), Some(handshake)) => tls.refuse_other_host(named(request), handshake),
            _ => Ok(()),
        };
        let (from, is_https) = (connection.from(), handshake.is_some());
        match admitted.and_then(|()| redirect(&self.0, request, from, is_https)) {
            Ok(answer) => {
                self.0.metrics.count(Outcome::Redirected);
                answer
            }
            Err(refusal) => {
                let outcome = match refusal.code() {
                    ErrorCode::NoEdge => Outcome::NoEdge,
                    _ => Outcome::Refused,
                };
                self.0.metrics.count(outcome);
                refusal.into_answer()
            }
        }
    }
}
