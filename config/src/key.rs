//! The path of a value within a file: `site[0].origins[1]`.

use std::fmt;

/// One step from a table or array to an entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Step {
    /// Into a table, by name.
    Name(String),
    /// Into an array, by index from 0.
    Index(usize),
}

/// The path of a value. The empty path is the root table.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key(Vec<Step>);

impl Key {
    /// The key of `name` within the table at this key.
    pub(crate) fn name(&self, name: &str) -> Self {
        self.step(Step::Name(name.to_owned()))
    }

    /// The key of the element `index` of the array at this key.
    pub(crate) fn index(&self, index: usize) -> Self {
        self.step(Step::Index(index))
    }

    /// The key that `steps` lead to from this one.
    pub(crate) fn join(&self, steps: &[Step]) -> Self {
        Self([self.steps(), steps].concat())
    }

    fn step(&self, step: Step) -> Self {
        Self(self.0.iter().cloned().chain([step]).collect())
    }

    /// The steps from the file's root.
    pub(crate) fn steps(&self) -> &[Step] {
        &self.0
    }

    /// The names along this key, without the indexes.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|step| match step {
            Step::Name(name) => Some(name.as_str()),
            Step::Index(_) => None,
        })
    }

    /// The name of this key, if it is directly in the table at `table`.
    pub(crate) fn name_within(&self, table: &Self) -> Option<&str> {
        match self.0.split_last()? {
            (Step::Name(name), parent) if parent == table.0 => Some(name),
            _ => None,
        }
    }

    /// Whether this is an element of an array.
    pub(crate) fn is_element(&self) -> bool {
        matches!(self.0.last(), Some(Step::Index(_)))
    }

    /// Whether this equals `other`, is within it, or contains it.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.0.starts_with(&other.0) || other.0.starts_with(&self.0)
    }

    /// Whether this equals `other` or is within it.
    pub(crate) fn is_within(&self, other: &Self) -> bool {
        self.0.starts_with(&other.0)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, step) in self.0.iter().enumerate() {
            match step {
                Step::Index(index) => write!(f, "[{index}]")?,
                Step::Name(name) if position == 0 => f.write_str(&format_name(name))?,
                Step::Name(name) => write!(f, ".{}", format_name(name))?,
            }
        }
        Ok(())
    }
}

/// A name as written in TOML: bare if possible, else quoted.
fn format_name(name: &str) -> String {
    let bare = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'-';
    if !name.is_empty() && name.bytes().all(bare) { name.to_owned() } else { format!("{name:?}") }
}

#[cfg(test)]
mod tests {
    use super::Key;

    #[test]
    fn keys_are_shown_as_in_toml() {
        let key = Key::default().name("site").index(0).name("origins").index(1);
        assert_eq!(key.to_string(), "site[0].origins[1]");
        assert_eq!(Key::default().name("peers").name("a b.c").to_string(), r#"peers."a b.c""#);
        assert_eq!(Key::default().to_string(), "");
    }

    #[test]
    fn a_key_touches_its_parents_and_children() {
        let site = Key::default().name("site").index(0);
        assert!(site.overlaps(&site.name("name")) && site.name("name").overlaps(&site));
        assert!(!site.overlaps(&Key::default().name("site").index(1)));
        assert!(site.name("name").is_within(&site) && !site.is_within(&site.name("name")));
    }
}
