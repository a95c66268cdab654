//! The consistency of answers: `Consistency` in requests, `Meridian-Consistency` in answers.
//!
//! # Invariants
//! - An unavailable level is rejected, never replaced by a weaker one.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use meridian_config::units::HumanDuration;
use meridian_control_front::refusal::Refusal;
use meridian_control_wire::cursor::Position;
use meridian_control_wire::frame::Mode;
use meridian_control_wire::problem::ErrorCode;

use crate::context::Context;
use crate::replication::ap::store::{Reached, WriteLevel};
use crate::replication::command::Refused;
use crate::replication::store::{Barrier, ControlStore, Denied, LogPosition, ReadLevel};

/// The header field in answers.
pub(super) const FIELD: HeaderName = HeaderName::from_static("meridian-consistency");

/// The answer of a replica that is not the leader and has done nothing.
pub(super) const NOT_LEADER: HeaderName = HeaderName::from_static("meridian-not-leader");

/// The requested consistency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    Read(ReadLevel),
    Committed,
    /// On this many replicas' disks, in `ap` mode.
    Durable(WriteLevel),
}

impl Level {
    /// The level for a read.
    pub(super) fn read(headers: &HeaderMap, mode: Mode) -> Result<Self, Refusal> {
        match (word(headers)?, mode) {
            (None, Mode::Cp) => Ok(Self::Read(ReadLevel::Linearizable)),
            (None | Some("one"), Mode::Ap) => Ok(Self::Read(ReadLevel::One)),
            (Some("quorum"), Mode::Ap) => Ok(Self::Read(ReadLevel::Quorum)),
            (Some(word), _) => Self::named(word),
        }
    }

    fn named(word: &str) -> Result<Self, Refusal> {
        match word {
            "linearizable" => Ok(Self::Read(ReadLevel::Linearizable)),
            "lease" => Ok(Self::Read(ReadLevel::Lease)),
            "local" => Ok(Self::Read(ReadLevel::Local)),
            "one" | "quorum" => Err(not_offered(word)),
            _ => match word.strip_prefix("bounded=").map(str::parse::<HumanDuration>) {
                Some(Ok(bound)) => Ok(Self::Read(ReadLevel::Bounded(bound.get()))),
                Some(Err(_)) | None => {
                    Err(unknown(word, "linearizable, lease, bounded=250ms, local, one, quorum"))
                }
            },
        }
    }

    /// The level for a write.
    pub(super) fn write(headers: &HeaderMap, mode: Mode) -> Result<Self, Refusal> {
        match (word(headers)?, mode) {
            (None | Some("committed"), Mode::Cp) => Ok(Self::Committed),
            (None | Some("one"), Mode::Ap) => Ok(Self::Durable(WriteLevel::One)),
            (Some("quorum"), Mode::Ap) => Ok(Self::Durable(WriteLevel::Quorum)),
            (Some("all"), Mode::Ap) => Ok(Self::Durable(WriteLevel::All)),
            (Some("committed"), Mode::Ap) => {
                let detail = "Consistency: committed is not available in ap mode: the levels are \
                              one, quorum, all";
                Err(Refusal::new(ErrorCode::NotOffered, detail))
            }
            (Some(word @ ("one" | "quorum" | "all")), Mode::Cp) => Err(not_offered(word)),
            (Some(word), _) => Err(unknown(word, "committed, one, quorum, all")),
        }
    }

    fn word(self) -> String {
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

    /// The level in the answer. `waited`: how long the request waited for the disk, the body or
    /// edges.
    pub(super) fn field(self, found: &Barrier, waited: Duration) -> HeaderValue {
        let Barrier { seq, basis, term, staleness } = found;
        let (level, position) = (self.word(), Position::of(*seq));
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

/// Whether the current state of this replica is enough.
pub(super) fn is_local(headers: &HeaderMap) -> bool {
    headers.get("consistency").is_some_and(|value| value == "local")
}

/// The level of an answer with the current state of this replica.
pub(super) fn unconfirmed(store: &dyn ControlStore) -> Barrier {
    let seq = store.state().last;
    Barrier { seq, basis: "this-replica", term: None, staleness: None }
}

/// The level of an answer without data from the log.
pub(super) fn baseless(store: &dyn ControlStore) -> Barrier {
    Barrier { basis: "none", ..unconfirmed(store) }
}

/// The level of an answer to a change.
pub(super) fn changed(store: &dyn ControlStore) -> Barrier {
    let (seq, basis) = (store.state().last, store.basis());
    let term = store.leads().filter(|term| *term > 0);
    Barrier { seq, basis, term, staleness: store.staleness() }
}

/// Waits until the entry `seq` is on as many disks as `level` requires.
pub(super) async fn durable(
    context: &Context,
    level: Level,
    place: LogPosition,
) -> Result<(), Refusal> {
    let (Level::Durable(level), Some(store)) = (level, &context.ap) else { return Ok(()) };
    let Reached { wanted, reached, total } = store.durable(place, level).await;
    if reached >= wanted {
        return Ok(());
    }
    let patience = context.config.ap.quorum_timeout;
    let detail = format!(
        "the change was accepted and is on {reached} of {total} disks, but {wanted} were required \
         within {patience}; the replication continues, and a retry with the same key is safe"
    );
    Err(Refusal::new(ErrorCode::DurabilityShort, detail))
}

fn word(headers: &HeaderMap) -> Result<Option<&str>, Refusal> {
    let Some(value) = headers.get("consistency") else { return Ok(None) };
    let text = value.to_str().map_err(|error| {
        Refusal::new(ErrorCode::BadRequest, format!("invalid Consistency header: {error}"))
    })?;
    Ok(Some(text.trim()))
}

fn not_offered(word: &str) -> Refusal {
    let detail = format!("Consistency: {word} is not available in cp mode");
    Refusal::new(ErrorCode::NotOffered, detail)
}

fn unknown(word: &str, known: &str) -> Refusal {
    let detail = format!("Consistency: unknown level {word}; the levels are {known}");
    Refusal::new(ErrorCode::BadRequest, detail)
}

/// The response for an error of the store.
pub(super) fn denied(denied: Denied) -> Refusal {
    let code = match &denied {
        Denied::Refused(refused) => match refused {
            Refused::Mismatch => ErrorCode::IdempotencyMismatch,
            Refused::Conflict { .. } | Refused::There => ErrorCode::RevConflict,
            Refused::Absent | Refused::UnknownRegion => ErrorCode::NotFound,
            Refused::Full => ErrorCode::Overloaded,
            Refused::EdgesFull => ErrorCode::RegisterFull,
        },
        Denied::Ending => ErrorCode::Overloaded,
        Denied::Compacted { .. } => ErrorCode::CursorCompacted,
        Denied::Unknown => ErrorCode::OutcomeUnknown,
        Denied::NoQuorum | Denied::NotLeader => ErrorCode::NoQuorum,
        Denied::Busy => ErrorCode::Overloaded,
        Denied::DiskFull => ErrorCode::DiskFull,
        Denied::DiskFailed => ErrorCode::NotReady,
        Denied::NotOffered(_) | Denied::Older(_) => ErrorCode::NotOffered,
        Denied::Unreadable => ErrorCode::Internal,
    };
    let not_leader = denied == Denied::NotLeader;
    let detail = match denied {
        Denied::Compacted { low_water } => {
            let oldest = Position::of(low_water);
            format!("the history does not go back that far: use after={oldest} or later")
        }
        other => other.to_string(),
    };
    let refusal = Refusal::new(code, detail);
    if not_leader { refusal.with(NOT_LEADER, HeaderValue::from_static("?1")) } else { refusal }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::{HeaderMap, HeaderValue};
    use meridian_control_wire::frame::Mode;
    use meridian_control_wire::problem::ErrorCode;

    use super::Level;
    use crate::replication::ap::store::WriteLevel;
    use crate::replication::store::{Barrier, ReadLevel};

    #[test]
    fn reports_the_level_of_an_answer() {
        let barrier = Barrier { seq: 9, basis: "read-index", term: Some(5), staleness: None };
        let wait = Duration::from_micros(3_140);
        let value = |level: Level, found: Barrier| {
            level.field(&found, wait).to_str().unwrap().replace("00000000000000000009", "9")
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
            let code = |level: Result<Level, _>| level.map_err(|r: super::Refusal| r.code());
            (code(Level::read(&headers, mode)), code(Level::write(&headers, mode)))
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
        let plain = Level::read(&HeaderMap::new(), Mode::Cp);
        assert!(matches!(plain, Ok(Level::Read(ReadLevel::Linearizable))));
        assert!(matches!(Level::write(&HeaderMap::new(), Mode::Cp), Ok(Level::Committed)));
    }
}
