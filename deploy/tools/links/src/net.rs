//! All links of a cluster, on their own threads.
//!
//! # Invariants
//! - Links exist until the [`Net`] is dropped or their nodes are removed, even if the processes at
//!   their ends restart; their addresses never change.
//! - Link traffic uses no threads of the caller.

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_config::loopback::LoopbackGuard;
use meridian_config::shared::Token;
use meridian_config::units::{Address, NodeName};
use meridian_control_node::sys::listener_from_fd;
use meridian_control_node::tokens::Tokens;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

use crate::api::{self, Api};
use crate::error::NetError;
use crate::link::Link;
use crate::listener;
use crate::relay::MemoryBudget;
use crate::selector::Node;
use crate::shape::{PerDirection, Shape};
use crate::table::LinkTable;
use crate::view::Links;

/// Number of threads for traffic.
const WORKERS: NonZeroUsize = NonZeroUsize::new(2).expect("2 is not 0");

/// The links to create.
#[derive(Debug)]
pub struct NetSpec {
    /// The nodes.
    pub nodes: Vec<Node>,
    /// The links between them.
    pub links: Vec<LinkSpec>,
    /// Listener of the API.
    pub api: StdListener,
    /// Tokens for changes, with the scope `operate`.
    pub tokens: Vec<Token>,
    /// Random seed for jitter and loss.
    pub seed: u64,
}

/// A link to create.
#[derive(Debug)]
pub struct LinkSpec {
    /// The connecting node.
    pub from: NodeName,
    /// The target node.
    pub to: NodeName,
    /// Listener for the connecting node.
    pub listener: StdListener,
    /// Address of the target.
    pub dial: Address,
    /// Initial behaviour, also restored by healing.
    pub base: PerDirection<Shape>,
}

/// The running links. Dropping it ends all connections.
#[derive(Debug)]
pub struct Net {
    runtime: Option<Runtime>,
    table: Arc<LinkTable>,
    pool: Arc<MemoryBudget>,
    /// The base seed for jitter; each link adds its index.
    seed: u64,
    link_count: AtomicU64,
}

impl Net {
    /// Creates the links. Blocks: do not call it on an async thread.
    ///
    /// # Errors
    /// If threads or listeners cannot be created, a link has an unknown node, or a token is
    /// invalid.
    pub fn start(spec: NetSpec) -> Result<Self, NetError> {
        let tokens = Tokens::read(&spec.tokens)?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(WORKERS.get())
            .thread_name("links")
            .enable_all()
            .build()
            .map_err(NetError::Threads)?;
        let table = Arc::new(LinkTable::default());
        let entered = runtime.enter(); // registers listeners with this runtime
        let (listener, address) = prepare_listener(spec.api)?;
        let listener = listener_from_fd(listener.into())
            .map_err(|source| NetError::Listener { address, source })?;
        let api = Api { table: Arc::clone(&table), tokens, guard: LoopbackGuard::new(address) };
        drop(runtime.spawn(api::serve(Arc::new(api), listener)));
        drop(entered);
        let pool = Arc::default();
        let seed = spec.seed;
        let link_count = AtomicU64::new(0);
        let net = Self { runtime: Some(runtime), table, pool, seed, link_count };
        net.add_links(spec.nodes, spec.links)?;
        Ok(net)
    }

    /// Adds nodes, and links to and from them.
    ///
    /// # Errors
    /// If a link has an unknown node, or its listener is unusable.
    pub fn add_links(&self, nodes: Vec<Node>, links: Vec<LinkSpec>) -> Result<(), NetError> {
        let Some(runtime) = &self.runtime else { return Ok(()) };
        let _entered = runtime.enter(); // registers listeners with this runtime
        let node = |name: &NodeName| {
            let new = nodes.iter().find(|node| node.name == *name).cloned();
            new.or_else(|| self.table.node(name))
        };
        let mut created = Vec::new();
        for link in links {
            let (Some(from), Some(to)) = (node(&link.from), node(&link.to)) else {
                return Err(NetError::UnknownNode { from: link.from, to: link.to });
            };
            let (listener, address) = listen(link.listener)?;
            let seed =
                self.seed.wrapping_add(self.link_count.fetch_add(1, Ordering::Relaxed) << 40);
            let link = Link::new(from, to, address, link.dial, link.base, seed);
            let serving = listener::serve(Arc::clone(&link), listener, Arc::clone(&self.pool));
            created.push((link, runtime.spawn(serving).abort_handle()));
        }
        self.table.add(nodes, created);
        Ok(())
    }

    /// Removes nodes and their links.
    pub fn remove(&self, names: &BTreeSet<NodeName>) {
        self.table.remove(names);
    }

    /// The state of all links.
    pub fn view(&self) -> Links {
        self.table.view()
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background(); // ends all tasks; may be called from any thread
        }
    }
}

fn listen(listener: StdListener) -> Result<(TcpListener, SocketAddr), NetError> {
    let (listener, address) = prepare_listener(listener)?;
    let to_error = |source: io::Error| NetError::Listener { address, source };
    Ok((TcpListener::from_std(listener).map_err(to_error)?, address))
}

/// Makes the listener non-blocking, and returns it with its address.
fn prepare_listener(listener: StdListener) -> Result<(StdListener, SocketAddr), NetError> {
    let address = listener.local_addr().map_err(NetError::Unbound)?;
    let to_error = |source: io::Error| NetError::Listener { address, source };
    listener.set_nonblocking(true).map_err(to_error)?;
    Ok((listener, address))
}
