//! The compressor's jobs for [deltas](crate::store::deltas).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_edge_semantics::coding::Coding;
use meridian_edge_semantics::dictionary::DCZ;
use sha2::{Digest, Sha256};

use crate::store::Store;
use crate::store::body::StoredBody;
use crate::store::compressor::{Compressor, DeltaJob, ENCODER_MEMORY, Job, build_encoded_body};
use crate::store::deltas::BodyHash;
use crate::store::encoder::{CompressionSettings, EncodeError, encode, encode_delta};
use crate::store::encodings::EncodedBodies;

/// Max size of a stored delta, in percent of the smallest other encoding.
const MAX_SIZE_PERCENT: u64 = 80;

impl Compressor {
    /// Queues a delta of `bodies`, which is made only if `dictionary` has this hash.
    pub fn schedule_delta(
        &self,
        bodies: &Arc<EncodedBodies<StoredBody>>,
        dictionary: &Arc<EncodedBodies<StoredBody>>,
        hash: BodyHash,
        settings: &CompressionSettings,
    ) {
        if bodies.deltas().claim(&hash, settings.max_deltas) {
            let bodies = Arc::downgrade(bodies);
            let dictionary = Arc::downgrade(dictionary);
            self.enqueue(Job::Delta(DeltaJob {
                bodies,
                dictionary,
                hash,
                levels: settings.levels,
            }));
        }
    }

    pub(super) fn run_delta_job(&self, job: &DeltaJob, store: &Store) {
        let (Some(bodies), Some(dictionary)) = (job.bodies.upgrade(), job.dictionary.upgrade())
        else {
            return;
        };
        // Both may come from disk; the dictionary is copied into one buffer, and the body into the
        // window.
        let needed = ENCODER_MEMORY + 2 * dictionary.identity.len() + 3 * bodies.identity.len();
        self.run_within_memory(needed, || {
            let Some(old) = dictionary.identity.load().map(|chunks| chunks.concat()) else {
                return;
            };
            if *dictionary.deltas().hash.get_or_init(|| Sha256::digest(&old).into()) != job.hash {
                return;
            }
            let work = || self.compress_delta(job, &bodies, &old);
            match catch_unwind(AssertUnwindSafe(work)) {
                Ok(Ok(bytes)) => {
                    bodies
                        .deltas()
                        .insert(job.hash, Some(build_encoded_body(&bytes, &self.tracker)));
                    store.update_weight(&bodies);
                    self.counters.deltas.fetch_add(1, Ordering::Relaxed);
                }
                Ok(Err(EncodeError::Cancelled)) => {}
                Ok(Err(EncodeError::NoSaving)) => bodies.deltas().insert(job.hash, None),
                failed => {
                    self.record_failure(DCZ, failed.ok().and_then(Result::err));
                    bodies.deltas().insert(job.hash, None);
                }
            }
        });
    }

    fn compress_delta(
        &self,
        job: &DeltaJob,
        bodies: &EncodedBodies<StoredBody>,
        old: &[u8],
    ) -> Result<Vec<u8>, EncodeError> {
        let chunks = bodies.identity.load().ok_or(EncodeError::Cancelled)?;
        let should_continue = || !self.is_closed();
        let smallest = bodies.min_encoded_len().unwrap_or_else(|| {
            let plain = encode(Coding::Zstd, job.levels, &chunks, should_continue);
            plain.map_or(bodies.identity.len(), |bytes| bytes.len() as u64)
        });
        let delta = encode_delta(old, &job.hash, job.levels, &chunks, should_continue)?;
        if delta.len() as u64 * 100 < smallest * MAX_SIZE_PERCENT {
            Ok(delta)
        } else {
            Err(EncodeError::NoSaving)
        }
    }
}
