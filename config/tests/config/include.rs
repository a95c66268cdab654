//! `include`: order, paths, errors and limits.

#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use meridian_config::edge::Edge;
use meridian_config::include::Fingerprint;
use meridian_config::load::{load, load_any};
use tempfile::TempDir;

/// Six lines.
const HEAD: &str = "name = 'e'\nregion = 'fra'\nlisten = '127.0.0.1:1'\nadmin = '127.0.0.1:2'\n\
                    peers = { o = 'o:1' }\norigin = [{ name = 'o' }]\n";

/// Four lines.
fn site(name: &str) -> String {
    format!("[[site]]\nname = '{name}'\nhosts = ['{name}.example']\norigins = ['o']\n")
}

struct Folder(TempDir);

impl Folder {
    /// With an `edge.toml` that ends with `main`.
    fn new(main: &str, files: &[(&str, &str)]) -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        folder.write("edge.toml", format!("{HEAD}{main}"));
        files.iter().for_each(|(name, text)| folder.write(name, text));
        folder
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), content).unwrap();
    }

    fn load(&self) -> Edge {
        load(&self.path("edge.toml")).unwrap()
    }

    /// As `meridian check` reports them, without the directory.
    fn list_errors(&self) -> String {
        let found = load_any(&self.path("edge.toml")).unwrap_err().to_string();
        found.replace(&format!("{}/", self.0.path().display()), "")
    }
}

#[test]
fn reads_files_in_order() {
    let folder = Folder::new(
        &format!(
            "include = ['z.toml', 'sites/*.toml', 'teams/*/site.toml', '*.none']\n{}",
            site("main")
        ),
        &[
            ("z.toml", &format!("include = ['more/n.toml']\n{}", site("z"))),
            ("more/n.toml", &site("nested")),
            ("sites/b.toml", &site("b")),
            ("sites/a.toml", &(site("a2") + &site("a1"))),
            ("sites/empty.toml", ""),
            ("sites/.#a.toml", "the lock file of an editor"),
            ("sites/a.toml~", "its backup"),
            ("sites/folder.toml/x", ""),
            ("teams/x/site.toml", &site("x")),
            ("teams/y/other", ""),
            ("teams/README", ""),
        ],
    );
    let names: Vec<_> = folder.load().site.iter().map(|site| site.name.to_string()).collect();
    assert_eq!(names, ["main", "z", "nested", "a2", "a1", "b", "x"]);
}

#[test]
fn paths_start_at_the_file_that_has_them() {
    let inner = format!(
        "peers = {{ p = 'p:1', q = 'q:1' }}\n\
         origin = [{{ name = 'p', tls = {{ roots = 'ca.pem' }} }}, {{ name = 'q', tls = {{}} }}]\n\
         certificate = [{{ chain = 'c.pem', key = '/k.pem' }}]\n\
         token = [{{ name = 'inner', scopes = ['read'], file = 't' }}]\n\
         {}function = {{ file = 'f.js' }}",
        site("a")
    );
    let folder = Folder::new(
        "include = ['a/outer.toml']\ntls = { listen = '127.0.0.1:3' }\n\
         token = [{ name = 'main', scopes = ['read'], file = 't' }]",
        &[("a/outer.toml", "include = ['b/*.toml']"), ("a/b/inner.toml", &inner)],
    );
    let edge = folder.load();
    let roots = |index: usize| edge.origin[index].tls.as_ref().unwrap().roots_file();
    assert_eq!((roots(1), roots(2)), (Some(&*folder.path("a/b/ca.pem")), None));
    assert_eq!(edge.certificate[0].chain, folder.path("a/b/c.pem"));
    assert_eq!(edge.certificate[0].key, PathBuf::from("/k.pem"));
    assert_eq!(
        [&edge.token[0].file, &edge.token[1].file],
        [&folder.path("t"), &folder.path("a/b/t")]
    );
    assert_eq!(edge.site[0].function.as_ref().unwrap().file, Some(folder.path("a/b/f.js")));
}

#[test]
fn reads_encodings_and_variables_as_in_the_main_file() {
    let folder = Folder::new("include = ['s/*']", &[]);
    folder
        .write("s/1", format!("\u{feff}{}", site("${MERIDIAN_UNSET:-bom}").replace('\n', "\r\n")));
    let wide = format!("\u{feff}{}", site("wide"));
    folder.write("s/2", wide.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    let names: Vec<_> = folder.load().site.iter().map(|site| site.name.to_string()).collect();
    assert_eq!(names, ["bom", "wide"]);
    folder.write("s/3", b"\n# \xff");
    assert!(folder.list_errors().starts_with("s/3: line 2: "), "{}", folder.list_errors());
}

#[test]
fn errors_name_the_included_file_and_line() {
    let b = site("b");
    let rows = [
        (
            format!("{b}{}hsts = '999d'", site("c")),
            "site[1].hsts = '999d': must be at most 730d (line 9)",
        ),
        (format!("{b}hots = []"), "site[0].hots = []: unknown key; did you mean `hosts`? (line 5)"),
        (
            "\n[[site]]\nname = 'b'\nhosts = ['b']".into(),
            "site[0].origins = [] (default): must name at least one origin",
        ),
        (
            b.replace("'b'", "'a'"),
            "site[0].name = 'a': duplicates the entry at line 1 of a.toml (line 2)",
        ),
        (
            b.replace("'b'", "'m'"),
            "site[0].name = 'm': duplicates the entry at line 8 of edge.toml (line 2)",
        ),
        (
            b.replace("b.ex", "a.ex"),
            "site[0].hosts[0] = 'a.example': already belongs to site a (line 3)",
        ),
        ("[peers]\no = 'x:1'".into(), "peers.o: is already set in the main file (line 2)"),
        ("[peers]\np = 'x'".into(), "peers.p = 'x': must be host:port"),
        ("\n[cache]".into(), "cache: cannot be in an included file, which may have: site, "),
        ("[site]".into(), "site: must be an array of tables: write [[site]] (line 1)"),
        ("peers = []".into(), "peers: must be a table (line 1)"),
        ("\nsite = ".into(), "is not valid TOML: "),
        ("a = '${MERIDIAN_UNSET}'".into(), "${MERIDIAN_UNSET}: this variable is not set (line 1)"),
        ("a = 'sealed:1:x'".into(), "contains a value that the control plane has encrypted"),
        (
            "include = ['b.toml']".into(),
            "include[0] = 'b.toml': makes b.toml include itself (line 1)",
        ),
        (
            "include = ['edge.toml']".into(),
            "include[0] = 'edge.toml': makes edge.toml include itself",
        ),
        ("include = ['link']".into(), "include[0] = 'link': link is already included (line 1)"),
        ("\ninclude = ['none']".into(), "include[0] = 'none': cannot read none: No such file"),
        ("include = ['none/*']".into(), "include[0] = 'none/*': cannot list the directory none: "),
        ("include = ['dang*']".into(), "include[0] = 'dang*': cannot read dangling: No such file"),
        ("include = ['s']".into(), "include[0] = 's': s is not a regular file"),
        ("include = ['s/**']".into(), "include[0] = 's/**': supports only the wildcard *"),
        ("include = [1]".into(), "include[0] = 1: must be a path"),
        ("include = 'x'".into(), "include = 'x': must be an array of paths"),
    ];
    let main = format!("include = ['a.toml', 'b.toml']\n{}", site("m"));
    let folder = Folder::new(&main, &[("a.toml", &site("a")), ("s/x", "")]);
    symlink("a.toml", folder.path("link")).unwrap();
    symlink("none", folder.path("dangling")).unwrap();
    for (text, want) in rows {
        folder.write("b.toml", &text);
        let found = folder.list_errors();
        assert!(found.starts_with(&format!("b.toml: {want}")), "{text}\n{found}");
        assert_eq!(found.lines().count(), 1, "{found}");
    }
}

#[test]
fn reports_the_errors_of_all_files_in_order() {
    let bad = |name: &str| site(name) + "hsts = 1";
    let main = format!("include = ['s/*']\n{}", bad("m"));
    let folder = Folder::new(&main, &[("s/b", &bad("b")), ("s/a", &format!("\n\n{}", bad("a")))]);
    let found = folder.list_errors();
    let files: Vec<_> = found.lines().map(|line| line.split_once(".hsts").unwrap().0).collect();
    assert_eq!(files, ["edge.toml: site[0]", "s/a: site[0]", "s/b: site[0]"]);
}

#[test]
fn depth_and_total_size_are_bounded() {
    let folder = Folder::new("include = ['1']", &[("8", "")]);
    (1..8).for_each(|n| folder.write(&n.to_string(), format!("include = ['{}']", n + 1)));
    folder.load();
    folder.write("8", "include = ['9']");
    folder.write("9", "");
    assert!(folder.list_errors().contains("more than 8 levels"), "{}", folder.list_errors());

    let half = "#".repeat(16 << 20);
    let folder = Folder::new("include = ['s/*']", &[("s/a", &half), ("s/b", &half)]);
    assert!(folder.list_errors().contains("together must be at most 32MiB"));
}

#[test]
fn the_fingerprint_changes_with_any_included_file() {
    let folder = Folder::new("include = ['s/*.toml']", &[("s/a.toml", ""), ("t/n", "")]);
    let take = |last| Fingerprint::from_file(&folder.path("edge.toml"), last).unwrap();
    let mut last = take(None);
    let steps = [
        ("s/notes.txt", "x", false),
        ("s/b.toml", "", true),
        ("t/n", "#", false),
        ("s/a.toml", "include = ['../t/*']", true),
        ("t/n", "##", true),
        ("t/m", "", true),
    ];
    for (name, text, changes) in steps {
        folder.write(name, text);
        let now = take(Some(last.clone()));
        assert_eq!((now != last, &now), (changes, &take(None)), "{name}");
        last = now;
    }
    fs::remove_file(folder.path("s/b.toml")).unwrap();
    assert_ne!(take(Some(last.clone())), last);
}
