//! The conditions of a `when` table as one enum.
//!
//! To add one, follow "Add a rule condition" in the manual's page on contributing: the compiler
//! finds most, but not all, of the places that have to handle it.

use serde::{Deserialize, Serialize};

use crate::host_pattern::HostPattern;
use crate::network_set::NetworkSet;
use crate::pattern::PathPattern;
use crate::regex_pattern::RegexPattern;
use crate::site_rule::value_matcher::FieldTest;

/// What a response is to a browser.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ResponseKind {
    /// HTML, or a response without a type.
    Page,
    /// A script, style sheet, font, image, audio or video.
    Asset,
    /// Anything else, such as JSON, plain text or a PDF.
    Data,
}

/// One key of `when`, with its entries.
#[derive(Debug, Clone, Copy)]
pub enum Condition<'w> {
    /// `path`
    Path(&'w [PathPattern]),
    /// `host`
    Host(&'w [HostPattern]),
    /// `path_regex`
    PathRegex(&'w [RegexPattern]),
    /// `cookie`
    Cookie(&'w [String]),
    /// `network`
    Network(&'w NetworkSet),
    /// `country`
    Country(&'w [String]),
    /// `method`
    Method(&'w [String]),
    /// `header`
    Header(&'w [FieldTest]),
    /// `query`
    Query(&'w [FieldTest]),
    /// `status`
    Status(&'w [String]),
    /// `kind`
    Kind(&'w [ResponseKind]),
    /// `response_header`
    ResponseHeader(&'w [FieldTest]),
}

impl Condition<'_> {
    /// The condition's key in the configuration.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Path(_) => "path",
            Self::Host(_) => "host",
            Self::PathRegex(_) => "path_regex",
            Self::Cookie(_) => "cookie",
            Self::Network(_) => "network",
            Self::Country(_) => "country",
            Self::Method(_) => "method",
            Self::Header(_) => "header",
            Self::Query(_) => "query",
            Self::Status(_) => "status",
            Self::Kind(_) => "kind",
            Self::ResponseHeader(_) => "response_header",
        }
    }

    /// The number of entries in the condition's list.
    pub fn entry_count(self) -> usize {
        match self {
            Self::Path(patterns) => patterns.len(),
            Self::Host(hosts) => hosts.len(),
            Self::PathRegex(regexes) => regexes.len(),
            Self::Network(networks) => networks.len(),
            Self::Kind(kinds) => kinds.len(),
            Self::Method(names)
            | Self::Status(names)
            | Self::Cookie(names)
            | Self::Country(names) => names.len(),
            Self::Header(tests) | Self::Query(tests) | Self::ResponseHeader(tests) => tests.len(),
        }
    }

    /// Whether the result can differ between two requests with the same cache key. The key must
    /// then record that the rule matched, or one client's request would decide what others get.
    pub const fn affects_key(self) -> bool {
        match self {
            // The site may leave the host and any parameter out of the key.
            Self::Host(_) | Self::Header(_) | Self::Query(_) => true,
            Self::Cookie(_) | Self::Network(_) | Self::Country(_) => true,
            // Every key has the path, and a response is only cached under the rules for a GET.
            Self::Path(_) | Self::PathRegex(_) | Self::Method(_) => false,
            Self::Status(_) | Self::Kind(_) | Self::ResponseHeader(_) => false,
        }
    }

    /// Whether the condition can only be evaluated once the response has arrived.
    pub const fn needs_response(self) -> bool {
        match self {
            Self::Status(_) | Self::Kind(_) | Self::ResponseHeader(_) => true,
            Self::Path(_)
            | Self::PathRegex(_)
            | Self::Host(_)
            | Self::Method(_)
            | Self::Header(_)
            | Self::Query(_)
            | Self::Cookie(_)
            | Self::Network(_)
            | Self::Country(_) => false,
        }
    }
}
