//! Client attributes that rules can use, beyond the request itself.
//!
//! The first edge determines them once, and only for sites whose rules use them. Shields and
//! subrequests inherit that value, so all of them match the same rules.

use std::net::IpAddr;

use meridian_edge_access::countries::Country;
use meridian_edge_access::networks::STRANGER;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Visitor {
    /// `None` for the edge's own requests, such as seeds.
    pub address: Option<IpAddr>,
    pub country: Option<Country>,
    /// The address and country may be a load balancer's, so they exempt from no access rule. Shields
    /// check no access rules, and do not get this.
    pub is_behind_balancer: bool,
    /// `$request_id`
    pub request_id: [u8; 16],
}

impl Visitor {
    pub const UNKNOWN: Self =
        Self { address: None, country: None, is_behind_balancer: false, request_id: [0; 16] };

    /// The [`STRANGER`] in this country, which may be part of the cache key.
    #[must_use]
    pub fn to_stranger(self) -> Self {
        Self { address: Some(STRANGER), is_behind_balancer: false, ..self }
    }

    /// Formats the visitor as a header value for a shield. `None`: the address is unknown.
    pub fn format(&self) -> Option<String> {
        let country = self.country.as_ref().map_or("-", Country::as_str);
        Some(format!("{} {country} {}", self.address?, self.format_request_id()))
    }

    /// The reverse of [`Self::format`].
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        Some(Self {
            address: Some(words.next()?.parse().ok()?),
            country: Country::from_code(words.next()?),
            is_behind_balancer: false,
            request_id: u128::from_str_radix(words.next()?, 16).ok()?.to_be_bytes(),
        })
    }

    pub(crate) fn format_request_id(&self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.request_id))
    }
}
