//! The schemes and hosts that visitors have used since the edge started. A seed or an outage check
//! for another one is about cached responses that nobody gets.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Clients choose the hosts, so the table has a limit.
const MAX_HOSTS: usize = 1_024;
/// The longest name in DNS, and a port.
const MAX_HOST_LEN: usize = 260;

/// By host with its port.
#[derive(Debug, Default)]
pub struct VisitedHosts(Mutex<BTreeMap<String, HostRequests>>);

/// The sampled requests for one host.
#[derive(Debug, Clone, Copy, Default)]
pub struct HostRequests {
    pub http: u64,
    pub https: u64,
}

impl VisitedHosts {
    pub(crate) fn add_requests(&self, scheme: &str, authority: &str, requests: u64) {
        let mut hosts = self.0.lock();
        let has_room = hosts.len() < MAX_HOSTS && authority.len() <= MAX_HOST_LEN;
        if has_room && !hosts.contains_key(authority) {
            hosts.insert(authority.to_owned(), HostRequests::default());
        }
        match hosts.get_mut(authority) {
            Some(counts) if scheme == "https" => counts.https += requests,
            Some(counts) => counts.http += requests,
            None => {}
        }
    }

    /// `None` if the table is full, and so may lack a host.
    pub fn read(&self) -> Option<BTreeMap<String, HostRequests>> {
        let hosts = self.0.lock();
        (hosts.len() < MAX_HOSTS).then(|| hosts.clone())
    }
}
