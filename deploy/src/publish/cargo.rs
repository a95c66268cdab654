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

use crate::publish::folder::Folder;

/// Source of a file's content.
#[derive(Debug, Clone)]
pub(crate) enum Source {
    Text(Arc<str>),
    File(PathBuf),
}

/// A file to upload in parts.
#[derive(Debug, Clone)]
pub(crate) struct Parcel {
    pub(crate) source: Source,
    pub(crate) size: u64,
}

impl Parcel {
    /// Reads up to `most` bytes from `at`. Blocks.
    pub(crate) fn piece(&self, at: u64, most: u64) -> io::Result<Bytes> {
        let length = usize::try_from(most.min(self.size.saturating_sub(at))).unwrap_or_default();
        match &self.source {
            Source::Text(text) => {
                let at = usize::try_from(at).unwrap_or(usize::MAX);
                let piece = text.as_bytes().get(at..at.saturating_add(length));
                Ok(Bytes::copy_from_slice(piece.unwrap_or_default()))
            }
            Source::File(path) => {
                let mut piece = vec![0; length];
                File::open(path)?.read_exact_at(&mut piece, at)?;
                Ok(piece.into())
            }
        }
    }
}

/// Everything that an origin may need for a release.
#[derive(Debug, Default)]
pub(crate) struct Cargo {
    pub(crate) manifest: Manifest,
    /// By SHA-256.
    pub(crate) parcels: BTreeMap<String, Parcel>,
}

impl Cargo {
    /// Prepares the upload of a release of `folder`.
    pub(crate) fn pack(release: &Release, folder: &Folder) -> Self {
        let mut cargo = Self::default();
        for (path, file) in &release.files {
            let sha256 = hex::encode(&file.sha256);
            let there = folder.files.get(&file.source);
            let parcel = match (&file.text, there) {
                (Some(text), _) => Parcel {
                    source: Source::Text(Arc::clone(text)),
                    size: u64::try_from(text.len()).unwrap_or(u64::MAX),
                },
                (None, Some((path, size))) => {
                    Parcel { source: Source::File(path.clone()), size: *size }
                }
                (None, None) => continue, // the release only contains files of the site
            };
            let (size, immutable) = (parcel.size, file.is_immutable);
            cargo.parcels.insert(sha256.clone(), parcel);
            cargo.manifest.files.insert(path.clone(), Entry { sha256, size, immutable });
        }
        cargo
    }
}
