//! The compressor's jobs for [deltas](crate::store::deltas).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_edge_rules::coding::Coding;
use meridian_edge_rules::dictionary::DCZ;
use sha2::{Digest, Sha256};

use crate::store::Store;
use crate::store::body::StoredBody;
use crate::store::compressor::{Compressor, DeltaJob, ENCODER, Job, coded};
use crate::store::deltas::BodyHash;
use crate::store::encoder::{EncodeError, Plan, encode, encode_delta};
use crate::store::encodings::Bodies;

/// A delta is kept up to this share of the smallest other form, in percent.
const MAX_SHARE: u64 = 80;

impl Compressor {
    /// Queues a delta of `bodies`, which is made only if `dictionary` has this hash.
    pub(crate) fn order_delta(
        &self,
        bodies: &Arc<Bodies<StoredBody>>,
        dictionary: &Arc<Bodies<StoredBody>>,
        hash: BodyHash,
        plan: &Plan,
    ) {
        if bodies.deltas().claim(&hash, plan.max_deltas) {
            let (bodies, dictionary) = (Arc::downgrade(bodies), Arc::downgrade(dictionary));
            self.enqueue(Job::Delta(DeltaJob { bodies, dictionary, hash, levels: plan.levels }));
        }
    }

    pub(super) fn make_delta(&self, job: &DeltaJob, store: &Store) {
        let (Some(bodies), Some(dictionary)) = (job.bodies.upgrade(), job.dictionary.upgrade())
        else {
            return;
        };
        // Both may come from disk; the dictionary is copied into one piece, and the body into the window.
        let needed = ENCODER + 2 * dictionary.identity.len() + 3 * bodies.identity.len();
        self.run_within_memory(needed, || {
            let Some(old) = dictionary.identity.load().map(|pieces| pieces.concat()) else {
                return;
            };
            if *dictionary.deltas().hash.get_or_init(|| Sha256::digest(&old).into()) != job.hash {
                return;
            }
            let work = || self.compress_delta(job, &bodies, &old);
            match catch_unwind(AssertUnwindSafe(work)) {
                Ok(Ok(bytes)) => {
                    bodies.deltas().put(job.hash, Some(coded(&bytes, &self.bodies)));
                    store.weigh_again(&bodies);
                    self.counters.deltas_made.fetch_add(1, Ordering::Relaxed);
                }
                Ok(Err(EncodeError::GivenUp)) => {}
                Ok(Err(EncodeError::Useless)) => bodies.deltas().put(job.hash, None),
                failed => {
                    self.record_failure(DCZ, failed.ok().and_then(Result::err));
                    bodies.deltas().put(job.hash, None);
                }
            }
        });
    }

    fn compress_delta(
        &self,
        job: &DeltaJob,
        bodies: &Bodies<StoredBody>,
        old: &[u8],
    ) -> Result<Vec<u8>, EncodeError> {
        let pieces = bodies.identity.load().ok_or(EncodeError::GivenUp)?;
        let goes_on = || !self.is_closed();
        let smallest = bodies.smallest_coded().unwrap_or_else(|| {
            let alone = encode(Coding::Zstd, job.levels, &pieces, goes_on);
            alone.map_or(bodies.identity.len(), |bytes| bytes.len() as u64)
        });
        let delta = encode_delta(old, &job.hash, job.levels, &pieces, goes_on)?;
        if delta.len() as u64 * 100 < smallest * MAX_SHARE {
            Ok(delta)
        } else {
            Err(EncodeError::Useless)
        }
    }
}
