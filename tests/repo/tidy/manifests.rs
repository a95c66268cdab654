//! Manifests: package names, shared versions, and forbidden dependencies.

use std::collections::{BTreeMap, BTreeSet};

use toml::{Table, Value};

use crate::breach::Breach;
use crate::source::Package;

/// Forbidden direct and indirect dependencies of a package, including its tests, with the reason.
pub(crate) type Restraint = (&'static str, &'static [&'static str], &'static str);

const SIBLINGS: &str = "what two commands share is in deploy/tools/support";

/// The rules that are the purpose of these packages.
pub(crate) const RESTRAINTS: [Restraint; 28] = [
    (
        "meridian-support",
        &["meridian-console", "meridian-demo", "meridian-tune", "meridian-up"],
        "what commands share knows none of them",
    ),
    ("meridian-demo", &["meridian-console", "meridian-tune", "meridian-up"], SIBLINGS),
    ("meridian-tune", &["meridian-console", "meridian-demo", "meridian-up"], SIBLINGS),
    ("meridian-up", &["meridian-console", "meridian-demo", "meridian-tune"], SIBLINGS),
    (
        "meridian-edge-http2",
        &["tokio", "hyper", "h2", "meridian-config"],
        "a protocol takes bytes, and gives bytes",
    ),
    (
        "meridian-edge-semantics",
        &["tokio", "hyper", "meridian-config"],
        "HTTP semantics cannot await, and take their policy as a value",
    ),
    (
        "meridian-edge-access",
        &["tokio", "hyper", "meridian-edge-semantics"],
        "access is decided without waiting, from values",
    ),
    (
        "meridian-edge-url",
        &["tokio", "hyper", "meridian-edge-semantics"],
        "nodes that do not cache need it to find the owner of a URL",
    ),
    (
        "meridian-edge-disk",
        &["tokio", "hyper", "http", "meridian-config"],
        "a disk blocks, and keeps bytes without knowing what they say",
    ),
    (
        "meridian-edge-function",
        &["hyper", "meridian-config", "meridian-edge-semantics"],
        "a function is called with values, and asks its host for the rest",
    ),
    (
        "meridian-console",
        &["meridian-edge-base", "meridian-control", "meridian-origin"],
        "the console knows nodes by their APIs",
    ),
    (
        "meridian-report",
        &["meridian-console", "meridian-edge-base", "meridian-control", "meridian-origin"],
        "reports know nodes by their APIs, and not who shows them",
    ),
    ("meridian-config", &["tokio", "hyper"], "configuration is text and values"),
    (
        "meridian-control-wire",
        &["tokio", "hyper", "redb"],
        "what crosses the network knows neither servers nor storage",
    ),
    (
        "meridian-control-node",
        &[
            "meridian-edge-http",
            "meridian-edge-semantics",
            "meridian-control",
            "meridian-control-wire",
            "meridian-origin",
            "redb",
        ],
        "every process that listens needs it: it knows no edges, caching, purges or storage",
    ),
    (
        "meridian-edge-http",
        &["meridian-edge-semantics", "meridian-control-wire"],
        "every node serves HTTP: the stack knows neither caching nor APIs",
    ),
    (
        "meridian-edge-cache",
        &["meridian-edge-upstream", "meridian-edge-function"],
        "the cache stores responses, and does not know where they come from",
    ),
    (
        "meridian-edge-upstream",
        &["meridian-edge-function"],
        "upstreams do not run the code of sites",
    ),
    (
        "meridian-edge-site",
        &["meridian-edge-function"],
        "a cache key does not depend on running code",
    ),
    ("meridian-control-steering", &["openraft", "redb"], "front doors steer without replication"),
    (
        "meridian-edge",
        &["meridian-control-replication", "meridian-origin"],
        "an edge does not know how control replicas agree, nor what is behind an upstream",
    ),
    (
        "meridian-control",
        &["meridian-edge-base", "meridian-edge-semantics", "meridian-origin"],
        "the control plane does not know HTTP caching",
    ),
    (
        "meridian-edge-front",
        &["meridian-edge-base", "meridian-edge-semantics", "openraft", "redb"],
        "a front door neither caches nor replicates",
    ),
    (
        "meridian-origin",
        &["meridian-edge-base", "meridian-control"],
        "an origin does not know edges; what HTTP demands of both is in edge/semantics",
    ),
    (
        "meridian-origin-release",
        &["tokio", "hyper", "http"],
        "a release is made of values: whoever sends it knows networks",
    ),
    ("meridian-origin-trace", &["tokio", "hyper"], "a trace is a file: it knows no networks"),
    (
        "meridian-links",
        &["meridian-edge-base", "meridian-control", "meridian-control-wire", "meridian-origin"],
        "a link carries bytes and does not know what they say",
    ),
    (
        "meridian-tests",
        &["meridian-edge-base", "meridian-control", "meridian-origin"],
        "tests know what a person outside may rely on, not the nodes' insides",
    ),
];

/// Checks the name of a package, and that it inherits shared settings.
pub(crate) fn package(package: &Package) -> Vec<Breach> {
    let path = format!("{}/Cargo.toml", package.folder);
    let mut found = Vec::new();
    let mut breach = |what: String, law| found.push(Breach::new(&path, 0, what, law));
    let about = package.manifest.get("package").and_then(Value::as_table);
    let name = about.and_then(|about| about.get("name")).and_then(Value::as_str);
    let want = match package.folder.as_str() {
        "deploy" => "meridian".to_owned(), // the only program
        folder => {
            let within = folder.strip_prefix("deploy/tools/").unwrap_or(folder);
            format!("meridian-{}", within.replace('/', "-"))
        }
    };
    if name != Some(&want) {
        let law = "a package is named after its path";
        breach(format!("is named {}, not {want}", name.unwrap_or("nothing")), law);
    }
    let inherits = |value: Option<&Value>| {
        value.and_then(|value| value.get("workspace")).and_then(Value::as_bool) == Some(true)
    };
    for key in ["version", "edition", "rust-version", "publish"] {
        if !inherits(about.and_then(|about| about.get(key))) {
            breach(format!("has a {key} of its own"), "what packages share stands in the root");
        }
    }
    // That package exists to have unused dependencies.
    if !inherits(package.manifest.get("lints")) && package.folder != "deploy/tools/features" {
        breach("has lints of its own".to_owned(), "lints stand in the root");
    }
    for (name, dependency) in dependencies(&package.manifest) {
        if !inherits(Some(dependency)) {
            breach(format!("{name} has a version of its own"), "versions stand in the root");
        }
        if dependency.get("features").is_some() {
            let law =
                "features stand in the root, or another selection of packages compiles it again";
            breach(format!("{name} has features of its own"), law);
        }
    }
    found
}

/// Unused dependencies of the root manifest.
pub(crate) fn unused(root: &Table, packages: &[Package]) -> Vec<Breach> {
    let used: BTreeSet<&str> = packages
        .iter()
        .flat_map(|package| dependencies(&package.manifest))
        .map(|(name, _)| name)
        .collect();
    let offered = root.get("workspace").and_then(|workspace| workspace.get("dependencies"));
    let offered = offered.and_then(Value::as_table).into_iter().flatten();
    let left = offered.filter(|(name, _)| !used.contains(name.as_str()));
    let law = "the root names what some package uses";
    left.map(|(name, _)| Breach::new("Cargo.toml", 0, format!("nobody uses {name}"), law)).collect()
}

/// All dependencies of a manifest, of all kinds and platforms.
fn dependencies(manifest: &Table) -> Vec<(&str, &Value)> {
    let platforms = manifest.get("target").and_then(Value::as_table).into_iter().flatten();
    let tables = platforms.filter_map(|(_, table)| table.as_table()).chain([manifest]);
    let kinds = ["dependencies", "dev-dependencies", "build-dependencies"];
    let lists = tables.flat_map(|table| kinds.map(|kind| table.get(kind)));
    let entries = lists.flatten().filter_map(Value::as_table).flatten();
    entries.map(|(name, value)| (name.as_str(), value)).collect()
}

/// Packages in the lock file with forbidden dependencies.
pub(crate) fn knowledge(restraints: &[Restraint], lock: &Table) -> Vec<Breach> {
    let packages = lock.get("package").and_then(Value::as_array).into_iter().flatten();
    let mut needs: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for package in packages {
        let Some(name) = package.get("name").and_then(Value::as_str) else { continue };
        let list = package.get("dependencies").and_then(Value::as_array).into_iter().flatten();
        let list = list.filter_map(Value::as_str).filter_map(|need| need.split(' ').next());
        needs.entry(name).or_default().extend(list); // merges all versions of a package
    }
    needs.remove("js-sys"); // only builds for WebAssembly have it
    let mut found = Vec::new();
    for (package, forbidden, law) in restraints {
        if !needs.contains_key(package) {
            found.push(Breach::new("Cargo.lock", 0, format!("{package} is not there"), law));
        }
        for target in *forbidden {
            if let Some(way) = way(package, target, &needs) {
                found.push(Breach::new("Cargo.lock", 0, way.join(" -> "), law));
            }
        }
    }
    found
}

/// The shortest path from a package to another.
fn way<'n>(
    from: &'n str,
    to: &str,
    needs: &BTreeMap<&'n str, BTreeSet<&'n str>>,
) -> Option<Vec<&'n str>> {
    let mut seen = BTreeSet::from([from]);
    let mut ways = vec![vec![from]];
    while !ways.is_empty() {
        let mut longer = Vec::new();
        for way in ways {
            let here = way.last().copied()?;
            if here == to {
                return Some(way);
            }
            for next in needs.get(here).into_iter().flatten().filter(|next| seen.insert(next)) {
                longer.push([way.as_slice(), &[*next]].concat());
            }
        }
        ways = longer;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::{knowledge, package, unused};
    use crate::source::Package;

    const GOOD: &str = "
        [package]
        name = 'meridian-a-b'
        version.workspace = true
        edition.workspace = true
        rust-version.workspace = true
        publish.workspace = true
        [lints]
        workspace = true
        [dependencies]
        bytes = { workspace = true }
        [dev-dependencies]
        tokio = { workspace = true, optional = true }
    ";

    fn found(text: &str) -> Vec<String> {
        let package_of = Package { folder: "a/b".to_owned(), manifest: text.parse().unwrap() };
        package(&package_of).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn rejects_manifests_with_own_versions() {
        assert_eq!(found(GOOD), [""; 0]);
        let rows = [
            ("meridian-a-b", "meridian-b", "is named meridian-b, not meridian-a-b"),
            ("version.workspace = true", "version = '1.0.0'", "has a version of its own"),
            ("edition.workspace = true", "", "has a edition of its own"),
            ("[lints]", "[lint]", "has lints of its own"),
            ("bytes = { workspace = true }", "bytes = '1'", "bytes has a version of its own"),
            ("tokio = { workspace = true,", "tokio = { version = '1',", "tokio has a version"),
            ("optional = true", "features = ['rt']", "tokio has features of its own"),
        ];
        for (good, bad, want) in rows {
            let found = found(&GOOD.replacen(good, bad, 1));
            assert!(found.iter().any(|reported| reported.contains(want)), "{bad}: {found:?}");
        }
        let platform = format!("{GOOD}\n[target.'cfg(unix)'.dependencies]\nrustix = '1'");
        assert_eq!(found(&platform).len(), 1);
    }

    #[test]
    fn rejects_unused_dependencies() {
        let root = "workspace.dependencies = { bytes = '1', tokio = '1', moka = '1' }";
        let packages = [Package { folder: "a/b".to_owned(), manifest: GOOD.parse().unwrap() }];
        let found = unused(&root.parse().unwrap(), &packages);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].what, "nobody uses moka");
    }

    #[test]
    fn rejects_forbidden_dependencies() {
        let lock = "
            [[package]]
            name = 'rules'
            dependencies = ['http', 'proptest 1.0.0']
            [[package]]
            name = 'proptest'
            dependencies = ['tokio']
            [[package]]
            name = 'http'
        ";
        let lock = lock.parse().unwrap();
        assert_eq!(knowledge(&[("rules", &["hyper"], "law")], &lock), []);
        let found = knowledge(&[("rules", &["hyper", "tokio"], "law")], &lock);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].to_string(), "Cargo.lock: rules -> proptest -> tokio: law");
        assert_eq!(knowledge(&[("gone", &["hyper"], "law")], &lock).len(), 1);
    }
}
