//! The laws of the workspace, as tests: its layout, its imports, and forbidden words. A failure
//! lists the file, line, violation and rule.
//!
//! - [`source`] one file or package; [`tree`] all of them
//! - [`modules`] maps files to modules and crates
//! - [`layout`] names, lengths, headers; [`functions`] their length
//! - [`parameters`] their names
//! - [`folders`] their order and size; [`imports`] blocks, roots and cycles; [`words`] forbidden
//!   words
//! - [`manifests`] shared versions and forbidden dependencies
//! - [`budgets`] what a build compiles
//!
//! Not here: anything that rustfmt and clippy check, and the rules of single roles, which have
//! their own tests. Each law has a negative control: a text that violates it and must be rejected.

#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

mod breach;

mod modules;
mod source;
mod tree;

mod budgets;
mod folders;
mod functions;
mod imports;
mod layout;
mod manifests;
mod parameters;
mod words;

#[cfg(test)]
mod workspace {
    use crate::breach::Breach;
    use crate::tree::Tree;
    use crate::{folders, functions, imports, layout, manifests, parameters, words};

    /// Fails with all violations, one per line.
    fn obeys(breaches: Vec<Breach>) {
        let reported: Vec<String> = breaches.iter().map(ToString::to_string).collect();
        assert!(reported.is_empty(), "{} breaches:\n{}", reported.len(), reported.join("\n"));
    }

    #[test]
    fn top_level_is_as_documented() {
        obeys(layout::top_level(&Tree::of_workspace().top));
    }

    #[test]
    fn files_have_good_names_lengths_and_headers() {
        let tree = Tree::of_workspace();
        assert!(tree.sources.len() > 50, "{} sources: is this the workspace?", tree.sources.len());
        obeys(tree.sources.iter().flat_map(layout::source).collect());
    }

    #[test]
    fn functions_are_short() {
        obeys(Tree::of_workspace().sources.iter().flat_map(functions::lengths).collect());
    }

    #[test]
    fn parameters_have_names() {
        obeys(Tree::of_workspace().sources.iter().flat_map(parameters::tuples).collect());
    }

    #[test]
    fn imports_are_in_three_blocks() {
        obeys(Tree::of_workspace().sources.iter().flat_map(imports::blocks).collect());
    }

    #[test]
    fn imports_have_no_cycles_and_name_the_defining_module() {
        let tree = Tree::of_workspace();
        obeys(tree.crates().iter().flat_map(imports::graph).collect());
    }

    #[test]
    fn folders_import_downwards_and_have_few_files() {
        let tree = Tree::of_workspace();
        let promising = tree.crates().iter().filter(|one| folders::has_order(one)).count();
        assert_eq!(promising, 2, "edge and control promise an order");
        let upwards = tree.crates().iter().flat_map(folders::order).collect::<Vec<_>>();
        obeys(upwards.into_iter().chain(folders::sizes(&tree.sources)).collect());
    }

    #[test]
    fn each_source_belongs_to_a_crate() {
        let tree = Tree::of_workspace();
        obeys(layout::orphans(&tree.sources, &tree.crates()));
    }

    #[test]
    fn no_forbidden_words() {
        let tree = Tree::of_workspace();
        let in_code = tree.sources.iter().flat_map(words::in_code);
        obeys(in_code.chain(tree.texts.iter().flat_map(words::in_text)).collect());
    }

    #[test]
    fn comments_use_plain_words() {
        obeys(Tree::of_workspace().sources.iter().flat_map(words::in_comments).collect());
    }

    #[test]
    fn packages_inherit_names_and_versions() {
        let tree = Tree::of_workspace();
        assert!(tree.packages.len() >= 8, "{} packages", tree.packages.len());
        let found = tree.packages.iter().flat_map(manifests::package);
        obeys(found.chain(manifests::unused(&tree.manifest, &tree.packages)).collect());
    }

    #[test]
    fn packages_have_no_forbidden_dependencies() {
        let tree = Tree::of_workspace();
        obeys(manifests::knowledge(&manifests::RESTRAINTS, &tree.lock));
    }
}
