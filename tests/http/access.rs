//! What sites decide before their cache is asked, as clients see it.
//!
//! - [`around`] ways to a protected page: none gets around its rule
//! - [`passwords`] Basic authentication · [`signed`] signed URLs and cookies · [`signed_paths`] links for players
//! - [`signers`] the signers of `deploy/manual/guides/authentication.md`, in the languages that this machine has
//! - [`fixtures`] how tests write sites
//! - [`rewrites`], [`subrequests`], [`spellings`] access rules on each URL that a request takes
//! - [`effective_request`] key, `Vary` and origin see one request · [`cookies`] and `default_ttl` · [`image_types`]
//! - [`rule_origins`] the origin of a rule is no failover · [`failing_closed`] settings that protect nothing
//! - [`conditions`] and [`actions`] of rules · [`origin_urls`] origins as URLs, routes, pools
//! - [`forward_auth`] auth services · [`plugin_purges`] who may purge a site, and what
//! - [`guarded_url`] guards and origins read one URL · [`personal_data`] stays out of shared responses
//! - [`presets`] with the responses of their applications · [`mismatches`] how table tests report
//! - [`deltas`] who gets a delta, and from which dictionaries
//! - [`origin_paths`] two URLs for one path of an origin · [`deleted_files`] before a `fallback_origin`
//! - [`report_samples`] what traffic reports request again, and show
//! - [`run_time`] rules that change while edges run; front doors, seeds

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is a test's verdict")]

mod actions;
mod around;
mod conditions;
mod cookies;
mod deleted_files;
pub(crate) mod deltas;
mod effective_request;
mod failing_closed;
mod fixtures;
mod forward_auth;
mod guarded_url;
mod image_types;
pub(crate) mod mismatches;
mod origin_paths;
mod origin_urls;
mod passwords;
mod personal_data;
mod plugin_purges;
mod presets;
mod report_samples;
mod rewrites;
mod rule_origins;
mod run_time;
mod signed;
mod signed_paths;
mod signers;
mod spellings;
mod subrequests;
