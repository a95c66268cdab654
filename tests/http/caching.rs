//! HTTP conformance of a real edge process in front of a scripted origin.
//!
//! - [`storing`] RFC 9111 §3, §4.2: which responses are stored, and for how long
//! - [`validating`] RFC 9111 §4.3, RFC 5861: validation, and stale responses instead of errors
//! - [`updating`] RFC 9111 §3.2, §4.3.4-5: updates by 304 and HEAD
//! - [`invalidating`] RFC 9111 §4.4, RFC 9875: effects of unsafe methods, and stored answers to
//!   POST
//! - [`switches`] settings of a site: languages, lifetimes of errors, client directives
//! - [`selecting`] RFC 9111 §4.1, RFC 9110 §13, §14: variants, conditions, ranges
//! - [`coding`] RFC 9110 §8.4, §12.5.3: compression at the edge
//! - [`collapsing`] RFC 9111 §4: shared fetches
//! - [`forwarding`] RFC 9110 §7, RFC 8586: forwarded fields
//! - [`purging`] effects of purges, sent by a scripted control [`replica`] · [`tags`] their tags
//! - [`rotating`] choice of the control replica, [`control_lag`] behaviour without one
//! - [`shield`] an edge that uses another one, [`shield::race`] random purges through both,
//!   [`shield::failures`] failures of their origin
//! - [`unchanged`] requests that are forwarded unchanged, [`naming`] entity-tags of compressed
//!   forms
//! - [`message`] RFC 9110 §7, §10.1.1, RFC 9112 §3, RFC 9113 §8: syntax of messages
//! - [`interim`] RFC 9110 §15.2: interim responses · [`at_once`] the fast path
//! - [`large`] bodies in memory files · [`large::disk`] what outlives a restart
//! - [`tunnel`] RFC 9110 §7.8: other protocols
//! - [`ranging`], [`slicing`] RFC 9110 §14, RFC 9111 §3.4: parts and slices of a [`file`](mod@file)
//!   at the origin
//! - [`site_rules`] exceptions for some requests · [`site_rules::limits`] how often clients may ask ·
//!   [`leading`] redirects and rewritten paths · [`guarding`] who may ask, and what responses say
//! - [`functions`] code that handles requests
//! - [`explaining`] predictions of `explain` · [`access_log`] lines for tools · [`traffic`] causes of misses, and trials
//! - [`limits`], [`idle`], [`least_rate`], [`uploading`] limits for clients · [`limit_keys`] how they are reported
//! - [`resilience`], [`resilience::patience`], [`covered`] slow, failing, flapping and dead origins ·
//!   [`dripping`] their bodies · [`adaptive`] the adaptive limit
//! - [`outage`] last-resort copies, reports, rehearsals and error pages
//!
//! Tables of [`rows`], in both profiles if these agree:
//! - [`rows::ageing`] RFC 9111 §4.2.3, §5.1 · [`rows::expiring`] §5.3 · [`rows::heuristic`] §4.2.2, §5.2.2.3
//! - [`rows::variants`] §4.1 · [`rows::freshening`] §3.2, §4.3.4, §4.4
//! - [`rows::lagging`] RFC 5861 · [`rows::targeted`] RFC 9213
//!
//! `tests/interop/cache-tests` runs the public suite of cache tests.

mod access_log;
mod adaptive;
mod at_once;
mod coding;
mod collapsing;
mod control_lag;
mod covered;
mod dripping;
mod explaining;
mod file;
mod forwarding;
mod function_cache;
mod function_streams;
mod functions;
mod idle;
mod interim;
mod invalidating;
mod large;
mod leading;
mod least_rate;
mod limit_keys;
mod limits;
mod message;
mod naming;
mod outage;
mod purging;
mod ranging;
mod replica;
mod resilience;
mod reuse;
mod rotating;
mod selecting;
mod shield;
pub(crate) mod site_rules;
mod slicing;
mod storing;
mod switches;
mod tags;
mod traffic;
mod tunnel;
mod unchanged;
mod updating;
mod uploading;
mod validating;

mod guarding;
mod rows;
