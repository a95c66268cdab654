//! The state that the visitors of a run share.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::HeaderValue;
use parking_lot::Mutex;
use url::Url;

use crate::crawl::References;
use crate::error::LoadError;
use crate::options::{Options, Workload};
use crate::placement::Placement;
use crate::recorded::RecordedVisit;
use crate::visitors::counters::VisitorCounters;
use crate::workers::Members;

pub(crate) struct Crowd {
    pub(super) options: Arc<Options>,
    pub(super) placement: Placement,
    pub(super) size: NonZeroU32,
    pub(super) site: Url,
    pub(super) host: HeaderValue,
    /// References by the hash of a path and its body: parsing costs more than a request.
    pub(super) parsed: Mutex<HashMap<u64, Arc<References>>>,
    /// By the region of the visitor.
    pub(super) members: Vec<Members>,
    pub(super) remaining_requests: AtomicU64,
    pub(crate) counters: Mutex<VisitorCounters>,
}

impl Crowd {
    pub(crate) fn new(options: &Arc<Options>, size: NonZeroU32) -> Result<Self, LoadError> {
        let (scheme, host) = options.find_site();
        let bad_host = || LoadError::options(format!("host {host:?} cannot be sent"));
        Ok(Self {
            options: Arc::clone(options),
            placement: Placement::new(&options.regions, &options.shares)?,
            size,
            site: Url::parse(&format!("{scheme}://{host}/")).ok().ok_or_else(bad_host)?,
            host: HeaderValue::try_from(host).ok().ok_or_else(bad_host)?,
            parsed: Mutex::default(),
            members: options.regions.iter().map(|region| Members::new(options, region)).collect(),
            remaining_requests: AtomicU64::new(0),
            counters: Mutex::default(),
        })
    }

    /// The recorded visit that the visitor with this number repeats.
    pub(super) fn select_visit(&self, number: u64) -> Option<&RecordedVisit> {
        let Workload::Visitors { visits, .. } = &self.options.workload else { return None };
        visits.get(usize::try_from(number.checked_rem(visits.len() as u64)?).ok()?)
    }

    pub(super) fn has_requests_left(&self) -> bool {
        self.remaining_requests.load(Ordering::Relaxed) > 0
    }

    /// Takes one of the run's requests; false if all have been sent.
    pub(super) fn take_request(&self) -> bool {
        let decrement = |left: u64| left.checked_sub(1);
        self.remaining_requests.try_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok()
    }
}
