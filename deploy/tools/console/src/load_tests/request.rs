//! What a load test sends: its limits, and its options for `meridian load`.

use std::time::Duration;

use meridian_control_node::problem::{Code, Problem};
use meridian_report::url_input::check_host;
use schemars::JsonSchema;
use serde::Deserialize;

/// Max duration of one run.
pub(super) const MAX_DURATION: Duration = Duration::from_secs(600);

const MAX_REQUESTS: u64 = 10_000_000;

/// Max requests per second.
const MAX_RATE: f64 = 100_000.0;

const MAX_VISITORS: u64 = 10_000;
const DEFAULT_VISITORS: u64 = 20;

/// The mean pause between the pages of a visitor. Without one, a few visitors saturate an origin.
const THINK_TIME: &str = "1s";

/// The body of `POST /v1/loads`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LoadOrder")]
pub(crate) struct LoadRequest {
    /// Visitors who browse the site at a time. Default: 20, unless `requests` is given.
    visitors: Option<u64>,
    /// How long the test runs. Default: one visit by each visitor.
    seconds: Option<u64>,
    /// The number of requests. Without `visitors`, they are for the URLs that the origin lists, that
    /// the edges have cached, or that the sitemap has.
    pub(super) requests: Option<u64>,
    /// Requests per second for those URLs; unlimited if absent.
    rate: Option<f64>,
    /// The host of the site. Default: the default site, or else the first one.
    pub(super) host: Option<String>,
}

impl LoadRequest {
    pub(super) fn count_visitors(&self) -> Option<u64> {
        self.visitors.or(self.requests.is_none().then_some(DEFAULT_VISITORS))
    }

    pub(super) fn validate(&self) -> Result<(), Problem> {
        let reject = |rule: String| Err(Problem::new(Code::BadRequest, rule));
        let counts = [
            ("visitors", self.visitors, MAX_VISITORS),
            ("seconds", self.seconds, MAX_DURATION.as_secs()),
            ("requests", self.requests, MAX_REQUESTS),
        ];
        for (name, count, max) in counts {
            if let Some(count) = count.filter(|count| !(1..=max).contains(count)) {
                return reject(format!("{name} = {count}: must be 1 to {max}"));
            }
        }
        self.host.as_deref().map_or(Ok(()), check_host).or_else(reject)?;
        if self.seconds.is_some() && self.requests.is_some() {
            return reject("give either seconds or requests".to_owned());
        }
        match self.rate {
            Some(_) if self.count_visitors().is_some() => {
                reject("rate needs requests, and cannot be used with visitors".to_owned())
            }
            Some(rate) if !(rate > 0.0 && rate <= MAX_RATE) => {
                reject(format!("rate = {rate}: must be above 0 and at most {MAX_RATE}"))
            }
            _ => Ok(()),
        }
    }

    /// Each value is joined to its option, so that none can be read as another option.
    pub(super) fn list_arguments(&self) -> Vec<String> {
        let visitors = self.count_visitors();
        let arguments = [
            visitors.map(|count| format!("--visitors={count}")),
            visitors.map(|_| format!("--think={THINK_TIME}")),
            self.seconds.map(|seconds| format!("--duration={seconds}s")),
            self.requests.map(|count| format!("--requests={count}")),
            self.rate.map(|rate| format!("--rate={rate}")),
            self.host.as_ref().map(|host| format!("--host={host}")),
        ];
        arguments.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::LoadRequest;

    fn parse(text: &str) -> LoadRequest {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn limits_load_tests() {
        let rows = [
            (r#"{"requests":1}"#, true),
            (r#"{"requests":10000000,"rate":0.5}"#, true),
            (r#"{"requests":0}"#, false),
            (r#"{"requests":10000001}"#, false),
            (r#"{"requests":1,"rate":0}"#, false),
            (r#"{"requests":1,"rate":1e9}"#, false),
            (r#"{"requests":1,"rate":null}"#, true),
            (r#"{"visitors":10000,"seconds":600}"#, true),
            (r#"{"visitors":0}"#, false),
            (r#"{"seconds":601}"#, false),
            (r#"{"seconds":1,"requests":1}"#, false),
            (r#"{"rate":1}"#, false),
        ];
        for (text, want) in rows {
            assert_eq!(parse(text).validate().is_ok(), want, "{text}");
        }
        assert!(
            serde_json::from_str::<LoadRequest>(r#"{"requests":1,"--target":"http://a"}"#).is_err()
        );
    }

    #[test]
    fn sends_visitors_by_default() {
        let rows = [
            ("{}", "--visitors=20 --think=1s"),
            (r#"{"visitors":2,"seconds":5}"#, "--visitors=2 --think=1s --duration=5s"),
            (r#"{"requests":9,"rate":3,"host":"--ca"}"#, "--requests=9 --rate=3 --host=--ca"),
        ];
        for (text, want) in rows {
            assert_eq!(parse(text).list_arguments().join(" "), want);
        }
    }
}
