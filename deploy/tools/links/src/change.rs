//! Requests to change links: the body of `POST /v1/links`.
//!
//! ```json
//! {"action":"cut","a":"fra","b":"control","one_way":true}
//! {"action":"delay","a":"edge","b":"origin","delay":"30s","jitter":"5s"}
//! {"action":"loss","a":"fra","b":"iad","loss_percent":5}
//! {"action":"rate","a":"fra-1","b":"origin-1","rate":"1MiB"}
//! {"action":"heal"}
//! ```
//!
//! # Invariants
//! - A change has all values that its action needs, and no others.

use std::num::NonZeroU64;
use std::time::Duration;

use meridian_config::units::{ByteSize, HumanDuration};
use serde::{Deserialize, Serialize};

use crate::selector::ALL;

/// Max delay and jitter: longer than any deadline of a node.
pub const MAX_DELAY: HumanDuration = HumanDuration::secs(3_600);

/// The kind of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Blocks all bytes.
    Cut,
    /// Delays each byte.
    Delay,
    /// Drops some packets.
    Loss,
    /// Limits the bytes per second.
    Rate,
    /// Splits data into small writes.
    Slice,
    /// Resets open connections now.
    Reset,
    /// Ends open connections in one direction: B sees the end of the stream.
    HalfClose,
    /// Restores the initial state, and resets connections that were cut.
    Heal,
}

/// A change request in JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkChange {
    /// The kind of change.
    pub action: Action,
    /// A node, a region, a role, `all` or `rest`. For `heal` the default is all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub a: Option<String>,
    /// The other side, in the same format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub b: Option<String>,
    /// Affects only bytes sent from A to B, regardless of which node connected.
    #[serde(default)]
    pub one_way: bool,
    /// For `delay`: the fixed delay of each byte.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<HumanDuration>,
    /// For `delay`: max random additional delay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jitter: Option<HumanDuration>,
    /// For `loss`: 0 to 99.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_percent: Option<u8>,
    /// For `rate`: bytes per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<ByteSize>,
    /// For `slice`: the largest write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slice: Option<ByteSize>,
}

impl LinkChange {
    /// A request to apply `action` to all links between `a` and `b`.
    pub fn between(action: Action, a: &str, b: &str) -> Self {
        let a = Some(a.to_owned());
        let b = Some(b.to_owned());
        Self {
            action,
            a,
            b,
            one_way: false,
            delay: None,
            jitter: None,
            loss_percent: None,
            rate: None,
            slice: None,
        }
    }

    /// A request to restore the initial state of all links.
    pub fn heal_all() -> Self {
        Self::between(Action::Heal, ALL, ALL)
    }

    /// Validates the request.
    pub(crate) fn check(&self) -> Result<Change<'_>, String> {
        let action = self.action;
        let (a, b) = match (&self.a, &self.b) {
            (Some(a), Some(b)) => (a.as_str(), b.as_str()),
            (None, None) if action == Action::Heal => (ALL, ALL),
            _ => return Err("a and b: both are needed, each a node, a region or a role".to_owned()),
        };
        let given = [
            ("delay", self.delay.is_some(), action == Action::Delay),
            ("jitter", self.jitter.is_some(), action == Action::Delay),
            ("loss_percent", self.loss_percent.is_some(), action == Action::Loss),
            ("rate", self.rate.is_some(), action == Action::Rate),
            ("slice", self.slice.is_some(), action == Action::Slice),
            ("one_way", self.one_way, !matches!(action, Action::Reset | Action::Heal)),
        ];
        if let Some((name, ..)) =
            given.iter().find(|(_, is_given, is_allowed)| *is_given && !is_allowed)
        {
            return Err(format!("{name}: does not belong to this action"));
        }
        Ok(Change { a, b, one_way: self.one_way, effect: self.effect()? })
    }

    fn effect(&self) -> Result<Effect, String> {
        let check_delay = |name: &str, time: HumanDuration| {
            if time > MAX_DELAY {
                return Err(format!("{name} = {time}: must be at most {MAX_DELAY}"));
            }
            Ok(time.get())
        };
        let check_positive = |name: &str, size: Option<ByteSize>| {
            let size = size.ok_or_else(|| format!("{name}: is required"))?;
            NonZeroU64::new(size.get()).ok_or_else(|| format!("{name} = {size}: must be above 0"))
        };
        Ok(match self.action {
            Action::Cut => Effect::Cut,
            Action::Delay => {
                let delay = self.delay.ok_or("delay: is required")?;
                let jitter = self.jitter.unwrap_or(HumanDuration::secs(0));
                Effect::Delay(check_delay("delay", delay)?, check_delay("jitter", jitter)?)
            }
            Action::Loss => match self.loss_percent.ok_or("loss_percent: is required")? {
                percent @ ..100 => Effect::Loss(percent),
                percent => {
                    return Err(format!(
                        "loss_percent = {percent}: must be below 100; cut drops all packets"
                    ));
                }
            },
            Action::Rate => Effect::Rate(check_positive("rate", self.rate)?),
            Action::Slice => Effect::Slice(check_positive("slice", self.slice)?),
            Action::Reset => Effect::Reset,
            Action::HalfClose => Effect::HalfClose,
            Action::Heal => Effect::Heal,
        })
    }
}

/// A validated change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Change<'o> {
    pub(crate) a: &'o str,
    pub(crate) b: &'o str,
    pub(crate) one_way: bool,
    pub(crate) effect: Effect,
}

/// The effect of a change on one direction of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Cut,
    Delay(Duration, Duration),
    Loss(u8),
    Rate(NonZeroU64),
    Slice(NonZeroU64),
    Reset,
    HalfClose,
    Heal,
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;
    use std::time::Duration;

    use super::{Effect, LinkChange};

    #[test]
    fn orders_have_exactly_the_needed_values() {
        let ms = Duration::from_millis;
        let rows = [
            (r#"{"action":"cut","a":"x","b":"y"}"#, Ok(Effect::Cut)),
            (r#"{"action":"heal"}"#, Ok(Effect::Heal)),
            (
                r#"{"action":"delay","a":"x","b":"y","delay":"30s","jitter":"5ms","one_way":true}"#,
                Ok(Effect::Delay(ms(30_000), ms(5))),
            ),
            (
                r#"{"action":"rate","a":"x","b":"y","rate":"1KiB"}"#,
                Ok(Effect::Rate(NonZeroU64::new(1024).unwrap())),
            ),
            (r#"{"action":"loss","a":"x","b":"y","loss_percent":5}"#, Ok(Effect::Loss(5))),
            (r#"{"action":"loss","a":"x","b":"y","loss_percent":100}"#, Err("loss_percent = 100")),
            (r#"{"action":"cut","a":"x"}"#, Err("a and b: both are needed")),
            (r#"{"action":"heal","a":"x"}"#, Err("a and b: both are needed")),
            (r#"{"action":"cut","a":"x","b":"y","delay":"1s"}"#, Err("delay: does not belong")),
            (r#"{"action":"reset","a":"x","b":"y","one_way":true}"#, Err("one_way: does not")),
            (r#"{"action":"delay","a":"x","b":"y"}"#, Err("delay: is required")),
            (r#"{"action":"delay","a":"x","b":"y","delay":"2h"}"#, Err("delay = 2h: must be at")),
            (r#"{"action":"rate","a":"x","b":"y","rate":"0B"}"#, Err("rate = 0B: must be above 0")),
            (r#"{"action":"slice","a":"x","b":"y"}"#, Err("slice: is required")),
        ];
        for (text, want) in rows {
            let order: LinkChange = serde_json::from_str(text).unwrap();
            match (order.check().map(|change| change.effect), want) {
                (Ok(got), Ok(want)) => assert_eq!(got, want, "{text}"),
                (Err(reported), Err(want)) => {
                    assert!(reported.starts_with(want), "{text}: {reported}")
                }
                (got, _) => panic!("{text}: {got:?}"),
            }
        }
        assert!(serde_json::from_str::<LinkChange>(r#"{"action":"heal","c":1}"#).is_err());
        assert!(serde_json::from_str::<LinkChange>(r#"{"action":"melt"}"#).is_err());
    }
}
