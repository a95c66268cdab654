//! The state that a running `up` needs to add and remove regions, and the changes in progress.

use std::collections::BTreeSet;

use meridian_links::net::Net;
use tokio::sync::oneshot;

use crate::admin_socket::ChangeOutcome;
use crate::dir::ClusterDir;
use crate::options::Options;
use crate::plan::Layout;
use crate::ports::Ports;

/// The state needed to plan and connect edges that are added at run time.
#[derive(Debug)]
pub(crate) struct Topology<'u> {
    pub(crate) options: &'u Options,
    pub(crate) dir: &'u ClusterDir,
    pub(crate) layout: Layout,
    pub(crate) ports: &'u mut Ports,
    pub(crate) net: Option<&'u Net>,
}

/// A region change in progress.
#[derive(Debug)]
pub(crate) struct PendingChange {
    /// The edges that are not yet ready, or not yet stopped.
    pub(crate) remaining: BTreeSet<usize>,
    pub(crate) names: Vec<String>,
    pub(crate) reply: oneshot::Sender<ChangeOutcome>,
}

impl PendingChange {
    /// Sends the response.
    pub(crate) fn finish(self) {
        let Self { names, reply, .. } = self;
        reply.send(Ok(names)).ok(); // the client may have given up
    }
}
