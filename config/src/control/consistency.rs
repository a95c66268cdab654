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
pub enum DataClass {
    /// Purges, their change streams, and each edge's position in them.
    Purges,
    /// Configuration registers and seed orders.
    Config,
    /// Registered edges, and the region states that operators have set.
    Health,
}

impl Engine {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Cp => "cp",
            Self::Ap => "ap",
        }
    }
}

impl Consistency {
    /// Uses `engine` for every class.
    pub const fn all(engine: Engine) -> Self {
        Self { purges: engine, config: engine, health: engine }
    }

    /// The engine of a class.
    pub const fn engine(self, class: DataClass) -> Engine {
        match class {
            DataClass::Purges => self.purges,
            DataClass::Config => self.config,
            DataClass::Health => self.health,
        }
    }

    /// Whether any class uses this engine.
    pub fn uses(self, engine: Engine) -> bool {
        [self.purges, self.config, self.health].contains(&engine)
    }

    /// Whether `class` uses AP while purges do not.
    pub fn is_ap_with_cp_purges(self, class: DataClass) -> bool {
        self.purges == Engine::Cp && self.engine(class) == Engine::Ap
    }
}

/// Writes the shortest form.
impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [purges, config, health] = [self.purges, self.config, self.health].map(Engine::as_str);
        if *self == Self::all(self.purges) {
            return f.write_str(purges);
        }
        write!(f, "purges={purges},config={config},health={health}")
    }
}

impl FromStr for Consistency {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let engine = |name: &str| match name {
            "cp" => Some(Engine::Cp),
            "ap" => Some(Engine::Ap),
            _ => None,
        };
        if let Some(engine) = engine(text) {
            return Ok(Self::all(engine));
        }
        let mut classes = Self::default();
        let mut seen = Vec::new();
        for entry in text.split(',') {
            let (class, name) = entry.split_once('=').unwrap_or((entry, ""));
            let slot = match class {
                "purges" => &mut classes.purges,
                "config" => &mut classes.config,
                "health" => &mut classes.health,
                _ => return Err(format!("{entry:?}: {SYNTAX_ERROR}")),
            };
            *slot = engine(name).ok_or_else(|| format!("{entry:?}: {SYNTAX_ERROR}"))?;
            if seen.contains(&class) {
                return Err(format!("{class} is named twice"));
            }
            seen.push(class);
        }
        Ok(classes)
    }
}

const SYNTAX_ERROR: &str = "must be cp, ap, or classes such as purges=ap,config=cp,health=cp";

#[cfg(test)]
mod tests {
    use super::{Consistency, DataClass, Engine};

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
        assert!(!Consistency::all(Engine::Cp).uses(Engine::Ap));
        let beside =
            |text: &str, class| text.parse::<Consistency>().unwrap().is_ap_with_cp_purges(class);
        assert!(beside("config=ap", DataClass::Config) && !beside("config=ap", DataClass::Health));
        assert!(!beside("ap", DataClass::Config));
    }
}
