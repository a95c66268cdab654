//! The registers of an AP replica, including deleted ones. Pure state.

use std::sync::Arc;

use crate::ap::siblings::Register;
use crate::shared_map::SharedMap;

/// All registers by key. Clones share their entries.
#[derive(Debug, Clone, Default)]
pub struct Registers {
    all: SharedMap<String, Arc<Register>>,
    /// Index of the deleted registers, so that finding one does not scan all registers.
    deleted: SharedMap<String, Arc<Register>>,
}

impl Registers {
    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn get(&self, key: &str) -> Option<&Arc<Register>> {
        self.all.get(key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, &Arc<Register>)> {
        self.all.iter()
    }

    pub(crate) fn iter_deleted(&self) -> impl Iterator<Item = (&String, &Arc<Register>)> {
        self.deleted.iter()
    }

    pub fn insert(&mut self, key: String, register: Arc<Register>) {
        if register.exists() {
            self.deleted.remove(&key);
        } else {
            self.deleted.insert(key.clone(), Arc::clone(&register));
        }
        self.all.insert(key, register);
    }

    pub fn remove(&mut self, key: &str) {
        self.all.remove(key);
        self.deleted.remove(key);
    }

    /// The keys that were written or removed since `before` was cloned.
    pub fn find_changes<'r>(&'r self, before: &'r Self) -> Vec<&'r String> {
        self.all.find_changes(&before.all)
    }
}
