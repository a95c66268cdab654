//! Hashes a part of a body while it passes, to compare two responses without keeping either.

use std::fmt;
use std::io::{self, Write};
use std::ops::Range;

use flate2::write::MultiGzDecoder;
use xxhash_rust::xxh3::Xxh3Default;

/// A larger body is compared as it was sent, so that a small one cannot cost much CPU time.
const MAX_DECODED: usize = 16 << 20;

type Callback = Box<dyn FnOnce(u128) + Send + Sync>;

pub struct BodySample {
    /// The bytes to hash, counted from the next one. Its end may be beyond that of the body.
    wanted: Range<u64>,
    hasher: Xxh3Default,
    /// `None`: the body is not gzip, or could not be decoded.
    decoder: Option<MultiGzDecoder<DecodedHash>>,
    /// Gets the hash. It is not called if the body breaks off first.
    done: Option<Callback>,
}

impl BodySample {
    pub fn new(wanted: Range<u64>, done: impl FnOnce(u128) + Send + Sync + 'static) -> Self {
        Self { wanted, hasher: Xxh3Default::new(), decoder: None, done: Some(Box::new(done)) }
    }

    /// Hashes the content of a whole gzip body, because Django pads the encoding at random.
    pub fn decode_gzip(&mut self) {
        self.decoder = Some(MultiGzDecoder::new(DecodedHash::default()));
    }

    pub fn add_data(&mut self, data: &[u8]) {
        let Range { start, end } = self.wanted;
        let clamp = |at: u64| usize::try_from(at).map_or(data.len(), |at| at.min(data.len()));
        self.hasher.update(data.get(clamp(start)..clamp(end)).unwrap_or_default());
        self.decoder.take_if(|decoder| decoder.write_all(data).is_err());
        let length = data.len() as u64;
        self.wanted = start.saturating_sub(length)..end.saturating_sub(length);
        if self.wanted.is_empty() {
            self.finish();
        }
    }

    /// Call it at the end of a complete body.
    pub fn finish(&mut self) {
        if let Some(done) = self.done.take() {
            let decoded = self.decoder.take().and_then(|decoder| decoder.finish().ok());
            done(decoded.as_ref().map_or(&self.hasher, |decoded| &decoded.hasher).digest128());
        }
    }
}

#[derive(Default)]
struct DecodedHash {
    hasher: Xxh3Default,
    length: usize,
}

impl Write for DecodedHash {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.length += data.len();
        if self.length > MAX_DECODED {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.hasher.update(data);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for BodySample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BodySample").field("wanted", &self.wanted).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use xxhash_rust::xxh3::xxh3_128;

    use super::*;

    #[test]
    fn hashes_the_wanted_bytes_however_they_arrive() {
        let body = b"0123456789";
        for chunk_size in 1..=body.len() {
            for (wanted, part, needs_end) in [(2..7, &body[2..7], false), (0..99, &body[..], true)]
            {
                let (sender, hashes) = channel();
                let mut sample = BodySample::new(wanted, move |hash| sender.send(hash).unwrap());
                body.chunks(chunk_size).for_each(|chunk| sample.add_data(chunk));
                if needs_end {
                    assert!(hashes.try_recv().is_err());
                    sample.finish();
                }
                assert_eq!(Vec::from_iter(hashes.try_iter()), [xxh3_128(part)]);
            }
        }
    }
}
