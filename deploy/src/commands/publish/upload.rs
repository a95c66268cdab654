//! The upload of a release: a manifest, and files that are read while they are sent.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use meridian_config::hex;
use meridian_origin::manifest::{Entry, Manifest};
use meridian_origin_release::site::Release;

use crate::commands::publish::site_dir::SiteDir;

/// Source of a file's content.
#[derive(Debug, Clone)]
pub(crate) enum Source {
    Text(Arc<str>),
    File(PathBuf),
}

/// A file to upload in chunks.
#[derive(Debug, Clone)]
pub(crate) struct UploadFile {
    pub(crate) source: Source,
    pub(crate) size: u64,
}

impl UploadFile {
    /// Reads up to `max_len` bytes from `offset`. Blocks.
    pub(crate) fn read_chunk(&self, offset: u64, max_len: u64) -> io::Result<Bytes> {
        let length =
            usize::try_from(max_len.min(self.size.saturating_sub(offset))).unwrap_or_default();
        match &self.source {
            Source::Text(text) => {
                let offset = usize::try_from(offset).unwrap_or(usize::MAX);
                let chunk = text.as_bytes().get(offset..offset.saturating_add(length));
                Ok(Bytes::copy_from_slice(chunk.unwrap_or_default()))
            }
            Source::File(path) => {
                let mut chunk = vec![0; length];
                File::open(path)?.read_exact_at(&mut chunk, offset)?;
                Ok(chunk.into())
            }
        }
    }
}

/// Everything that an origin may need for a release.
#[derive(Debug, Default)]
pub(crate) struct Upload {
    pub(crate) manifest: Manifest,
    /// The files, by SHA-256.
    pub(crate) files: BTreeMap<String, UploadFile>,
}

impl Upload {
    /// Prepares the upload of a release of `dir`.
    pub(crate) fn new(release: &Release, dir: &SiteDir) -> Self {
        let mut upload = Self::default();
        for (path, file) in &release.files {
            let sha256 = hex::encode(&file.sha256);
            let on_disk = dir.files.get(&file.source);
            let content = match (&file.text, on_disk) {
                (Some(text), _) => UploadFile {
                    source: Source::Text(Arc::clone(text)),
                    size: u64::try_from(text.len()).unwrap_or(u64::MAX),
                },
                (None, Some((path, size))) => {
                    UploadFile { source: Source::File(path.clone()), size: *size }
                }
                (None, None) => continue, // the release only contains files of the site
            };
            let size = content.size;
            let immutable = file.is_immutable;
            upload.files.insert(sha256.clone(), content);
            upload.manifest.files.insert(path.clone(), Entry { sha256, size, immutable });
        }
        upload
    }
}
