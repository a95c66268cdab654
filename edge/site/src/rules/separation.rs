//! How one rule keeps clients apart. A plan compares that for two URLs of a page.

use http::HeaderName;

/// `None`: the rule leaves the setting to earlier ones.
#[derive(Clone, Copy)]
pub(crate) struct Separation<'a> {
    pub(crate) bypass: Option<bool>,
    pub(crate) has_zero_ttl: Option<bool>,
    pub(crate) passes_cookie: Option<bool>,
    /// `store_with_cookies = false`.
    pub(crate) refuses_logins: Option<bool>,
    pub(crate) key_headers: &'a [HeaderName],
    pub(crate) key_cookies: &'a [Box<str>],
    /// The origin does not get some of the client's headers or cookies.
    pub(crate) withholds_headers: bool,
    pub(crate) needs_response: bool,
}

impl Separation<'_> {
    /// Whether a response may be personal if it is fetched and cached without this rule.
    pub(crate) fn limits_sharing(&self) -> bool {
        self.declares_personal() || self.withholds_headers
    }

    /// Whether the rule has a setting that keeps one client's response from others.
    pub(super) fn may_separate_clients(&self) -> bool {
        self.declares_personal() || self.has_zero_ttl == Some(true)
    }

    /// Whether the rule says that responses differ between clients.
    fn declares_personal(&self) -> bool {
        self.bypass == Some(true)
            || self.passes_cookie == Some(true)
            || self.refuses_logins == Some(true)
            || !self.key_headers.is_empty()
            || !self.key_cookies.is_empty()
    }
}
