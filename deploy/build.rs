//! Records the commit that the program is built from, and lists the pages of the manual to embed.
//!
//! Only release builds query Git: a development build would otherwise be linked again after each commit.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-env-changed=MERIDIAN_COMMIT");
    println!("cargo::rerun-if-changed=build.rs");
    let is_for_use = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = env::var("MERIDIAN_COMMIT").ok().or_else(|| is_for_use.then(commit).flatten());
    let commit = commit.map(|commit| format!(" ({})", commit.trim())).unwrap_or_default();
    println!("cargo::rustc-env=MERIDIAN_BUILT_FROM={commit}");
    if !is_for_use && env::var("TARGET").is_ok_and(|target| target.ends_with("-linux-gnu")) {
        // At a fixed address, the thousands of processes of the tests start without relocations.
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
    write_page_list()
}

/// Writes the array that `manual::page` includes. The pages stay plain text, which costs no compile time.
fn write_page_list() -> io::Result<()> {
    println!("cargo::rerun-if-changed=manual");
    let mut pages = Vec::new();
    find_pages(Path::new("manual"), &mut pages)?;
    pages.sort(); // the order of a directory differs between machines, and builds must be reproducible
    let entries = pages.iter().map(|page| {
        let path = page.strip_prefix("manual").unwrap_or(page).with_extension("");
        let file = Path::new("/").join(page);
        format!(
            "Page {{ path: {path:?}, text: include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {file:?})) }},\n"
        )
    });
    let out = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(Path::new(&out).join("pages.rs"), format!("&[\n{}]\n", entries.collect::<String>()))
}

fn find_pages(directory: &Path, pages: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            find_pages(&path, pages)?;
        } else if path.is_file() && path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
    Ok(())
}

/// The commit and its date. `None`: this is not a checkout, or there is no Git.
fn commit() -> Option<String> {
    // A source archive may be unpacked inside another project's checkout.
    let top = git(&["rev-parse", "--show-toplevel"])?;
    let is_ours = Path::new(&top).canonicalize().ok()? == Path::new("..").canonicalize().ok()?;
    if !is_ours {
        return None;
    }
    let moves = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    println!("cargo::rerun-if-changed={moves}");
    git(&["log", "-1", "--abbrev=8", "--format=%h %cs"])
}

fn git(words: &[&str]) -> Option<String> {
    let said = Command::new("git").args(words).output().ok()?;
    let text = String::from_utf8(said.stdout).ok()?;
    said.status.success().then(|| text.trim().to_owned()).filter(|text| !text.is_empty())
}
