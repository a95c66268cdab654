//! Consistency levels: the `Consistency` request header and the `Meridian-Consistency` response
//! header.
//!
//! # Invariants
//! - An unavailable level is rejected, never replaced by a weaker one.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use meridian_config::units::HumanDuration;
use meridian_control_replication::ap::store::{WriteAcks, WriteLevel};
use meridian_control_replication::command::CommandRejection;
use meridian_control_replication::store::{
    Barrier, ControlStore, LogPosition, OperationError, ReadLevel,
};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::cursor::Position;
use meridian_control_wire::frame::Mode;
use meridian_control_wire::problem::ErrorCode;

use crate::context::Context;

/// The response header with the actual consistency.
pub(super) const LEVEL_HEADER: HeaderName = HeaderName::from_static("meridian-consistency");

/// Marks the response of a replica that is not the leader and has not processed the request.
pub(super) const NOT_LEADER: HeaderName = HeaderName::from_static("meridian-not-leader");

/// The requested consistency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    Read(ReadLevel),
    Committed,
    /// The number of replicas that must have a write on disk, in `ap` mode.
    Durable(WriteLevel),
}

impl Level {
    /// Parses the requested level of a read, or returns the default of `mode`.
    pub(super) fn for_read(headers: &HeaderMap, mode: Mode) -> Result<Self, ApiError> {
        match (requested_level(headers)?, mode) {
            (None, Mode::Cp) => Ok(Self::Read(ReadLevel::Linearizable)),
            (None | Some("one"), Mode::Ap) => Ok(Self::Read(ReadLevel::One)),
            (Some("quorum"), Mode::Ap) => Ok(Self::Read(ReadLevel::Quorum)),
            (Some(name), _) => Self::parse_read_level(name),
        }
    }

    fn parse_read_level(name: &str) -> Result<Self, ApiError> {
        match name {
            "linearizable" => Ok(Self::Read(ReadLevel::Linearizable)),
            "lease" => Ok(Self::Read(ReadLevel::Lease)),
            "local" => Ok(Self::Read(ReadLevel::Local)),
            "one" | "quorum" => Err(unsupported_level_error(name)),
            _ => match name.strip_prefix("bounded=").map(str::parse::<HumanDuration>) {
                Some(Ok(bound)) => Ok(Self::Read(ReadLevel::Bounded(bound.get()))),
                Some(Err(_)) | None => Err(unknown_level_error(
                    name,
                    "linearizable, lease, bounded=250ms, local, one, quorum",
                )),
            },
        }
    }

    /// Parses the requested level of a write, or returns the default of `mode`.
    pub(super) fn for_write(headers: &HeaderMap, mode: Mode) -> Result<Self, ApiError> {
        match (requested_level(headers)?, mode) {
            (None | Some("committed"), Mode::Cp) => Ok(Self::Committed),
            (None | Some("one"), Mode::Ap) => Ok(Self::Durable(WriteLevel::One)),
            (Some("quorum"), Mode::Ap) => Ok(Self::Durable(WriteLevel::Quorum)),
            (Some("all"), Mode::Ap) => Ok(Self::Durable(WriteLevel::All)),
            (Some("committed"), Mode::Ap) => {
                let detail = "Consistency: committed is not available in ap mode: the levels are \
                              one, quorum, all";
                Err(ApiError::new(ErrorCode::NotOffered, detail))
            }
            (Some(name @ ("one" | "quorum" | "all")), Mode::Cp) => {
                Err(unsupported_level_error(name))
            }
            (Some(name), _) => Err(unknown_level_error(name, "committed, one, quorum, all")),
        }
    }

    fn name(self) -> String {
        match self {
            Self::Read(ReadLevel::Linearizable) => "linearizable".to_owned(),
            Self::Read(ReadLevel::Lease) => "lease".to_owned(),
            Self::Read(ReadLevel::Bounded(bound)) => {
                format!("bounded={}", HumanDuration::from(bound))
            }
            Self::Read(ReadLevel::Local) => "local".to_owned(),
            Self::Read(ReadLevel::One) | Self::Durable(WriteLevel::One) => "one".to_owned(),
            Self::Read(ReadLevel::Quorum) | Self::Durable(WriteLevel::Quorum) => {
                "quorum".to_owned()
            }
            Self::Durable(WriteLevel::All) => "all".to_owned(),
            Self::Committed => "committed".to_owned(),
        }
    }

    /// The value of the response header. `waited`: how long the request waited for the disk, the
    /// body or edges.
    pub(super) fn header_value(self, barrier: &Barrier, waited: Duration) -> HeaderValue {
        let Barrier { seq, basis, term, staleness } = barrier;
        let level = self.name();
        let position = Position::from_seq(*seq);
        let term = term.map_or_else(String::new, |term| format!(" term={term};"));
        let wait = waited.as_secs_f64() * 1_000.0;
        let staleness = match staleness {
            Some(Duration::ZERO) => "0s".to_owned(),
            // In milliseconds with at most one decimal, rounded up.
            Some(bound) => format!("{:.1}ms", (bound.as_secs_f64() * 10_000.0).ceil() / 10.0),
            None => "unknown".to_owned(),
        };
        let text = format!(
            "level={level}; basis={basis};{term} position={position}; wait={wait:.1}ms; \
             staleness={staleness}"
        );
        HeaderValue::try_from(text).unwrap_or(HeaderValue::from_static("level=unknown"))
    }
}

/// Whether the request accepts the local state of this replica.
pub(super) fn is_local(headers: &HeaderMap) -> bool {
    headers.get("consistency").is_some_and(|value| value == "local")
}

/// The barrier to report for a response from the local state of this replica.
pub(super) fn local_barrier(store: &dyn ControlStore) -> Barrier {
    let seq = store.state().last;
    Barrier { seq, basis: "this-replica", term: None, staleness: None }
}

/// The barrier to report for a response without data from the log.
pub(super) fn empty_barrier(store: &dyn ControlStore) -> Barrier {
    Barrier { basis: "none", ..local_barrier(store) }
}

/// The barrier to report for the response to a write.
pub(super) fn write_barrier(store: &dyn ControlStore) -> Barrier {
    let seq = store.state().last;
    let basis = store.durability_basis();
    let term = store.leader_term().filter(|term| *term > 0);
    Barrier { seq, basis, term, staleness: store.staleness() }
}

/// Waits until the entry at `position` is on as many disks as `level` requires.
pub(super) async fn wait_durable(
    context: &Context,
    level: Level,
    position: LogPosition,
) -> Result<(), ApiError> {
    let (Level::Durable(level), Some(store)) = (level, &context.ap) else { return Ok(()) };
    let WriteAcks { required, acked, total } = store.wait_for_replication(position, level).await;
    if acked >= required {
        return Ok(());
    }
    let timeout = context.config.ap.quorum_timeout;
    let detail = format!(
        "the change was accepted and is on {acked} of {total} disks, but {required} were required \
         within {timeout}; the replication continues, and a retry with the same key is safe"
    );
    Err(ApiError::new(ErrorCode::DurabilityShort, detail))
}

fn requested_level(headers: &HeaderMap) -> Result<Option<&str>, ApiError> {
    let Some(value) = headers.get("consistency") else { return Ok(None) };
    let text = value.to_str().map_err(|error| {
        ApiError::new(ErrorCode::BadRequest, format!("invalid Consistency header: {error}"))
    })?;
    Ok(Some(text.trim()))
}

fn unsupported_level_error(name: &str) -> ApiError {
    let detail = format!("Consistency: {name} is not available in cp mode");
    ApiError::new(ErrorCode::NotOffered, detail)
}

fn unknown_level_error(name: &str, supported: &str) -> ApiError {
    let detail = format!("Consistency: unknown level {name}; the levels are {supported}");
    ApiError::new(ErrorCode::BadRequest, detail)
}

/// Converts an error of the store into an API error.
pub(super) fn store_error(error: OperationError) -> ApiError {
    let code = match &error {
        OperationError::Rejected(rejection) => match rejection {
            CommandRejection::Mismatch => ErrorCode::IdempotencyMismatch,
            CommandRejection::Conflict { .. } | CommandRejection::There => ErrorCode::RevConflict,
            CommandRejection::Absent | CommandRejection::UnknownRegion => ErrorCode::NotFound,
            CommandRejection::Full => ErrorCode::Overloaded,
            CommandRejection::EdgesFull => ErrorCode::RegisterFull,
        },
        OperationError::ShuttingDown => ErrorCode::Overloaded,
        OperationError::Compacted { .. } => ErrorCode::CursorCompacted,
        OperationError::Unknown => ErrorCode::OutcomeUnknown,
        OperationError::NoQuorum | OperationError::NotLeader => ErrorCode::NoQuorum,
        OperationError::Busy => ErrorCode::Overloaded,
        OperationError::DiskFull => ErrorCode::DiskFull,
        OperationError::DiskFailed | OperationError::Incomplete => ErrorCode::NotReady,
        OperationError::Unsupported(_) | OperationError::OlderVersion(_) => ErrorCode::NotOffered,
        OperationError::Unreadable => ErrorCode::Internal,
    };
    let not_leader = error == OperationError::NotLeader;
    let detail = match error {
        OperationError::Compacted { low_water } => {
            let oldest = Position::from_seq(low_water);
            format!("the history does not go back that far: use after={oldest} or later")
        }
        other => other.to_string(),
    };
    let api_error = ApiError::new(code, detail);
    if not_leader {
        api_error.with_header(NOT_LEADER, HeaderValue::from_static("?1"))
    } else {
        api_error
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::{HeaderMap, HeaderValue};
    use meridian_control_replication::ap::store::WriteLevel;
    use meridian_control_replication::store::{Barrier, OperationError, ReadLevel};
    use meridian_control_wire::frame::Mode;
    use meridian_control_wire::problem::ErrorCode;

    use super::{Level, store_error};

    #[test]
    fn a_gap_in_the_log_is_a_temporary_error() {
        let error = store_error(OperationError::Incomplete);
        assert_eq!(error.code(), ErrorCode::NotReady);
        assert_eq!(error.into_response().status(), 503);
    }

    #[test]
    fn reports_the_level_of_an_answer() {
        let barrier = Barrier { seq: 9, basis: "read-index", term: Some(5), staleness: None };
        let wait = Duration::from_micros(3_140);
        let value = |level: Level, found: Barrier| {
            level.header_value(&found, wait).to_str().unwrap().replace("00000000000000000009", "9")
        };
        let rows = [
            (
                value(Level::Read(ReadLevel::Local), barrier),
                "level=local; basis=read-index; term=5; position=9; wait=3.1ms; staleness=unknown",
            ),
            (
                value(
                    Level::Read(ReadLevel::Bounded(Duration::from_millis(250))),
                    Barrier { staleness: Some(Duration::from_millis(250)), ..barrier },
                ),
                "level=bounded=250ms; basis=read-index; term=5; position=9; wait=3.1ms; \
                 staleness=250.0ms",
            ),
            (
                value(
                    Level::Committed,
                    Barrier { term: None, staleness: Some(Duration::ZERO), ..barrier },
                ),
                "level=committed; basis=read-index; position=9; wait=3.1ms; staleness=0s",
            ),
        ];
        for (value, want) in rows {
            assert_eq!(value, want);
        }
    }

    #[test]
    fn accepts_and_rejects_levels_by_name() {
        let asked_of = |word: &str, mode| {
            let mut headers = HeaderMap::new();
            headers.insert("consistency", HeaderValue::from_str(word).unwrap());
            let code = |level: Result<Level, _>| level.map_err(|r: super::ApiError| r.code());
            (code(Level::for_read(&headers, mode)), code(Level::for_write(&headers, mode)))
        };
        let asked = |word: &str| asked_of(word, Mode::Cp);
        let read = |level| Ok(Level::Read(level));
        let (none, bad) = (Err(ErrorCode::NotOffered), Err(ErrorCode::BadRequest));
        let rows = [
            ("linearizable", read(ReadLevel::Linearizable), bad),
            ("local", read(ReadLevel::Local), bad),
            ("committed", bad, Ok(Level::Committed)),
            ("lease", read(ReadLevel::Lease), bad),
            ("bounded=250ms", read(ReadLevel::Bounded(Duration::from_millis(250))), bad),
            ("bounded=soon", bad, bad),
            ("bounded=", bad, bad),
            ("one", none, none),
            ("quorum", none, none),
            ("all", bad, none),
            ("strong", bad, bad),
        ];
        for (word, read, write) in rows {
            assert_eq!(asked(word), (read, write), "{word}");
        }
        let write = |level| Ok(Level::Durable(level));
        let rows = [
            ("one", read(ReadLevel::One), write(WriteLevel::One)),
            ("quorum", read(ReadLevel::Quorum), write(WriteLevel::Quorum)),
            ("all", bad, write(WriteLevel::All)),
            ("committed", bad, none),
            ("linearizable", read(ReadLevel::Linearizable), bad), // the store rejects it
        ];
        for (word, read, write) in rows {
            assert_eq!(asked_of(word, Mode::Ap), (read, write), "{word}");
        }
        let plain = Level::for_read(&HeaderMap::new(), Mode::Cp);
        assert!(matches!(plain, Ok(Level::Read(ReadLevel::Linearizable))));
        assert!(matches!(Level::for_write(&HeaderMap::new(), Mode::Cp), Ok(Level::Committed)));
    }
}
