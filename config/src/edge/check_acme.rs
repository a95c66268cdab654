//! Checks of an edge's `[acme]`, and of how it fits the other tables.

use crate::edge::Edge;
use crate::edge::acme::EdgeAcme;
use crate::limits::path;
use crate::violation::{KeyPath, Violation};

impl EdgeAcme {
    pub(super) fn check(&self, edge: &Edge, root: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let at = root.key("acme");
        self.to_replica_settings().check_ca(&at, found);
        path(&at.key("state"), &self.state, found);
        if edge.disk.as_ref().is_some_and(|disk| self.state.starts_with(&disk.folder)) {
            // A folder that the disk cache cannot use is renamed as a whole.
            let rule = "must not be in disk.folder: the disk cache needs a directory of its own";
            let other = root.key("disk").key("folder");
            found.push(at.key("state").breaks(&self.state, rule).with(&other));
        }
        if edge.tls.is_none() {
            let rule = "needs a [tls] with listen, the address for HTTPS";
            found.push(at.lacks(rule).with(&root.key("tls")));
        }
        if edge.control.is_some() {
            let rule = "use only one of [acme] and [control]: with a control plane, [acme] belongs \
                        in the files of the replicas";
            found.push(at.lacks(rule).with(&root.key("control")));
        }
    }
}
