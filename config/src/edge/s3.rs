//! A private S3 bucket as an origin.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::checks::check_path;
use crate::edge::s3_key::S3Key;
use crate::file::read_regular_file;
use crate::origin_url::{OriginUrl, Transport, is_bucket_name};
use crate::role::resolve;
use crate::site_secrets::SecretText;
use crate::violation::{KeyPath, Violation};

/// Max length of an S3 object name.
pub const MAX_OBJECT_NAME: usize = 1_024;

/// A private bucket with the S3 API. The edge signs its requests (Signature Version 4), and only
/// reads objects. The table of a site applies to the `s3://` URLs in its origins and rules.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct S3 {
    /// The server for an `s3://` URL.
    /// Default: Amazon S3 in `region`.
    /// Example: `"http://127.0.0.1:8333"`
    pub endpoint: Option<OriginUrl>,
    /// The bucket, for an origin without an `s3://` URL. A change purges its sites.
    /// Example: `"media"`
    pub bucket: Option<String>,
    /// The directory of `bucket` that is served. Clients cannot reach objects outside it.
    /// Example: `"public/"`
    pub prefix: Option<String>,
    /// The region in signatures.
    pub region: String,
    /// Where requests name the bucket.
    pub style: BucketStyle,
    /// The object for paths that end with `/`. Without it they get a 404.
    /// Example: `"index.html"`
    pub index: Option<String>,
    /// A file with one key: `ID:SECRET`, or the ID and the secret on two lines, optionally followed
    /// by a session token of at least 100 characters. It may instead have `AWS_ACCESS_KEY_ID`,
    /// `AWS_SECRET_ACCESS_KEY` and optionally `AWS_SESSION_TOKEN` as `NAME=VALUE` lines. Lines that
    /// start with `#` or `;` are comments. A new key applies within 10 s for an `[[origin]]`, and
    /// at the next reload or `site put` for a site. A new key keeps the cache, but another
    /// endpoint, bucket, prefix or index purges the site.
    /// Example: `"media-key"`
    pub key_file: Option<PathBuf>,
    /// The key itself, in place of `key_file`. The control plane stores it encrypted.
    /// Example: `"ID:SECRET"`
    pub key: Option<SecretText>,
}

/// Where a request names its bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BucketStyle {
    /// In the path: `s3.example/media/a.jpg`.
    Path,
    /// In the host: `media.s3.example/a.jpg`.
    Host,
}

impl Default for S3 {
    fn default() -> Self {
        Self {
            endpoint: None,
            bucket: None,
            prefix: None,
            region: "us-east-1".to_owned(),
            style: BucketStyle::Path,
            index: None,
            key_file: None,
            key: None,
        }
    }
}

impl S3 {
    /// Reads `key_file` or `key`.
    ///
    /// # Errors
    /// If there is no usable key. The message contains no part of the key.
    pub fn read_key(&self) -> Result<S3Key, String> {
        match &self.key_file {
            Some(file) if !file.exists() && file.to_string_lossy().contains(':') => {
                Err("names no file: if it is the key itself, write `key` instead".to_owned())
            }
            Some(file) => read_regular_file(file)?
                .parse()
                .map_err(|rule| format!("{} {rule}", file.display())),
            None => self.key.as_deref().unwrap_or_default().parse(),
        }
    }

    /// `endpoint` or its default. `None`: the region is invalid.
    pub fn find_endpoint(&self) -> Option<OriginUrl> {
        let amazon = || format!("https://s3.{}.amazonaws.com", self.region).parse().ok();
        self.endpoint.clone().or_else(amazon)
    }

    /// `prefix` with a trailing slash and no leading slash, or empty.
    pub fn directory(&self) -> String {
        match self.prefix.as_deref().unwrap_or_default().trim_matches('/') {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        }
    }

    pub(super) fn resolve(&mut self, dir: &Path) {
        self.key_file.iter_mut().for_each(|file| resolve(file, dir));
    }

    /// Reads `key_file` into `key`, and clears `key_file`.
    pub(super) fn inline_key(&mut self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        match self.key_file.is_some().then(|| self.read_key()) {
            Some(Ok(key)) => (self.key, self.key_file) = (Some(key.to_text()), None),
            Some(Err(reason)) => errors.push(at.key("key_file").error(reason)),
            None => {}
        }
    }

    /// `has_url` is true if the bucket comes from an `s3://` URL.
    pub(super) fn check(&self, has_url: bool, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let mut require = |key: &str, is_valid: bool, rule: &str| {
            errors.extend((!is_valid).then(|| at.key(key).error(rule.to_owned())));
        };
        if has_url {
            let rule = "cannot be combined with an s3:// URL: write s3://BUCKET/PREFIX";
            require("bucket", self.bucket.is_none(), rule);
            require("prefix", self.prefix.is_none(), rule);
        } else {
            let rule = "must be a bucket name: letters, digits, '-', '_' and '.'";
            require("bucket", self.bucket.as_deref().is_some_and(is_bucket_name), rule);
            let rule = "needs an s3:// URL: otherwise the origin's url is the server";
            require("endpoint", self.endpoint.is_none(), rule);
        }
        let is_server =
            |url: &OriginUrl| matches!(url.transport, Transport::Http | Transport::Https);
        let rule = "must be an http:// or https:// URL";
        require("endpoint", self.endpoint.as_ref().is_none_or(is_server), rule);
        let is_region = (1..=63).contains(&self.region.len())
            && self.region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let rule = "must be letters, digits and '-', such as \"us-east-1\"";
        require("region", is_region && self.find_endpoint().is_some(), rule);
        let directory = self.directory();
        let is_plain =
            directory.len() < MAX_OBJECT_NAME && directory.split_terminator('/').all(is_segment);
        require("prefix", is_plain, "must be a directory such as \"public/\", without '.' or '..'");
        let rule = "must be a file name, such as \"index.html\"";
        require("index", self.index.as_deref().is_none_or(is_segment), rule);
        match (&self.key_file, &self.key) {
            (Some(file), None) => check_path(&at.key("key_file"), file, errors),
            (None, Some(_)) => {
                errors.extend(self.read_key().err().map(|reason| at.key("key").misread(reason)))
            }
            (Some(_), Some(_)) => require("key", false, "cannot be combined with key_file"),
            (None, None) => {
                require("key_file", false, "or key is required: edges do not look for credentials")
            }
        }
    }
}

fn is_segment(text: &str) -> bool {
    !["", ".", ".."].contains(&text)
        && !text.contains(|c: char| c.is_control() || "/\\".contains(c))
}
