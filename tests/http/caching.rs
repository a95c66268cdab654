//! The cache of a real edge process (RFC 9111), in front of a scripted origin.
//!
//! `tests/interop/cache-tests` runs the public suite of cache tests.

mod cacheability;
mod collapsing;
mod compressed_etags;
pub(crate) mod compression;
mod disk;
mod etags_and_conditions;
mod freshness;
mod function_cache;
mod gzip_streams;
mod header_updates;
mod invalidation;
mod large_bodies;
mod logins;
pub(crate) mod origin_file;
mod purge_tags;
pub(crate) mod purges;
mod ranges;
mod revalidation;
pub(crate) mod shield;
mod site_settings;
mod slices;
mod vary;
