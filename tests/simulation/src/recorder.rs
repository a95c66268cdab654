//! Observations of all clients, in order.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::time::Duration;

use meridian_tests::linear::{LogCall, RecordedCall, RegisterCall};

use crate::oracle::Written;

/// Events of all clients and the origin. Everything runs on one thread.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    moment: Cell<u64>,
    trace: RefCell<DefaultHasher>,
    /// Calls to registers, by key.
    pub(crate) registers: RefCell<BTreeMap<String, Vec<RecordedCall<RegisterCall>>>>,
    /// Purges without a repetition, and reads of the last position.
    pub(crate) log: RefCell<Vec<RecordedCall<LogCall>>>,
    /// Accepted purges: position and tag by id.
    pub(crate) accepted: RefCell<BTreeMap<String, Purged>>,
    /// Registers with possible conflicts.
    pub(crate) written: RefCell<Written>,
    /// The real time of each acknowledgement, by tag.
    pub(crate) acknowledged: RefCell<BTreeMap<String, Duration>>,
    /// Violations noticed by clients.
    pub(crate) faults: RefCell<Vec<String>>,
    /// Current versions at the origin, by path.
    pub(crate) versions: RefCell<BTreeMap<String, u64>>,
    /// The oldest version that clients may still get, by path.
    pub(crate) least: RefCell<BTreeMap<String, u64>>,
    /// The quiet period has begun.
    pub(crate) is_quiet: Cell<bool>,
    /// Origin requests in the quiet period, by path.
    pub(crate) fetches: RefCell<BTreeMap<String, u64>>,
    /// A host that the quiet period wants restarted.
    pub(crate) restart: Cell<Option<&'static str>>,
    pub(crate) counts: Counts,
    /// Replicas keep so few operations that losses show only in registers and at edges.
    pub(crate) forgetful: Cell<bool>,
}

/// An accepted purge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Purged {
    pub(crate) position: String,
    /// Its unique tag.
    pub(crate) tag: String,
}

/// Numbers of events.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) calls: Cell<u64>,
    pub(crate) unknown: Cell<u64>,
    pub(crate) reads: Cell<u64>,
    pub(crate) disturbances: Cell<u64>,
    pub(crate) refused: Cell<u64>,
    /// Writers that have finished.
    pub(crate) ended: Cell<u64>,
}

/// One more.
pub(crate) fn count(cell: &Cell<u64>) {
    cell.set(cell.get().saturating_add(1));
}

impl Recorder {
    pub(crate) fn shared() -> Rc<Self> {
        Rc::default()
    }

    /// The next time stamp; `what` is added to the trace.
    pub(crate) fn moment(&self, what: &str) -> u64 {
        count(&self.moment);
        let at = turmoil::sim_elapsed().unwrap_or_default();
        (self.moment.get(), at.as_nanos(), what).hash(&mut *self.trace.borrow_mut());
        tracing::info!(moment = self.moment.get(), ?at, "{what}");
        self.moment.get()
    }

    /// A hash of all events so far.
    pub(crate) fn trace(&self) -> u64 {
        self.trace.borrow().finish()
    }

    /// Records a violation.
    pub(crate) fn fault(&self, what: String) {
        self.moment(&what);
        self.faults.borrow_mut().push(what);
    }
}
