//! Properties of every release.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

use super::site::{Content, Options, Release, Site};
use super::version_assets;

/// Scripts that import each other, by number, and pages that load them.
#[derive(Debug, Clone)]
struct Web {
    scripts: Vec<BTreeSet<usize>>,
    pages: Vec<BTreeSet<usize>>,
}

impl Web {
    /// The site; only the script `changed` has other content.
    fn site(&self, changed: Option<usize>) -> Site {
        let script = |(number, imports): (usize, &BTreeSet<usize>)| {
            let imports: String =
                imports.iter().map(|to| format!("import '../{}/s.js';", to % 3)).collect();
            let imports = imports + &format!("f({number}, {})", changed == Some(number));
            (format!("/{number}/s.js"), Content::Text(imports))
        };
        let page = |(number, loads): (usize, &BTreeSet<usize>)| {
            let loads = loads.iter().map(|to| format!("<script src=/{to}/s.js></script>"));
            (format!("/p{number}.html"), Content::Text(loads.collect()))
        };
        let scripts = self.scripts.iter().enumerate().map(script);
        scripts.chain(self.pages.iter().enumerate().map(page)).collect()
    }

    /// `changed`, and all scripts that load it directly or indirectly.
    fn dependants(&self, changed: usize) -> BTreeSet<usize> {
        let mut found = BTreeSet::from([changed]);
        loop {
            let more = self
                .scripts
                .iter()
                .enumerate()
                .filter(|(_, imports)| imports.iter().any(|to| found.contains(&(to % 3))));
            let more: BTreeSet<usize> = more.map(|(number, _)| number).collect();
            if more.is_subset(&found) {
                return found;
            }
            found.extend(more);
        }
    }
}

fn web() -> impl Strategy<Value = Web> {
    let numbers = || btree_set(0..6_usize, 0..4);
    (vec(numbers(), 6), vec(numbers(), 0..4)).prop_map(|(scripts, pages)| Web { scripts, pages })
}

/// The versioned name of each file that has one.
fn names(release: &Release) -> BTreeMap<&str, &str> {
    let versions = release.files.iter().filter(|(_, file)| file.is_immutable);
    versions.map(|(name, file)| (file.source.as_str(), name.as_str())).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn references_lead_to_files_and_releases_are_reproducible(web in web()) {
        let site = web.site(None);
        let released = version_assets(&site, &Options::default());
        prop_assert_eq!(&released, &version_assets(&site, &Options::default()));
        let mut checked = 0;
        for (path, file) in &released.files {
            for piece in file.text.iter().flat_map(|text| text.split(['\'', '=', '>'])) {
                if piece.ends_with(".js") {
                    let target = format!("/{}", piece.trim_start_matches("../").trim_start_matches('/'));
                    let target = released.files.get(&target);
                    prop_assert!(target.is_some_and(|to| to.is_immutable), "{} {}", path, piece);
                    checked += 1;
                }
            }
        }
        prop_assert!(checked > 0 || released.report.rewritten == 0);
    }

    #[test]
    fn a_change_renames_only_dependent_files(web in web(), changed in 0..6_usize) {
        let (before, after) = (web.site(None), web.site(Some(changed)));
        let before = version_assets(&before, &Options::default());
        let after = version_assets(&after, &Options::default());
        let (old, new) = (names(&before), names(&after));
        let renamed = old.iter().filter(|(path, name)| new.get(*path) != Some(*name));
        let renamed: BTreeSet<String> = renamed.map(|(path, _)| (*path).to_owned()).collect();
        let want = web.dependants(changed).into_iter().map(|number| format!("/{number}/s.js"));
        prop_assert_eq!(renamed, want.collect());
        for (number, loads) in web.pages.iter().enumerate() {
            let path = format!("/p{number}.html");
            let is_other = before.files[&path] != after.files[&path];
            let is_to_be = loads.iter().any(|to| web.dependants(changed).contains(to));
            prop_assert_eq!(is_other, is_to_be, "{}", path);
        }
    }
}
