//! The large bodies that the store serves from segment files, and that keep these files open.

use std::sync::{Arc, Weak};

use meridian_edge_disk::RangeHolder;
use parking_lot::Mutex;

use crate::store::CacheObject;
use crate::store::body::StoredBody;
use crate::store::disk_body::DiskBody;

#[derive(Debug, Default)]
pub struct OpenBodies {
    /// Newly added bodies. Separate from `all`, so that serving threads do not wait for a scan.
    added: Mutex<Vec<Weak<DiskBody>>>,
    all: Mutex<Vec<Weak<DiskBody>>>,
}

impl OpenBodies {
    pub(super) fn add_variants(&self, variants: &[CacheObject]) {
        let encodings = variants
            .iter()
            .filter_map(CacheObject::encodings)
            .flat_map(|encodings| encodings.bodies().iter());
        let bodies = variants
            .iter()
            .map(CacheObject::body)
            .chain(encodings.map(|(_, encoded)| &encoded.body));
        let large = bodies.filter_map(|body| match body {
            StoredBody::Disk(body) => Some(Arc::downgrade(body)),
            _ => None,
        });
        self.added.lock().extend(large);
    }

    /// Removes evicted and damaged bodies from the list, unless the writer thread is already doing
    /// so.
    pub fn prune(&self) {
        if let Some(mut all) = self.all.try_lock() {
            self.scan_bodies(&mut all);
        }
    }

    fn scan_bodies(&self, all: &mut Vec<Weak<DiskBody>>) {
        all.append(&mut self.added.lock());
        all.retain(|body| body.upgrade().is_some_and(|body| !body.release_if_unavailable()));
    }
}

impl RangeHolder for OpenBodies {
    fn release_discarded(&self) {
        self.scan_bodies(&mut self.all.lock());
    }
}
