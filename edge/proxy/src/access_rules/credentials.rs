//! The credentials that a client has presented. Each URL of its request is checked against them,
//! even if a rewrite, a function or an earlier check has removed them from the request.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderValue, Uri};
use meridian_edge_access::countries::Country;

use crate::state::Core;

/// Does not implement `Debug`, which would leak secrets.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    authorization: Option<HeaderValue>,
    /// The signatures that were found so far.
    pub(super) signatures: Vec<String>,
    /// The client's original target, set once the request's target has changed: its query may
    /// contain a signature.
    pub(super) client_target: Option<Uri>,
    /// The target before a rewrite. A signature for its path is valid for the rewritten one.
    pub(crate) rewritten_from: Option<Uri>,
    /// The client's cookies, for subrequests.
    pub(super) cookies: Option<HeaderValue>,
    /// The client's headers, for the subrequests of a site with an auth service.
    client_headers: Option<Arc<HeaderMap>>,
    /// Whether the request's headers come from a function rather than from the client.
    is_subrequest: bool,
    /// Set for subrequests, as a function may change the header that names the country.
    country: Option<Option<Country>>,
}

impl Credentials {
    /// Derives the credentials for the subrequests of the function that handles this request.
    pub(crate) fn for_subrequests(
        mut self,
        target: &Uri,
        headers: &HeaderMap,
        country: Option<Country>,
    ) -> Self {
        self.authorization = self.authorization.or_else(|| headers.get(AUTHORIZATION).cloned());
        self.client_target.get_or_insert_with(|| target.clone());
        let cookies = headers.get(COOKIE).cloned();
        Self { cookies, is_subrequest: true, country: Some(country), ..self }
    }

    /// The credentials for a subrequest to another site: only the country carries over, as that
    /// site only accepts what the function sends.
    pub(super) fn for_other_site(&self) -> Self {
        Self { country: self.country, ..Self::default() }
    }

    /// Removes the client's `Authorization` from `headers` and returns it. A value that a function
    /// has set for the origin is left in place.
    pub(super) fn take_authorization(&mut self, headers: &mut HeaderMap) -> Option<&HeaderValue> {
        if !self.is_subrequest && self.authorization.is_none() {
            self.authorization = headers.remove(AUTHORIZATION);
        } else if headers.get(AUTHORIZATION) == self.authorization.as_ref() {
            headers.remove(AUTHORIZATION);
        }
        self.authorization.as_ref()
    }

    /// Keeps a client's headers for [`Self::restore`].
    pub(super) fn keep_headers(&mut self, headers: &HeaderMap) {
        if !self.is_subrequest {
            self.client_headers.get_or_insert_with(|| Arc::new(headers.clone()));
        }
    }

    /// The client's own headers, for a request that has `headers`. A function can neither hide one
    /// from an auth service, nor lend the client a key that is meant for the origin.
    pub(super) fn restore<'h>(&self, headers: &'h HeaderMap) -> Cow<'h, HeaderMap> {
        let mut restored = Cow::Borrowed(headers);
        if self.is_subrequest {
            restored = Cow::Owned(self.client_headers.as_deref().cloned().unwrap_or_default());
            for (name, value) in [(COOKIE, &self.cookies), (AUTHORIZATION, &self.authorization)] {
                restored.to_mut().remove(&name);
                restored.to_mut().extend(value.clone().map(|value| (name, value)));
            }
        }
        restored
    }

    /// The client's country, if known. `is_trusted`: whether the headers come from a trusted proxy.
    pub(crate) fn find_country(
        &self,
        core: &Core,
        headers: &HeaderMap,
        is_trusted: bool,
        address: IpAddr,
    ) -> Option<Country> {
        self.country.unwrap_or_else(|| {
            core.edge.settings().geoip.find_country(headers, is_trusted, address)
        })
    }
}
