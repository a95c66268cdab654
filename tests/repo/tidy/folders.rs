//! The order of imports between the folders of a crate.
//!
//! A crate whose documentation promises an order (see [`PROMISE`]) lists its top-level modules in
//! that order, one per line. The test reads that list, so it cannot become outdated.

use std::collections::BTreeMap;

use crate::breach::Breach;
use crate::imports::dependencies;
use crate::modules::Crate;

const PROMISE: &str = "Each module only imports from those below it";

/// Whether the documentation of a crate promises an order.
pub(crate) fn has_order(of: &Crate<'_>) -> bool {
    let root = of.modules.get(&Vec::new());
    root.is_some_and(|root| root.source.text.replace("\n//! ", " ").contains(PROMISE))
}

/// Imports that violate the promised order, and modules missing from the list.
pub(crate) fn order(of: &Crate<'_>) -> Vec<Breach> {
    let root = of.modules.get(&Vec::new()).filter(|_| has_order(of));
    let Some(root) = root.map(|module| module.source) else { return Vec::new() };
    let listed =
        root.text.lines().filter_map(|line| line.strip_prefix("//! - [`")?.split('`').next());
    let place: BTreeMap<&str, usize> = listed.enumerate().map(|(at, name)| (name, at)).collect();
    let top = of.modules.iter().filter(|(path, module)| path.len() == 1 && !module.for_tests);
    let missing = top.filter(|(path, _)| !place.contains_key(path.concat().as_str()));
    let law = "the map of a crate lists each of its folders";
    let mut found: Vec<Breach> =
        missing.map(|(path, _)| Breach::new(&root.path, 1, path.concat(), law)).collect();
    for one in dependencies(of) {
        let at = |path: &[String]| path.first().and_then(|name| place.get(name.as_str()));
        if let (Some(from), Some(to)) = (at(one.from), at(one.to))
            && to < from
        {
            let law = "a folder imports only from folders below it in the map of its crate";
            found.push(Breach::new(&one.source.path, one.line, one.path, law));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::order;
    use crate::modules::Crate;
    use crate::source::Source;

    fn breaches(map: &str, files: &[(&str, &str)]) -> Vec<String> {
        let root = format!("{map}\nmod b; mod c;");
        let all = [&[("a/src/lib.rs", root.as_str())], files].concat();
        let sources: Vec<Source> = all.iter().map(|(path, text)| Source::new(path, text)).collect();
        let found = order(&Crate::from_root("a/src/lib.rs", &sources));
        found.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn rejects_imports_from_higher_folders() {
        let map = "//! A map. Each module only imports\n//! from those below it:\n//! - [`b`] one\n//! - [`c`] two";
        let down =
            [("a/src/b.rs", "mod d;"), ("a/src/b/d.rs", "use crate::c::C;"), ("a/src/c.rs", "")];
        assert_eq!(breaches(map, &down), [""; 0]);
        let up = [
            ("a/src/b.rs", "mod d;"),
            ("a/src/b/d.rs", ""),
            ("a/src/c.rs", "\nuse crate::b::d::D;"),
        ];
        let found = breaches(map, &up);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with("a/src/c.rs:2: crate::b::d::D: "), "{}", found[0]);
        assert_eq!(breaches("//! A map without an order.", &up), [""; 0]);
        let tested =
            [("a/src/b.rs", ""), ("a/src/c.rs", "#[cfg(test)] mod tests { use crate::b::B; }")];
        assert_eq!(breaches(map, &tested), [""; 0]);
    }

    #[test]
    fn rejects_unlisted_folders() {
        let map = "//! Each module only imports from those below it:\n//! - [`b`] one";
        let found = breaches(map, &[("a/src/b.rs", ""), ("a/src/c.rs", "")]);
        assert_eq!(found, ["a/src/lib.rs:1: c: the map of a crate lists each of its folders"]);
    }
}
