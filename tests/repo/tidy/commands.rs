//! Commands are siblings: few import another, and no two import each other.

use std::collections::BTreeMap;

use crate::breach::Breach;
use crate::imports::dependencies;
use crate::modules::Crate;

pub(crate) const PROGRAM: &str = "deploy/src/main.rs";
const MAX_IMPORTS: usize = 20;
const CRATES: [&str; 3] = ["demo", "tune", "up"];
const LAW: &str = "what two commands share is in deploy/tools/support";

fn find_command(module: &[String]) -> Option<&str> {
    match module {
        [folder, name, ..] if folder == "commands" => Some(name),
        _ => None,
    }
}

/// A file for each pair of an importing and an imported command.
fn list_imports<'p>(program: &'p Crate<'_>) -> BTreeMap<(&'p str, &'p str), &'p str> {
    let mut imports = BTreeMap::new();
    for one in dependencies(program) {
        if let (Some(from), Some(to)) = (find_command(one.from), find_command(one.to))
            && from != to
        {
            imports.insert((from, to), one.source.path.as_str());
        }
    }
    for (path, module) in &program.modules {
        let is_named = |name: &&str| module.source.text.contains(&format!("meridian_{name}::"));
        let Some(from) = find_command(path) else { continue };
        for to in CRATES.into_iter().filter(is_named) {
            imports.insert((from, to), module.source.path.as_str());
        }
    }
    imports
}

pub(crate) fn check_imports(program: &Crate<'_>) -> Vec<Breach> {
    let imports = list_imports(program);
    let mut found = Vec::new();
    for (&(from, to), file) in &imports {
        if imports.contains_key(&(to, from)) {
            found.push(Breach::new(file, 0, format!("{from} and {to} import each other"), LAW));
        }
    }
    if imports.len() > MAX_IMPORTS {
        let what =
            format!("more than {MAX_IMPORTS} imports between commands: {:?}", imports.keys());
        found.push(Breach::new(PROGRAM, 0, what, LAW));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{PROGRAM, check_imports};
    use crate::modules::Crate;
    use crate::source::Source;

    /// The commands are called `c0`, `c1`, and so on.
    fn count_breaches(commands: &[&str]) -> usize {
        let list: String = (0..commands.len()).map(|index| format!("mod c{index};")).collect();
        let mut sources = vec![
            Source::new(PROGRAM, "mod commands;"),
            Source::new("deploy/src/commands.rs", &list),
        ];
        for (index, text) in commands.iter().enumerate() {
            sources.push(Source::new(&format!("deploy/src/commands/c{index}.rs"), text));
        }
        check_imports(&Crate::from_root(PROGRAM, &sources)).len()
    }

    #[test]
    fn rejects_mutual_imports_and_too_many() {
        let (first, second) = ("use crate::commands::c0::a;", "use crate::commands::c1::a;");
        assert_eq!(count_breaches(&["", first]), 0);
        assert_eq!(count_breaches(&[second, first]), 2);
        assert_eq!(count_breaches(&[first; 21]), 0);
        assert_eq!(count_breaches(&[first; 22]), 1);
        assert_eq!(count_breaches(&["use meridian_up::a;"; 21]), 1);
    }
}
