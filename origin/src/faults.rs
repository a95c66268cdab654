//! Configured faults: selects the fault for a request. [`crate::serve`] applies it.
//!
//! # Invariants
//! - Only the first matching fault applies.
//! - `first` counts all matching requests, even those that `share` excludes.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::{Method, StatusCode};
use meridian_config::pattern::PathPattern;
use meridian_config::units::{HumanDuration, Ratio, serde_as_text};
use parking_lot::{Mutex, RwLock};
use rand::{Rng, RngExt};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The body of `PUT /v1/faults`, and of its response.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FaultList {
    pub(crate) faults: Vec<Fault>,
}

/// A fault: its conditions and effects. Absent fields mean no condition or no effect.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Fault {
    /// A pattern for the decoded path, without the query.
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<PathPattern>,
    #[serde(skip_serializing_if = "Option::is_none")]
    method: Option<MethodName>,
    /// Applies only to this share of matching requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    share: Option<Ratio>,
    /// Applies only to the first N matching requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    first: Option<u64>,

    /// A delay before all other effects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) delay: Option<HumanDuration>,
    /// Never responds.
    #[serde(skip_serializing_if = "is_false")]
    pub(crate) hang: bool,
    /// Closes the connection with RST.
    #[serde(skip_serializing_if = "is_false")]
    pub(crate) reset: bool,
    /// Processes the request, then closes the connection without a response.
    #[serde(skip_serializing_if = "is_false")]
    pub(crate) lose_reply: bool,
    /// Responds with this status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status: Option<FinalStatus>,
    /// Closes the connection after this many bytes of the body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cut_after: Option<u64>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks for a reference")]
fn is_false(value: &bool) -> bool {
    !value
}

/// An HTTP method, case-sensitive.
#[derive(Debug, Clone, PartialEq, Eq)]
struct MethodName(Method);

impl FromStr for MethodName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let method = Method::from_bytes(text.as_bytes());
        let method = method.map_err(|error| format!("{text:?} is not a method: {error}"))?;
        if text.bytes().any(|byte| byte.is_ascii_lowercase()) {
            let upper = text.to_ascii_uppercase();
            return Err(format!(
                "{text:?} is not a method such as {upper:?}: methods are case-sensitive"
            ));
        }
        Ok(Self(method))
    }
}

/// A final status: 200 to 599.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FinalStatus(pub(crate) StatusCode);

impl FinalStatus {
    fn new(code: u16) -> Result<Self, String> {
        let rule = || format!("{code} is not a status between 200 and 599");
        let status = StatusCode::from_u16(code).ok().filter(|_| (200..=599).contains(&code));
        status.map(Self).ok_or_else(rule)
    }
}

impl fmt::Display for MethodName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

serde_as_text!(MethodName);

impl Serialize for FinalStatus {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u16(self.0.as_u16())
    }
}

impl<'de> Deserialize<'de> for FinalStatus {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::new(u16::deserialize(from)?).map_err(de::Error::custom)
    }
}

/// Why a list of faults is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FaultError {
    #[error("{path}: {reason}")]
    Malformed { path: String, reason: String },
    #[error("there are {count} faults; the limit is {max}")]
    TooMany { count: usize, max: usize },
}

impl FaultList {
    /// Parses the body of a PUT.
    pub(crate) fn parse(body: &[u8], max: usize) -> Result<Self, FaultError> {
        let json = &mut serde_json::Deserializer::from_slice(body);
        let list: Self = serde_path_to_error::deserialize(&mut *json).map_err(|error| {
            FaultError::Malformed {
                path: error.path().to_string(),
                reason: error.inner().to_string(),
            }
        })?;
        json.end().map_err(|error| FaultError::Malformed {
            path: "behind the list".to_owned(),
            reason: error.to_string(),
        })?;
        let count = list.faults.len();
        if count > max { Err(FaultError::TooMany { count, max }) } else { Ok(list) }
    }
}

/// An active fault.
#[derive(Debug)]
struct ActiveFault {
    fault: Arc<Fault>,
    matched: AtomicU64,
}

/// The active faults.
pub(crate) struct Faults {
    list: RwLock<Vec<ActiveFault>>,
    rng: Mutex<Box<dyn Rng + Send>>,
}

impl fmt::Debug for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Faults").field("list", &self.list).finish_non_exhaustive()
    }
}

impl Faults {
    /// Starts without faults; `rng` selects requests for `share`.
    pub(crate) fn new(rng: Box<dyn Rng + Send>) -> Self {
        Self { list: RwLock::default(), rng: Mutex::new(rng) }
    }

    /// Replaces all faults, and resets the counts for `first`.
    pub(crate) fn replace(&self, list: &FaultList) {
        let active = |fault: &Fault| ActiveFault {
            fault: Arc::new(fault.clone()),
            matched: AtomicU64::new(0),
        };
        *self.list.write() = list.faults.iter().map(active).collect();
    }

    pub(crate) fn list(&self) -> FaultList {
        let list = self.list.read();
        FaultList { faults: list.iter().map(|active| Fault::clone(&active.fault)).collect() }
    }

    /// The fault for a request, if any.
    pub(crate) fn select(&self, method: &Method, path: &str) -> Option<Arc<Fault>> {
        let list = self.list.read();
        let fires = |active: &&ActiveFault| {
            let Fault { first, share, .. } = &*active.fault;
            active.fault.matches(method, path)
                && first.is_none_or(|n| active.matched.fetch_add(1, Ordering::Relaxed) < n)
                && share.is_none_or(|share| self.random_fraction() < share.get())
        };
        list.iter().find(fires).map(|active| Arc::clone(&active.fault))
    }

    /// A random number in `[0, 1)`: a share of 0 never applies, a share of 1 always does.
    fn random_fraction(&self) -> f64 {
        self.rng.lock().random()
    }
}

impl Fault {
    fn matches(&self, method: &Method, path: &str) -> bool {
        self.method.as_ref().is_none_or(|expected| expected.0 == *method)
            && self.path.as_ref().is_none_or(|pattern| pattern.matches(path))
    }
}

#[cfg(test)]
mod tests {
    use http::Method;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::{FaultList, Faults};

    fn read(json: &str) -> Result<FaultList, String> {
        FaultList::parse(json.as_bytes(), 2).map_err(|error| error.to_string())
    }

    fn faults(json: &str) -> Faults {
        let faults = Faults::new(Box::new(StdRng::seed_from_u64(7)));
        faults.replace(&read(json).unwrap());
        faults
    }

    #[test]
    fn fault_fields_round_trip() {
        let whole = r#"{"faults":[{"path":"/img/*","method":"GET","share":0.5,"first":2,"delay":"30s","hang":true,"reset":true,"lose_reply":true,"status":503,"cut_after":1000},{}]}"#;
        assert_eq!(serde_json::to_string(&read(whole).unwrap()).unwrap(), whole);
        assert_eq!(serde_json::to_string(&faults(whole).list()).unwrap(), whole);
    }

    #[test]
    fn errors_name_their_position() {
        let rows = [
            (r#"{"faults":[{"dely":"1s"}]}"#, "faults[0].dely: unknown field `dely`"),
            (r#"{"faults":[{},{"share":1.5}]}"#, "faults[1].share: must be between 0 and 1"),
            (r#"{"faults":[{"share":-0.1}]}"#, "faults[0].share: must be between 0 and 1"),
            (r#"{"faults":[{"status":99}]}"#, "faults[0].status: 99 is not a status between"),
            (r#"{"faults":[{"status":600}]}"#, "faults[0].status: 600 is not a status"),
            (r#"{"faults":[{"delay":"soon"}]}"#, "faults[0].delay: is not a duration"),
            (r#"{"faults":[{"delay":30}]}"#, "faults[0].delay: invalid type"),
            (r#"{"faults":[{"method":"get"}]}"#, "faults[0].method: \"get\" is not a method"),
            (r#"{"faults":[{"path":"img"}]}"#, "faults[0].path: must start with"),
            (r#"{"faults":[{"cut_after":-1}]}"#, "faults[0].cut_after: invalid value"),
            (r#"{"faults":[{},{},{}]}"#, "there are 3 faults; the limit is 2"),
            (r#"{"fault":[]}"#, "fault: unknown field `fault`"),
            (r#"{"faults":[]} x"#, "behind the list: trailing characters"),
            ("", ".: EOF while parsing"),
        ];
        for (json, want) in rows {
            let reported = read(json).unwrap_err();
            assert!(reported.starts_with(want), "{json}: {reported}");
        }
    }

    #[test]
    fn first_matching_fault_applies() {
        let faults = faults(
            r#"{"faults":[{"path":"/a*","method":"GET","status":500},{"path":"/a*","status":501}]}"#,
        );
        let rows = [("GET", "/a", Some(500)), ("HEAD", "/ab", Some(501)), ("GET", "/b", None)];
        for (method, path, want) in rows {
            let met = faults.select(&method.parse::<Method>().unwrap(), path);
            let status = met.map(|fault| fault.status.unwrap().0.as_u16());
            assert_eq!(status, want, "{method} {path}");
        }
    }

    #[test]
    fn first_counts_until_the_list_is_replaced() {
        let json = r#"{"faults":[{"path":"/a","first":2}]}"#;
        let faults = faults(json);
        let meets = |path: &str| faults.select(&Method::GET, path).is_some();
        assert!(!meets("/b"));
        assert_eq!([meets("/a"), meets("/a"), meets("/a")], [true, true, false]);
        faults.replace(&read(json).unwrap());
        assert!(meets("/a"));
    }

    #[test]
    fn share_selects_some_of_the_requests() {
        let met = |share: &str| {
            let faults = faults(&format!(r#"{{"faults":[{{"share":{share}}}]}}"#));
            (0..10_000).filter(|_| faults.select(&Method::GET, "/").is_some()).count()
        };
        assert_eq!(met("0"), 0);
        assert_eq!(met("1"), 10_000);
        let quarter = met("0.25"); // seed 7; six standard deviations are 260
        assert!((2_240..=2_760).contains(&quarter), "{quarter}");
    }
}
