//! Compression of a site's responses: the codings, their order, the levels, and the encoders.
//!
//! Independent of clients and store. Nothing is decompressed: a response that the origin compressed
//! is passed on unchanged, and the unencoded form of other responses stays stored.

use std::io::{self, Write};

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use meridian_config::edge::Site as SiteConfig;
use meridian_config::edge::compression::Coding as Configured;
use meridian_config::media::MediaPattern;
use meridian_edge_semantics::coding::Coding;
use meridian_edge_semantics::derived::{is_transformable, media_type};

use crate::store::deltas::BodyHash;

/// The header that precedes the dictionary hash in a delta. It starts a skippable frame of 32 bytes
/// (RFC 9842 §5).
const DELTA_START: [u8; 8] = [0x5e, 0x2a, 0x4d, 0x18, 0x20, 0, 0, 0];
/// Log2 of a delta's window size: 8 MiB, which every client accepts.
const DELTA_WINDOW: u32 = 23;

/// Log2 of Brotli's window size: 4 MiB, the maximum at these levels.
const BROTLI_WINDOW: i32 = 22;
/// Buffer of brotli's writer.
const BROTLI_BUFFER: usize = 4_096;

/// A compressed body must save at least this fraction (1/n) of the original.
const MIN_SAVING: u64 = 20;

/// Compression settings of a site.
#[derive(Debug, Clone)]
pub struct CompressionSettings {
    /// Enabled codings in order of preference; never empty.
    pub codings: Box<[Coding]>,
    pub levels: CompressionLevels,
    pub max_deltas: usize,
    types: Box<[MediaPattern]>,
    min_size: u64,
    max_size: u64,
}

impl CompressionSettings {
    /// `None` if the site does not compress.
    pub fn for_site(site: &SiteConfig) -> Option<Self> {
        let config = &site.compression;
        let coding = |configured: &Configured| match configured {
            Configured::Gzip => Coding::Gzip,
            Configured::Br => Coding::Br,
            Configured::Zstd => Coding::Zstd,
        };
        let codings: Box<[Coding]> = site.codings().iter().map(coding).collect();
        (!codings.is_empty()).then(|| Self {
            codings,
            levels: CompressionLevels {
                gzip: config.gzip_level,
                br: config.br_level,
                zstd: config.zstd_level,
            },
            max_deltas: config.max_deltas().into(),
            types: config.types.clone().into(),
            min_size: config.min_size.get(),
            max_size: config.max_size.get(),
        })
    }

    /// Whether a response with these headers may be compressed. An unknown length is treated as
    /// long enough.
    pub fn applies_to(&self, status: StatusCode, headers: &HeaderMap, length: Option<u64>) -> bool {
        length.is_none_or(|length| (self.min_size..=self.max_size).contains(&length))
            && media_type(headers).is_some_and(|media_type| {
                self.types.iter().any(|pattern| pattern.matches(&media_type))
                    && is_transformable(status, headers, &media_type)
            })
    }
}

/// Compression level by coding.
#[derive(Debug, Clone, Copy)]
pub struct CompressionLevels {
    pub gzip: u8,
    pub(crate) br: u8,
    pub(crate) zstd: u8,
}

/// Why there is no compressed body.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EncodeError {
    #[error("compressing would not save enough")]
    NoSaving,
    #[error("cancelled")]
    Cancelled,
    #[error("encoder failed")]
    Encoder(#[from] io::Error),
}

/// Encodes `chunks` with `coding`. Calls `should_continue` between them.
///
/// # Errors
/// If it does not save enough, is cancelled, or an encoder fails.
pub(crate) fn encode(
    coding: Coding,
    levels: CompressionLevels,
    chunks: &[Bytes],
    should_continue: impl Fn() -> bool,
) -> Result<Bytes, EncodeError> {
    let length: u64 = chunks.iter().map(|chunk| chunk.len() as u64).sum();
    let max = length - length.div_ceil(MIN_SAVING).min(length);
    let max = usize::try_from(max).unwrap_or(usize::MAX);
    let mut out = BoundedWriter { bytes: Vec::new(), max };
    let result = match coding {
        Coding::Gzip => {
            let level = flate2::Compression::new(levels.gzip.into());
            let mut encoder = flate2::write::GzEncoder::new(&mut out, level);
            write_chunks(&mut encoder, chunks, should_continue)
                .and_then(|()| Ok(encoder.try_finish()?))
        }
        Coding::Br => {
            let params = brotli::enc::BrotliEncoderParams {
                quality: levels.br.into(),
                lgwin: BROTLI_WINDOW,
                size_hint: usize::try_from(length).unwrap_or(usize::MAX),
                ..Default::default()
            };
            let mut encoder =
                brotli::CompressorWriter::with_params(&mut out, BROTLI_BUFFER, &params);
            write_chunks(&mut encoder, chunks, should_continue).map(|()| {
                let _out = encoder.into_inner(); // flushes the remaining output
            })
        }
        Coding::Zstd => zstd::stream::write::Encoder::new(&mut out, levels.zstd.into())
            .map_err(EncodeError::from)
            .and_then(|mut encoder| {
                encoder.set_pledged_src_size(Some(length))?;
                write_chunks(&mut encoder, chunks, should_continue)?;
                encoder.finish()?;
                Ok(())
            }),
    };
    // A write error means that the output exceeded its limit.
    if out.bytes.len() > out.max {
        return Err(EncodeError::NoSaving);
    }
    result.map(|()| out.bytes.into())
}

/// Encodes `chunks` as `dcz`, for clients that have the `dictionary` with this `hash`.
///
/// # Errors
/// If it is cancelled, or the encoder fails.
pub(crate) fn encode_delta(
    dictionary: &[u8],
    hash: &BodyHash,
    levels: CompressionLevels,
    chunks: &[Bytes],
    should_continue: impl Fn() -> bool,
) -> Result<Vec<u8>, EncodeError> {
    let out = [&DELTA_START[..], hash].concat();
    let mut encoder =
        zstd::stream::write::Encoder::with_ref_prefix(out, levels.zstd.into(), dictionary)?;
    encoder.set_pledged_src_size(Some(chunks.iter().map(|chunk| chunk.len() as u64).sum()))?;
    encoder.window_log(DELTA_WINDOW)?;
    // At typical levels, the match tables index only the end of a large dictionary.
    encoder.long_distance_matching(dictionary.len() > 1 << 20)?;
    write_chunks(&mut encoder, chunks, should_continue)?;
    Ok(encoder.finish()?)
}

fn write_chunks(
    encoder: &mut impl Write,
    chunks: &[Bytes],
    should_continue: impl Fn() -> bool,
) -> Result<(), EncodeError> {
    for chunk in chunks {
        if !should_continue() {
            return Err(EncodeError::Cancelled);
        }
        encoder.write_all(chunk)?;
    }
    Ok(())
}

/// Accepts up to `max` bytes plus one, which marks the overflow.
struct BoundedWriter {
    bytes: Vec<u8>,
    max: usize,
}

impl Write for BoundedWriter {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        let remaining = (self.max + 1).saturating_sub(self.bytes.len());
        if remaining == 0 && !part.is_empty() {
            return Err(io::Error::other("compressing would not save enough"));
        }
        let fitting = part.get(..remaining.min(part.len())).unwrap_or_default();
        self.bytes.extend_from_slice(fitting);
        Ok(fitting.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use proptest::prelude::*;

    use super::*;

    const LEVELS: CompressionLevels = CompressionLevels { gzip: 6, br: 5, zstd: 7 };

    fn decoded(coding: Coding, bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        match coding {
            Coding::Gzip => flate2::read::GzDecoder::new(bytes).read_to_end(&mut out).unwrap(),
            Coding::Br => brotli::Decompressor::new(bytes, 4_096).read_to_end(&mut out).unwrap(),
            Coding::Zstd => zstd::stream::read::Decoder::new(bytes)
                .and_then(|mut decoder| decoder.read_to_end(&mut out))
                .unwrap(),
        };
        out
    }

    /// Words of few letters, so that they compress well, split anywhere.
    fn pieces() -> impl Strategy<Value = Vec<Vec<u8>>> {
        let text = proptest::collection::vec(0..4_u8, 0..3_000);
        let noise = proptest::collection::vec(any::<u8>(), 0..300);
        proptest::collection::vec(prop_oneof![text, noise], 0..12)
    }

    proptest! {
        #[test]
        fn encoded_bodies_decode_to_the_original(
            pieces in pieces(),
            (gzip, br, zstd) in (1..=9_u8, 0..=9_u8, 1..=19_u8),
        ) {
            let whole = pieces.concat();
            let pieces: Vec<Bytes> = pieces.into_iter().map(Bytes::from).collect();
            for coding in Coding::ALL {
                match encode(coding, CompressionLevels { gzip, br, zstd }, &pieces, || true) {
                    Ok(coded) => {
                        prop_assert!(coded.len() < whole.len());
                        prop_assert_eq!(decoded(coding, &coded), &*whole, "{:?}", coding);
                    }
                    Err(EncodeError::NoSaving) => {}
                    Err(error) => prop_assert!(false, "{coding:?}: {error}"),
                }
            }
        }
    }

    #[test]
    fn encodes_text_but_not_noise() {
        let text: Vec<Bytes> =
            (0..300).map(|n| Bytes::from(format!("<li>item {n}</li>\n").repeat(500))).collect();
        let mut state = 1_u64;
        let noise: Vec<u8> = (0..200_000)
            .map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                state.to_be_bytes()[0]
            })
            .collect();
        for coding in Coding::ALL {
            let coded = encode(coding, LEVELS, &text, || true).unwrap();
            assert_eq!(decoded(coding, &coded), text.concat(), "{coding:?}");
            let noise = encode(coding, LEVELS, &[noise.clone().into()], || true);
            assert!(matches!(noise, Err(EncodeError::NoSaving)), "{coding:?}");
            let empty = encode(coding, LEVELS, &[], || true);
            assert!(matches!(empty, Err(EncodeError::NoSaving)), "{coding:?}");
            let stopped = encode(coding, LEVELS, &text, || false);
            assert!(matches!(stopped, Err(EncodeError::Cancelled)), "{coding:?}");
        }
    }
}
