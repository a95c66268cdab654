//! `[consistency]`: the engine of each data class.
//!
//! Written as `cp` or `ap` for all classes, or as `purges=ap,config=cp`; classes that are not named
//! use `cp`.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How each class of data behaves when replicas cannot reach each other. It cannot be changed for
/// an existing `data` directory. Usually only `purges = "ap"` is useful: purges are then always
/// accepted, and configuration never has conflicts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct Consistency {
    /// Purges, and their progress on the edges.
    pub purges: Engine,
    /// Configuration registers and seeds. Seeds need `"cp"`.
    pub config: Engine,
    /// Edge registrations and region drains. Every replica observes the health of edges itself.
    /// With `"ap"` here and `purges = "cp"`, a purge waits for the edges that a majority of
    /// replicas knows.
    pub health: Engine,
}

/// A consistency mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Engine {
    /// Consistent: all replicas share one log, and a minority rejects changes.
    #[default]
    Cp,
    /// Available: every replica accepts changes, and conflicting values are kept.
    Ap,
}

/// A class of data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Purges, their streams, and the positions of edges.
    Purges,
    /// Configuration registers, and orders to seed.
    Config,
    /// Registered edges, and operators' intents for regions.
    Health,
}

impl Engine {
    const fn word(self) -> &'static str {
        match self {
            Self::Cp => "cp",
            Self::Ap => "ap",
        }
    }
}

impl Consistency {
    /// `engine` for every class.
    pub const fn all(engine: Engine) -> Self {
        Self { purges: engine, config: engine, health: engine }
    }

    /// The engine of a class.
    pub const fn of(self, class: Class) -> Engine {
        match class {
            Class::Purges => self.purges,
            Class::Config => self.config,
            Class::Health => self.health,
        }
    }

    /// Whether any class uses this engine.
    pub fn has(self, engine: Engine) -> bool {
        [self.purges, self.config, self.health].contains(&engine)
    }

    /// Whether `class` uses AP while purges do not.
    pub fn exchanges_beside_purges(self, class: Class) -> bool {
        self.purges == Engine::Cp && self.of(class) == Engine::Ap
    }
}

/// Writes the shortest form.
impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [purges, config, health] = [self.purges, self.config, self.health].map(Engine::word);
        if *self == Self::all(self.purges) {
            return f.write_str(purges);
        }
        write!(f, "purges={purges},config={config},health={health}")
    }
}

impl FromStr for Consistency {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let engine = |word: &str| match word {
            "cp" => Some(Engine::Cp),
            "ap" => Some(Engine::Ap),
            _ => None,
        };
        if let Some(engine) = engine(text) {
            return Ok(Self::all(engine));
        }
        let mut classes = Self::default();
        let mut named = Vec::new();
        for one in text.split(',') {
            let (class, word) = one.split_once('=').unwrap_or((one, ""));
            let to = match class {
                "purges" => &mut classes.purges,
                "config" => &mut classes.config,
                "health" => &mut classes.health,
                _ => return Err(format!("{one:?}: {RULE}")),
            };
            *to = engine(word).ok_or_else(|| format!("{one:?}: {RULE}"))?;
            if named.contains(&class) {
                return Err(format!("{class} is named twice"));
            }
            named.push(class);
        }
        Ok(classes)
    }
}

const RULE: &str = "must be cp, ap, or classes such as purges=ap,config=cp,health=cp";

#[cfg(test)]
mod tests {
    use super::{Class, Consistency, Engine};

    #[test]
    fn mixed_engines_round_trip() {
        let rows = [
            ("cp", Ok("cp")),
            ("ap", Ok("ap")),
            ("purges=ap", Ok("purges=ap,config=cp,health=cp")),
            ("config=cp,purges=ap,health=ap", Ok("purges=ap,config=cp,health=ap")),
            ("purges=ap,config=ap", Ok("purges=ap,config=ap,health=cp")),
            ("purges=ap,config=ap,health=ap", Ok("ap")),
            ("config=ap", Ok("purges=cp,config=ap,health=cp")),
            ("purges=cp,health=ap", Ok("purges=cp,config=cp,health=ap")),
            ("purges=ap,purges=cp", Err("purges is named twice")),
            ("purges=up", Err("\"purges=up\": must be cp, ap, or classes")),
            ("purge=ap", Err("\"purge=ap\": must be")),
            ("purges", Err("\"purges\": must be")),
            ("", Err("\"\": must be")),
        ];
        for (text, want) in rows {
            match (text.parse::<Consistency>(), want) {
                (Ok(found), Ok(want)) => {
                    assert_eq!(found.to_string(), want, "{text}");
                    assert_eq!(want.parse(), Ok(found), "{text}");
                }
                (Err(rule), Err(want)) => assert!(rule.starts_with(want), "{text}: {rule}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
        assert!(!Consistency::all(Engine::Cp).has(Engine::Ap));
        let beside =
            |text: &str, class| text.parse::<Consistency>().unwrap().exchanges_beside_purges(class);
        assert!(beside("config=ap", Class::Config) && !beside("config=ap", Class::Health));
        assert!(!beside("ap", Class::Config));
    }
}
