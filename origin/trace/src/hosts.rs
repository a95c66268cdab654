//! Logs without a column of hosts, in which only some requests have a URL. HAProxy writes a path for
//! HTTP/1.1 and a URL for HTTP/2, and scanners send URLs to any server.
//!
//! # Invariants
//! - All such requests of a log have a host, or none has. Otherwise a page would count twice.

use http::uri::Authority;

use crate::detect::Format;
use crate::log_entry::ParsedLine;
use crate::row::Row;

pub(crate) enum UrlHosts {
    /// The log starts with paths, so it is read as one site.
    Ignored,
    /// The log starts with URLs only. A later path gets the host of the last one.
    Used(Option<Authority>),
}

impl UrlHosts {
    /// Decides from `head`, the first lines of a file, unless an earlier file has decided.
    pub(crate) fn or_detect(self, format: &Format, head: &[&str]) -> Self {
        if !matches!(self, Self::Used(None)) {
            return self;
        }
        let mut format = format.clone();
        let mut hosts = head.iter().filter_map(|line| match format.parse_line(line) {
            ParsedLine::Row(row) if row.lacks_host_column => Some(row.host),
            _ => None,
        });
        if hosts.any(|host| host.is_none()) { Self::Ignored } else { Self::Used(None) }
    }

    pub(crate) fn unify_host(&mut self, row: &mut Row) {
        if !row.lacks_host_column {
            return;
        }
        match self {
            Self::Ignored => row.host = None,
            Self::Used(last) if row.host.is_some() => last.clone_from(&row.host),
            Self::Used(Some(last)) => row.host = Some(last.clone()),
            Self::Used(None) => *self = Self::Ignored,
        }
    }
}
