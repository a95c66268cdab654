//! Header values with variables, filled in for one request.

use std::borrow::Cow;
use std::net::IpAddr;

use http::{HeaderName, HeaderValue};
use meridian_config::site_rule::header_template::{Part, Variable, split_value};
use meridian_edge_base::message::header_edits::{CACHE_STATUS_VAR, UPSTREAM_CACHE_STATUS_VAR};

use crate::visitor::Visitor;

/// Carries the values of variables into the cache key. No origin gets a header with this prefix.
pub(super) const KEYED_VALUES: HeaderName = HeaderName::from_static("meridian-values");

#[derive(Debug, Clone, Copy)]
pub struct VariableValues<'a> {
    pub visitor: &'a Visitor,
    pub scheme: &'a str,
    pub host: Option<&'a str>,
}

impl VariableValues<'_> {
    /// The value of `variable`; empty if unknown. The cache outcome is only known later, so it gets
    /// a placeholder.
    pub(super) fn read(&self, variable: Variable) -> Cow<'_, str> {
        let Visitor { address, country, .. } = self.visitor;
        match variable {
            Variable::ClientIp => address.map(|ip| ip.to_string()).unwrap_or_default().into(),
            Variable::ForwardedFor => match address.map(|ip| ip.to_canonical()) {
                Some(IpAddr::V4(ip)) => ip.to_string().into(),
                Some(IpAddr::V6(ip)) => format!("\"[{ip}]\"").into(),
                None => "unknown".into(),
            },
            Variable::Host => self.host.unwrap_or_default().to_ascii_lowercase().into(),
            Variable::Scheme => self.scheme.into(),
            Variable::Country => country.as_ref().map_or("", |country| country.as_str()).into(),
            Variable::RequestId => {
                address.map(|_| self.visitor.format_request_id()).unwrap_or_default().into()
            }
            Variable::CacheStatus => CACHE_STATUS_VAR.into(),
            Variable::UpstreamCacheStatus => UPSTREAM_CACHE_STATUS_VAR.into(),
        }
    }
}

/// A header value with at least one variable. `Debug` shows only the variables, as the text may be
/// a credential.
#[derive(Clone)]
pub(super) struct HeaderTemplate(Box<[Result<Variable, Box<str>>]>);

impl std::fmt::Debug for HeaderTemplate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.variables()).finish()
    }
}

impl HeaderTemplate {
    /// `None`: `text` has no variable.
    pub(super) fn new(text: &str) -> Option<Self> {
        let parts = split_value(text).into_iter().map(|part| match part {
            Part::Variable(variable) => Ok(variable),
            Part::Text(text) => Err(text.into()),
        });
        Some(Self(parts.collect())).filter(|template| template.variables().next().is_some())
    }

    pub(super) fn variables(&self) -> impl Iterator<Item = Variable> {
        self.0.iter().flatten().copied()
    }

    /// Fills in the variables. `None` if the result is empty: the header is then omitted.
    pub(super) fn render(&self, values: &VariableValues<'_>) -> Option<HeaderValue> {
        let parts = self.0.iter().map(|part| match part {
            Ok(variable) => values.read(*variable),
            Err(text) => Cow::Borrowed(&**text),
        });
        let text: String = parts.collect();
        HeaderValue::from_bytes(text.trim().as_bytes()).ok().filter(|value| !value.is_empty())
    }
}
