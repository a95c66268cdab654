//! The HTTP rules for a shared cache, as pure functions of headers, policy and time.
//!
//! | module | covers |
//! | --- | --- |
//! | [`decide`] | what to do with one request: serve, forward, reject |
//! | [`verdict`] | whether a response is cached, and its effect on older ones |
//! | [`fallback`] | whether a cached response may replace a failure |
//! | [`audience`] | which clients a cached response is for |
//! | [`script_request`] | which cached pages are not for the requests of scripts |
//! | [`identity`], [`claims`] | the credentials of a request, and what a proxy says about its client |
//! | [`content_kind`], [`event_stream`] | whether a response is a page, a static asset or a stream |
//! | [`update`] | a cached head merged with a 304 |
//! | [`migration`] | the current rules for a response that an earlier release has cached |
//! | [`stored`] | the head of a stored response, and its age |
//! | [`cache_meta`] | the metadata that many stored responses share |
//! | [`persisted`] | the on-disk form of a head |
//! | [`storable`] | may this response be stored (RFC 9111 §3), and if not, why |
//! | [`reusable`] | may this stored response be used now, fresh or stale (§4, RFC 5861) |
//! | [`last_resort`] | responses that are cached for an outage, although §4.2.4 forbids their use |
//! | [`outage_copy`] | what a seed keeps of any public page for an outage |
//! | [`freshness`], [`age`] | freshness lifetime (§4.2.1-2) and age (§4.2.3) |
//! | [`cache_control`], [`targeted`] | directives, and which header takes precedence (RFC 9213) |
//! | [`vary`], [`language`], [`accept`], [`foreign_origin`] | variant selection (§4.1) |
//! | [`coding`] | which content coding a request gets (RFC 9110 §12.5.3) |
//! | [`derived`] | whether an edge may compress a response, and the head of the result |
//! | [`dictionary`] | which response a client has, and whether it may get a delta of it (RFC 9842) |
//! | [`date`] | HTTP dates (RFC 9110 §5.6.7) |
//! | [`validate`] | validators, preconditions, 304 (§4.3, RFC 9110 §13) |
//! | [`ranges`] | range requests (RFC 9110 §14) |
//! | [`partial`] | parts of a representation, and which may be combined (§3.4) |
//! | [`invalidate`], [`groups`] | what an unsafe request invalidates (§4.4, RFC 9875) |
//! | [`header_edits`] | how site rules edit headers for clients |
//! | [`hop_by_hop`], [`trailers`] | headers that are not forwarded (RFC 9110 §7.6.1, §6.5.1) |
//! | [`authority`] | syntax of hosts (RFC 3986 §3.2) |
//! | [`forwarded`], [`cdn_loop`] | the client and the nodes of a request (RFC 7239, RFC 8586) |
//! | [`cache_status`], [`proxy_status`] | reports of outcomes (RFC 9211) and errors (RFC 9209) |
//! | [`policy`], [`time`], [`exchange`] | inputs from callers |
//! | [`lookup`] | quick checks for headers that are usually absent |
//!
//! This crate has no clocks, sockets, tasks, bodies or cache keys. "§" alone means RFC 9111.

#![warn(clippy::wildcard_enum_match_arm)]

pub mod decide;
pub mod fallback;
pub mod migration;
pub mod verdict;

pub mod audience;
pub mod claims;
pub mod content_kind;
pub mod event_stream;
pub mod identity;
pub mod script_request;
pub mod update;

pub mod persisted;

pub mod cache_meta;
pub mod stored;

pub mod reusable;
pub mod storable;

pub mod age;
pub mod freshness;

pub mod cache_control;
pub mod targeted;

pub mod accept;
pub mod foreign_origin;
pub mod language;
pub mod vary;

pub mod coding;
pub mod derived;
pub mod dictionary;

pub mod validate;

pub mod last_resort;
pub mod outage_copy;
pub mod partial;
pub mod ranges;

pub mod groups;
pub mod invalidate;

pub mod header_edits;

pub mod hop_by_hop;
pub mod trailers;

pub mod authority;

pub mod cdn_loop;
pub mod forwarded;

pub mod cache_status;
pub mod proxy_status;

pub mod date;
pub mod exchange;
pub mod lookup;
pub mod policy;
pub mod time;

mod directive;
mod list;
mod stale_limits;
mod structured;

#[cfg(test)]
mod bytes_laws;
#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod laws;
#[cfg(test)]
mod partial_laws;
#[cfg(test)]
mod sharing_laws;
