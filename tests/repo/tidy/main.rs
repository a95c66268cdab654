//! The laws of the workspace, as tests: its layout, its imports, and unfinished code. A failure
//! lists the file, line, violation and rule.
//!
//! - [`source`] one file or package; [`tree`] all of them
//! - [`modules`] maps files to modules and crates
//! - [`layout`] names and headers; [`parameters`] of functions
//! - [`folders`] their order; [`imports`] blocks, roots and cycles; [`words`] unfinished code
//! - [`commands`] imports between them; [`platforms`] Linux-only code
//! - [`manifests`] shared versions and forbidden dependencies
//! - [`budgets`] what a build compiles; [`steps`] the step runner of `tests/run`
//!
//! Not here: anything that rustfmt and clippy check, and the rules of single roles, which have
//! their own tests. Each law has a negative control: a text that violates it and must be rejected.

mod breach;

mod modules;
mod source;
mod tree;

mod budgets;
mod commands;
mod folders;
mod imports;
mod layout;
mod manifests;
mod parameters;
mod platforms;
mod steps;
mod words;

#[cfg(test)]
mod workspace {
    use crate::modules::Crate;
    use crate::tree::Tree;
    use crate::{commands, folders, imports, layout, manifests, parameters, platforms, words};

    /// One test for all rules: parsing the workspace is most of the work, and nextest would repeat
    /// it in a process for each test.
    #[test]
    fn follows_all_rules() {
        let tree = Tree::of_workspace();
        let crates = tree.crates();
        assert!(tree.sources.len() > 50, "{} sources: is this the workspace?", tree.sources.len());
        assert!(tree.packages.len() >= 8, "{} packages", tree.packages.len());
        let ordered = crates.iter().filter(|one| folders::has_order(one)).count();
        assert_eq!(ordered, 4, "edge, its proxy and cache, and control promise an order");

        let mut breaches = layout::top_level(&tree.top);
        for source in &tree.sources {
            breaches.extend(layout::source(source));
            breaches.extend(parameters::tuples(source));
            breaches.extend(imports::blocks(source));
            breaches.extend(imports::console_users(source));
            breaches.extend(words::in_code(source));
        }
        for one in &crates {
            breaches.extend(imports::graph(one));
            breaches.extend(folders::order(one));
            breaches.extend(platforms::check_crate(one));
        }
        let program = Crate::from_root(commands::PROGRAM, &tree.sources);
        breaches.extend(commands::check_imports(&program));
        breaches.extend(layout::orphans(&tree.sources, &crates));
        breaches.extend(tree.texts.iter().flat_map(words::in_text));
        breaches.extend(tree.packages.iter().flat_map(manifests::package));
        breaches.extend(manifests::unused(&tree.manifest, &tree.packages));
        breaches.extend(manifests::knowledge(&manifests::RESTRAINTS, &tree.lock));

        let lines: Vec<String> = breaches.iter().map(ToString::to_string).collect();
        assert!(lines.is_empty(), "{} breaches:\n{}", lines.len(), lines.join("\n"));
    }
}
