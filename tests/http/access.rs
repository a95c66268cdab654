//! What sites decide before their cache is asked, as clients see it.
//!
//! - [`bypass_attempts`] ways to a protected page: none gets around its rule
//! - [`basic_auth`] Basic authentication · [`signed_urls`] signed URLs and cookies · [`signed_paths`] links for players
//! - [`signing_examples`] the signers of `deploy/manual/guides/authentication.md`, in the languages that this machine has
//! - [`recipes`] examples of the manual, pasted into a site
//! - [`fixtures`] how tests write sites
//! - [`rewrites`], [`subrequests`], [`path_aliases`] access rules on each URL that a request takes
//! - [`effective_request`] key, `Vary` and origin see one request · [`cookies`] and `default_ttl` · [`image_types`]
//! - [`rule_origins`] the origin of a rule is no failover · [`fail_closed`] settings that protect nothing
//! - [`origin_urls`] origins as URLs, routes, pools
//! - [`forward_auth`] auth services · [`plugin_purges`] who may purge a site, and what
//! - [`guarded_url`] guards and origins read one URL · [`personal_data`] stays out of shared responses
//! - [`presets`] with the responses of their applications · [`mismatches`] how table tests report
//! - [`compression_dictionaries`] who gets a delta, and from which dictionaries
//! - [`origin_paths`] two URLs for one path of an origin · [`deleted_files`] before a `fallback_origin`
//! - [`try_files`] access rules, purges and withdrawals for each candidate
//! - [`report_samples`] what traffic reports request again, and show
//! - [`private_responses`] no cache in front of the edge shares a protected page
//! - [`echoes`] what the origin learns about host and user is in the key
//! - [`script_requests`] a script gets no page in place of a part of it
//! - [`untrusted_proxies`] what a peer that is no trusted proxy cannot claim
//! - [`rule_changes`] rules that change while edges run; front doors, seeds

mod basic_auth;
mod bypass_attempts;
pub(crate) mod compression_dictionaries;
mod cookies;
mod deleted_files;
mod echoes;
mod effective_request;
mod fail_closed;
pub(crate) mod fixtures;
mod forward_auth;
mod function_sources;
mod guarded_url;
mod image_types;
pub(crate) mod mismatches;
mod origin_paths;
mod origin_urls;
mod path_aliases;
mod personal_data;
mod plugin_purges;
mod presets;
mod private_responses;
mod recipes;
mod report_samples;
mod rewrites;
mod rule_changes;
mod rule_origins;
mod script_requests;
mod signed_paths;
mod signed_urls;
mod signing_examples;
mod subrequests;
mod try_files;
mod untrusted_proxies;
