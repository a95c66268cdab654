//! Header fields between the edges of a CDN, if one is the shield of another.
//!
//! A child is an edge that asks this one, its shield, instead of the origin. A shared secret
//! authenticates both; without it, the fields of this module are dropped. The request contains its
//! site, the last purge that the child knows (`Meridian-Need-Cursor`), the URL of the client if that is another
//! one (`Meridian-Seen-As`), and its time limit in milliseconds (`Meridian-Time`), so that the shield answers in
//! time and does not count as down.
//! The response contains the name of the shield, the last purge that it knew at the fetch
//! (`Meridian-Fill-Cursor`), and the remaining lifetime there (`Meridian-Lifetime`), so that a
//! second tier does not double the lifetime.
//!
//! A front door that passes requests on shows the same secret, and names no site. What it says of its client
//! (`X-Forwarded-For`, `-Proto`, `-Host`) counts as if that had come directly.
//!
//! # Invariants
//! - The secret is compared by its digest, in constant time, and never goes to a log, an origin or
//!   a client.
//! - A request of a child only goes to origins: there is no third tier, and thus no loop.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use http::header::{HeaderMap, HeaderName, HeaderValue};
use meridian_config::edge::shield::Shield;
use meridian_control_node::connection_auth::DEDICATED;
use meridian_control_node::tokens::secret_in;
use meridian_control_wire::cursor::Cursor;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::error::RunError;
use crate::http::header_kinds::INTERNAL;
use crate::purge::seen_as::SeenAs;

/// The secret, in requests.
const SECRET: HeaderName = HeaderName::from_static("meridian-secret");
/// The name of the sender, in both directions.
const NODE: HeaderName = HeaderName::from_static("meridian-node");
/// The site of the request.
pub(crate) const SITE: HeaderName = HeaderName::from_static("meridian-site");
/// The id of the rollout whose version of that site the child uses.
pub(crate) const ROLLOUT: HeaderName = HeaderName::from_static("meridian-rollout");
/// The last purge that the child knows.
const NEED: HeaderName = HeaderName::from_static("meridian-need-cursor");
/// Where the client sees the response, if a rule has rewritten the path.
const SEEN_AS: HeaderName = HeaderName::from_static("meridian-seen-as");
/// The last purge that the shield knew when it fetched the response.
pub(crate) const FILL: HeaderName = HeaderName::from_static("meridian-fill-cursor");
/// The remaining lifetime at the shield, in seconds, counted like `Age`.
pub(crate) const LIFETIME: HeaderName = HeaderName::from_static("meridian-lifetime");
/// Marks a shield's last-resort copy, which the child must not cache.
pub(crate) const LAST_RESORT: HeaderName = HeaderName::from_static("meridian-last-resort");
/// The mark of an outage rehearsal. Between edges, any value is valid.
pub(crate) const REHEARSAL: HeaderName =
    HeaderName::from_static(meridian_control_wire::outage::MARK);

/// The time limit of the child for the response head, in milliseconds.
pub(crate) const TIME: HeaderName = HeaderName::from_static("meridian-time");

/// What the key has to say of the fields that a function has set or changed at the child.
const SAID: HeaderName = HeaderName::from_static("meridian-said");

/// In that text: the function has set cache options, which only the child knows.
pub(crate) const BYPASSES_SHIELD: char = '!';

/// What the child knows of its client, for rules.
pub(crate) const VISITOR: HeaderName = HeaderName::from_static("meridian-visitor");

/// The port for HTTPS of a front door, where its client may come in again.
const HTTPS_PORT: HeaderName = HeaderName::from_static("meridian-https-port");

/// The addresses that a request came through; the last one is what the sender had it from.
const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The part of that time reserved for the way back, and its maximum.
const WAY_BACK: (u32, Duration) = (10, Duration::from_secs(1));

/// Whether only nodes of this CDN may send a field.
pub(crate) fn is_internal(name: &HeaderName) -> bool {
    name.as_str().starts_with(INTERNAL)
}

/// Removes the fields that only nodes of this CDN may send.
pub(crate) fn remove_internal(fields: &mut HeaderMap) {
    let internal: Vec<HeaderName> =
        fields.keys().filter(|name| is_internal(name)).cloned().collect();
    for name in internal {
        fields.remove(name);
    }
}

/// Counters of both sides.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Requests of children that arrived after the purges that they require.
    pub(crate) met: AtomicU64,
    /// Requests that waited for these purges.
    pub(crate) caught_up: AtomicU64,
    /// Requests that bypassed the store because these purges did not arrive.
    pub(crate) bypassed: AtomicU64,
    /// Responses of shields that include the required purges.
    pub(crate) filled: AtomicU64,
    /// Older responses, which get an older stamp.
    pub(crate) older: AtomicU64,
    /// Responses that were not stored because their age is unknown.
    pub(crate) unknown: AtomicU64,
    /// Responses of nodes that did not accept the secret: not used.
    pub(crate) refused: AtomicU64,
}

/// This edge as a member of its CDN.
pub(crate) struct Nodes {
    name: HeaderValue,
    secret: HeaderValue,
    pub(crate) digest: [u8; 32],
    /// How long a child waits for missing purges.
    pub(crate) catch_up: Duration,
    pub(crate) counters: Counters,
}

/// The client of a front door.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrontClient {
    pub(crate) address: IpAddr,
    /// Where it finds the front door over HTTPS.
    pub(crate) https_port: Option<u16>,
    /// The front door uses the connection for this client only.
    pub(crate) is_dedicated: bool,
}

/// Another edge that sends a request.
#[derive(Debug, Clone)]
pub(crate) struct Child {
    /// The name of the site of the request.
    pub(crate) site: String,
    /// The last purge that this edge must know.
    pub(crate) need: Option<Cursor>,
    /// This edge does not know it, or has another version of the site, so the request bypasses the store.
    pub(crate) passes: bool,
    /// This edge has another version of the site.
    pub(crate) has_other_site: bool,
    /// Where its client sees the response, if that is another place.
    pub(crate) seen_as: Option<Arc<SeenAs>>,
    /// The child's time limit for the response, if given.
    pub(crate) time: Duration,
    /// What the key has to say of fields that a function has set or changed there.
    pub(crate) said: Option<Arc<str>>,
    /// The requirement as sent, to be returned.
    need_field: Option<HeaderValue>,
    /// The name of this edge.
    shield: HeaderValue,
}

impl Nodes {
    /// # Errors
    /// If the secret cannot be read.
    pub(crate) fn new(name: &str, config: &Shield) -> Result<Self, RunError> {
        let path: &Path = &config.secret_file;
        let wrong = |reason| RunError::Token { path: path.to_owned(), reason };
        let secret = secret_in(path).map_err(wrong)?;
        let digest = Sha256::digest(secret.as_bytes()).into();
        let field = |text: &str| {
            HeaderValue::from_str(text)
                .map_err(|_invalid| wrong("must be a valid header value".to_owned()))
        };
        let mut shown = field(&secret)?;
        shown.set_sensitive(true);
        let catch_up = config.catch_up.get();
        let counters = Counters::default();
        Ok(Self { name: field(name)?, secret: shown, digest, catch_up, counters })
    }

    /// The edge that sent a request, if the request contains the secret.
    pub(crate) fn child(&self, fields: &HeaderMap) -> Option<Child> {
        let shown: [u8; 32] = Sha256::digest(fields.get(SECRET)?.as_bytes()).into();
        if !bool::from(self.digest.ct_eq(&shown)) {
            return None;
        }
        let text = |name| fields.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
        let need_field = fields.get(NEED).cloned();
        let need = text(NEED).and_then(|text| text.parse().ok());
        Some(Child {
            site: text(SITE)?.to_owned(),
            // An unreadable cursor counts as unknown: the request goes to the origin.
            passes: need_field.is_some() && need.is_none(),
            seen_as: text(SEEN_AS).and_then(SeenAs::read),
            time: text(TIME).and_then(|text| text.parse().ok()).map_or(Duration::MAX, left),
            need,
            has_other_site: false,
            said: text(SAID).map(Arc::from),
            need_field,
            shield: self.name.clone(),
        })
    }

    /// The client of a front door that shows the secret. Its address is taken out of the fields, which then
    /// are those that it sent, and what trusted proxies before it said.
    pub(crate) fn client_of_front(&self, fields: &mut HeaderMap) -> Option<FrontClient> {
        let secret = fields.get(SECRET).filter(|_| !fields.contains_key(SITE))?;
        let shown: [u8; 32] = Sha256::digest(secret.as_bytes()).into();
        if !bool::from(self.digest.ct_eq(&shown)) {
            return None;
        }
        let list = fields.get(X_FORWARDED_FOR)?.to_str().ok()?;
        let (before, last) = list.rsplit_once(',').map_or((None, list), |(a, b)| (Some(a), b));
        let client = last.trim().parse().ok()?;
        match before.map(HeaderValue::from_str) {
            Some(Ok(before)) => drop(fields.insert(X_FORWARDED_FOR, before)),
            Some(Err(_)) | None => drop(fields.remove(X_FORWARDED_FOR)),
        }
        fields.remove(SECRET);
        let port = fields.get(HTTPS_PORT).and_then(|port| port.to_str().ok()?.parse().ok());
        let is_dedicated = fields.contains_key(DEDICATED);
        Some(FrontClient { address: client, https_port: port, is_dedicated })
    }

    /// Turns a request into one for a shield of this CDN.
    pub(crate) fn introduce(
        &self,
        fields: &mut impl Extend<(HeaderName, HeaderValue)>,
        site: &str,
        need: Option<&Cursor>,
        seen_as: Option<&SeenAs>,
        said: Option<&str>,
    ) {
        fields.extend([(SECRET, self.secret.clone()), (NODE, self.name.clone())]);
        fields.extend(HeaderValue::from_str(site).ok().map(|site| (SITE, site)));
        let need = need.and_then(|need| HeaderValue::from_str(need.as_str()).ok());
        fields.extend(need.map(|need| (NEED, need)));
        let seen_as = seen_as.and_then(|seen| HeaderValue::from_str(seen.as_str()).ok());
        fields.extend(seen_as.map(|seen| (SEEN_AS, seen)));
        // An older shield caches the response anyway, but never sees its key again.
        let unique = said
            .filter(|said| said.contains(BYPASSES_SHIELD))
            .map(|_| format!("{BYPASSES_SHIELD}{:x}", rand::random::<u128>()));
        let said = unique.as_deref().or(said).and_then(|said| HeaderValue::from_str(said).ok());
        fields.extend(said.map(|said| (SAID, said)));
    }
}

impl Child {
    pub(crate) fn bypasses_cache(&self) -> bool {
        self.passes || self.said.as_ref().is_some_and(|said| said.contains(BYPASSES_SHIELD))
    }

    /// The same, bypassing the store.
    pub(crate) fn passing(self) -> Self {
        Self { passes: true, ..self }
    }

    /// The same for a request with `headers` if its version of the site is not that of the rollout `own`.
    pub(crate) fn check_rollout(&self, headers: &HeaderMap, own: Option<u64>) -> Option<Self> {
        let theirs = headers.get(ROLLOUT).and_then(|id| id.to_str().ok()?.parse().ok());
        (theirs != own).then(|| Self { has_other_site: true, ..self.clone().passing() })
    }

    /// Marks a response for another edge.
    pub(crate) fn sign(&self, answer: &mut HeaderMap) {
        answer.insert(NODE, self.shield.clone());
    }

    /// States that a response includes every purge that the child requires.
    pub(crate) fn confirm_need(&self, answer: &mut HeaderMap) {
        if let Some(need) = &self.need_field {
            answer.insert(FILL, need.clone());
        }
    }
}

/// The rest of the child's time limit here, in milliseconds.
fn left(waits: u64) -> Duration {
    let (part, most) = WAY_BACK;
    let waits = Duration::from_millis(waits);
    waits - (waits / part).min(most)
}

/// Whether the response is from an edge that accepted the secret.
pub(crate) fn is_signed(answer: &HeaderMap) -> bool {
    answer.contains_key(NODE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(secret: &str) -> Nodes {
        let dir = tempfile::tempdir().unwrap();
        let secret_file = dir.path().join("secret");
        std::fs::write(&secret_file, secret).unwrap();
        let config = toml::from_str::<Shield>("secret_file = ''").unwrap();
        Nodes::new("iad-1", &Shield { secret_file, ..config }).unwrap()
    }

    #[test]
    fn recognizes_edges_by_the_secret() {
        let (ours, theirs) = (nodes("0123456789abcdef\n"), nodes("0123456789abcdeF"));
        let need: Cursor = "c7".parse().unwrap();
        let shown = |nodes: &Nodes| {
            let mut fields = HeaderMap::new();
            let seen_as = SeenAs::at("/a", None);
            nodes.introduce(&mut fields, "shop", Some(&need), Some(&seen_as), Some("a1"));
            fields
        };
        let child = ours.child(&shown(&ours)).unwrap();
        assert_eq!(child.seen_as, Some(SeenAs::at("/a", None)));
        assert_eq!(
            (child.site.as_str(), child.need, child.passes, child.said.as_deref()),
            ("shop", Some(need.clone()), false, Some("a1"))
        );
        assert!(ours.child(&shown(&theirs)).is_none());
        let mut without = shown(&ours);
        without.remove(SECRET);
        assert!(ours.child(&without).is_none());
        remove_internal(&mut without);
        assert!(without.is_empty(), "{without:?}");
    }

    #[test]
    fn a_front_door_that_shows_the_secret_names_its_client() {
        let (ours, theirs) = (nodes("0123456789abcdef"), nodes("0123456789abcdeF"));
        let rows = [
            // X-Forwarded-For, the client, what is left of it
            ("192.0.2.7", Some("192.0.2.7"), None),
            (
                "198.51.100.1, 10.0.0.1, 192.0.2.7",
                Some("192.0.2.7"),
                Some("198.51.100.1, 10.0.0.1"),
            ),
            ("2001:db8::7", Some("2001:db8::7"), None),
            ("unknown", None, Some("unknown")),
        ];
        for (list, client, left) in rows {
            let sent = HeaderMap::from_iter([
                (SECRET, ours.secret.clone()),
                (X_FORWARDED_FOR, HeaderValue::from_str(list).unwrap()),
                (HTTPS_PORT, HeaderValue::from_static("8443")),
            ]);
            let mut fields = sent.clone();
            let found = ours.client_of_front(&mut fields);
            assert_eq!(found.map(|found| found.address.to_string()).as_deref(), client, "{list}");
            assert_eq!(found.and_then(|found| found.https_port), client.and(Some(8443)));
            assert_eq!(fields.get(X_FORWARDED_FOR).map(|list| list.to_str().unwrap()), left);
            assert_eq!(fields.contains_key(SECRET), client.is_none());
            let mut fields = sent.clone();
            assert!(theirs.client_of_front(&mut fields).is_none());
            assert_eq!(fields, sent, "without the secret nothing changes");
        }
        let mut shield = HeaderMap::new();
        ours.introduce(&mut shield, "shop", None, None, None);
        shield.insert(X_FORWARDED_FOR, HeaderValue::from_static("192.0.2.7"));
        assert!(ours.client_of_front(&mut shield).is_none(), "an edge that asks its shield");
    }

    #[test]
    fn a_need_that_cannot_be_read_is_one_that_is_not_met() {
        let nodes = nodes("0123456789abcdef");
        let mut fields = HeaderMap::new();
        nodes.introduce(&mut fields, "shop", None, None, None);
        let child = nodes.child(&fields).unwrap();
        assert!(child.need.is_none() && !child.passes);
        fields.insert(NEED, HeaderValue::from_static("no cursor!"));
        let child = nodes.child(&fields).unwrap();
        assert!(child.need.is_none() && child.passes);
    }
}
