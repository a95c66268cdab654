//! Tests of a served folder, and attempts to leave it.

use std::fs;
use std::os::unix::fs::symlink;
use std::sync::Arc;

use tempfile::TempDir;

use super::{Directory, PathTarget, locate};
use crate::error::RunError;
use crate::metrics::Metrics;
use crate::representation::Lookup;
use crate::target::Target;

/// A folder to serve, next to files that must stay private.
fn site() -> TempDir {
    let dir = TempDir::new().unwrap();
    let at = |name: &str| dir.path().join(name);
    for folder in ["site/docs", "site/empty", "site/.git", "site/.well-known", "outside"] {
        fs::create_dir_all(at(folder)).unwrap();
    }
    for file in [
        "site/index.html",
        "site/a.css",
        "site/docs/index.html",
        "site/.git/config",
        "site/.htaccess",
        "site/.well-known/security.txt",
        "outside/secret",
    ] {
        fs::write(at(file), file).unwrap();
    }
    fs::write(at("site/server.crt"), "-----BEGIN PRIVATE KEY-----\nMC4CAQAw\n").unwrap();
    for (link, to) in [
        ("site/in", "docs"),
        ("site/in.css", "a.css"),
        ("site/out", "../outside"),
        ("site/out.txt", "../outside/secret"),
        ("site/git", ".git"),
        ("site/loop", "loop"),
        ("site/dangling", "nowhere"),
    ] {
        symlink(to, at(link)).unwrap();
    }
    symlink(at("outside/secret"), at("site/absolute")).unwrap();
    symlink(at("site/a.css"), at("site/absolute.css")).unwrap();
    dir
}

fn open(dir: &TempDir, name: &str) -> Result<Directory, RunError> {
    Directory::open(&dir.path().join(name), 10, Arc::new(Metrics::new()))
}

#[tokio::test]
async fn no_path_leaves_the_folder() {
    let dir = site();
    let folder = open(&dir, "site").unwrap();
    let rows = [
        ("/", "here"),
        ("/index.html", "here"),
        ("/a.css", "here"),
        ("/%61.css", "here"),
        ("/a.css/", "missing"),
        ("/a.css/b", "missing"),
        ("/docs", "elsewhere"),
        ("/docs/", "here"),
        ("/empty", "missing"),
        ("//docs//index.html", "elsewhere"),
        ("/empty/", "missing"),
        ("/in", "elsewhere"),
        ("/in/", "here"),
        ("/in.css", "here"),
        ("/absolute.css", "here"),
        ("/.well-known/security.txt", "here"),
        ("/.htaccess", "missing"),
        ("/server.crt", "missing"),
        ("/.git/config", "missing"),
        ("/git/config", "missing"),
        ("/out/secret", "missing"),
        ("/out/", "missing"),
        ("/out.txt", "missing"),
        ("/absolute", "missing"),
        ("/loop", "missing"),
        ("/dangling", "missing"),
        ("//outside/secret", "missing"),
        ("/../outside/secret", "missing"),
        ("/%2e%2e/outside/secret", "missing"),
        ("/..%2foutside/secret", "missing"),
        ("/..%5coutside/secret", "missing"),
        ("/%252e%252e/outside/secret", "missing"),
        ("/a.css%00.html", "missing"),
        ("/%2fetc/passwd", "missing"),
    ];
    // The second round finds the paths in the kernel's cache.
    for (uri, want) in rows.into_iter().chain(rows) {
        let got = match folder.find(&Target::from_uri(&uri.parse().unwrap())).await {
            Lookup::Found(_) => "here",
            Lookup::Redirect => "elsewhere",
            Lookup::Missing(None) => "missing",
            Lookup::Missing(Some(_)) => "missing with a page",
            Lookup::Failed(_) => "nothing",
        };
        assert_eq!(got, want, "{uri}");
    }
}

#[test]
fn overlong_names_are_not_found() {
    let dir = site();
    let target = Target::from_uri(&format!("/{}", "x".repeat(5_000)).parse().unwrap());
    let inside = target.relative_path().unwrap().unwrap();
    assert!(matches!(locate(&dir.path().join("site"), &inside.path), Ok(PathTarget::Missing)));
}

#[test]
fn refuses_unusable_folders_at_startup() {
    let dir = site();
    assert!(matches!(open(&dir, "nowhere").unwrap_err(), RunError::Directory { .. }));
    assert!(matches!(open(&dir, "site/a.css").unwrap_err(), RunError::NotADirectory { .. }));
}

#[tokio::test]
async fn reports_a_folder_that_disappears() {
    let dir = site();
    let folder = open(&dir, "site").unwrap();
    assert_eq!(folder.readiness_error().await, None);
    fs::remove_dir_all(dir.path().join("site")).unwrap();
    assert!(folder.readiness_error().await.unwrap().contains("cannot be read"));
}
