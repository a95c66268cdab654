//! The effect of a write that returned an error. An engine without a separate log must know it, as
//! a change must neither get lost nor happen twice.

use crate::disk::space::is_transient;
use crate::error::StoreError;
use crate::store::OperationError;

/// The effect of a failed write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteEffect {
    NotApplied,
    /// The write is on disk, although the disk reported an error.
    Applied,
    Unknown,
}

impl WriteEffect {
    /// Infers the effect from the watermarks `before` the write, the `intended` ones, and those now
    /// in the file; these are `None` if the file cannot be read.
    pub(crate) fn infer<P: PartialEq>(before: &P, intended: &P, current: Option<&P>) -> Self {
        match current {
            Some(current) if current == before => Self::NotApplied,
            Some(current) if current == intended => Self::Applied,
            Some(_) | None => Self::Unknown,
        }
    }
}

/// A write that failed, and may have had an effect.
#[derive(Debug, thiserror::Error)]
#[error("{source}")]
pub(crate) struct WriteError {
    pub(crate) source: StoreError,
    pub(crate) is_without_effect: bool,
}

impl WriteError {
    /// The write failed before it started.
    pub(crate) fn before_start(source: StoreError) -> Self {
        Self { source, is_without_effect: true }
    }

    /// The error for the callers that wait for the write.
    pub(crate) fn to_operation_error(&self) -> OperationError {
        match (self.is_without_effect, is_transient(&self.source)) {
            (false, _) => OperationError::Unknown,
            (true, true) => OperationError::DiskFull,
            (true, false) => OperationError::DiskFailed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::WriteEffect;

    #[test]
    fn the_file_tells_what_happened() {
        let rows = [
            ((1, 2, Some(1)), WriteEffect::NotApplied),
            ((1, 2, Some(2)), WriteEffect::Applied),
            ((1, 1, Some(1)), WriteEffect::NotApplied),
            ((1, 2, Some(3)), WriteEffect::Unknown),
            ((1, 2, None), WriteEffect::Unknown),
        ];
        for ((before, intended, now), want) in rows {
            assert_eq!(WriteEffect::infer(&before, &intended, now.as_ref()), want);
        }
    }
}
