//! Complete sites and their releases.

use meridian_config::pattern::PathPattern;

use super::report::SkipReason;
use super::site::{Content, Options, Release, Site};
use super::version_assets;

/// A site of text files; the text `-` makes an opaque file.
fn site(files: &[(&str, &str)]) -> Site {
    let content = |text: &str| match text.strip_prefix('-') {
        Some(rest) => Content::Opaque([u8::try_from(rest.len()).unwrap(); 32]),
        None => Content::Text(text.to_owned()),
    };
    files.iter().map(|(path, text)| ((*path).to_owned(), content(text))).collect()
}

/// The versioned name of `path`.
fn name<'r>(release: &'r Release, path: &str) -> &'r str {
    let mut names = release
        .files
        .iter()
        .filter(|(name, file)| file.source == path && file.is_immutable && *name != path);
    names.next().unwrap_or_else(|| panic!("{path} has no versioned name")).0
}

fn text<'r>(release: &'r Release, path: &str) -> &'r str {
    release.files[path].text.as_deref().unwrap()
}

const SHOP: [(&str, &str); 9] = [
    (
        "/index.html",
        "<link rel=stylesheet href=css/app.css><script type=module src=/js/main.js></script>\
         <img src=img/a.png srcset='img/a.png 1x, img/b.png 2x'><a href=about.html>",
    ),
    ("/about.html", "<link rel=stylesheet href='css/app.css?x#y'>"),
    ("/plain.html", "<p>nothing"),
    ("/css/app.css", "@import 'base.css';a{b:url(../img/a.png)}"),
    ("/css/base.css", "c{d:e}"),
    ("/js/main.js", "import './part.js'; import('./part.js')"),
    ("/js/part.js", "import './main.js'"),
    ("/img/a.png", "-a"),
    ("/img/b.png", "-bb"),
];

#[test]
fn pages_use_versioned_names_but_keep_their_own() {
    let shop = version_assets(&site(&SHOP), &Options::default());
    let of = |path| name(&shop, path).trim_start_matches('/').to_owned();
    let (css, main) = (of("/css/app.css"), of("/js/main.js"));
    let (a, b) = (of("/img/a.png"), of("/img/b.png"));
    let want = format!(
        "<link rel=stylesheet href={css}><script type=module src=/{main}></script>\
         <img src={a} srcset='{a} 1x, {b} 2x'><a href=about.html>"
    );
    assert_eq!(text(&shop, "/index.html"), want);
    assert_eq!(text(&shop, "/about.html"), format!("<link rel=stylesheet href='{css}?x#y'>"));
    assert_eq!(shop.files["/plain.html"].text, None);
    assert_eq!(shop.files.len(), 9 + 6);
    assert_eq!(shop.report.left.len(), 0, "{:?}", shop.report);
    assert_eq!(shop.report.rewritten, 5 + 1 + 2 + 2 + 1);
}

#[test]
fn names_contain_the_hash_of_the_served_content() {
    use sha2::{Digest as _, Sha256};
    let shop = version_assets(&site(&SHOP), &Options::default());
    let css = text(&shop, "/css/app.css");
    let digest = Sha256::digest(css.as_bytes());
    let hash: String = digest.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(name(&shop, "/css/app.css"), format!("/css/app.{hash}.css"));
    assert_eq!(name(&shop, "/img/a.png"), "/img/a.01010101.png");
}

#[test]
fn cyclic_references_share_a_hash() {
    let shop = version_assets(&site(&SHOP), &Options::default());
    let hash = |path| name(&shop, path).split('.').nth(1).unwrap().to_owned();
    assert_eq!(hash("/js/main.js"), hash("/js/part.js"));
    let want = format!("import './main.{}.js'", hash("/js/main.js"));
    assert_eq!(text(&shop, "/js/part.js"), want);
}

#[test]
fn reports_unchanged_references_with_reasons() {
    let files = [
        (
            "/index.html",
            "<img src=gone.png><iframe src=a.html></iframe><a href=a.pdf></a><a href=b/>",
        ),
        (
            "/a.html",
            "<link rel=manifest href=m.json><script>navigator.serviceWorker.register('w.js')</script>",
        ),
        (
            "/b/index.html",
            "<script type=module>import 'lib'; import('./' + x); import './c.js'</script>",
        ),
        ("/b/c.js", "let = = 1"),
        ("/latin.html", "-"),
        ("/a.pdf", "-"),
        ("/m.json", "-"),
        ("/w.js", "importScripts('b/c.js')"),
    ];
    let released = version_assets(&site(&files), &Options::default());
    let told: Vec<(&str, &str, String)> = released
        .report
        .left
        .iter()
        .map(|left| {
            let token = match &left.why {
                SkipReason::Unreadable(_) => "unreadable".to_owned(),
                why => format!("{why:?}"),
            };
            (&*left.file, left.reference.as_deref().unwrap_or_default(), token)
        })
        .collect();
    let want = [
        ("/a.html", "m.json", "KeepsName"),
        ("/a.html", "w.js", "KeepsName"),
        ("/b/c.js", "", "unreadable"),
        ("/b/index.html", "'./' + x", "Computed"),
        ("/b/index.html", "lib", "Bare"),
        ("/index.html", "a.html", "KeepsName"),
        ("/index.html", "a.pdf", "Link"),
        ("/index.html", "gone.png", "Missing"),
        ("/latin.html", "", "unreadable"),
    ];
    assert_eq!(told, want.map(|(file, reference, why)| (file, reference, why.to_owned())));
    for path in ["/m.json", "/w.js", "/a.html"] {
        let names = released.files.values().filter(|file| file.source == path).count();
        assert_eq!(names, 1, "{path} keeps its name");
    }
    assert!(text(&released, "/w.js").starts_with("importScripts('b/c."));
}

#[test]
fn names_with_a_version_stay_unchanged() {
    let files = [
        ("/index.html", "<script src=/assets/app-x1.js></script><img src=logo.svg>"),
        ("/assets/app-x1.js", "import './b-x2.js'"),
        ("/assets/b-x2.js", "new URL('/logo.svg', import.meta.url)"),
        ("/logo.svg", "<svg/>"),
    ];
    let pattern: PathPattern = "/assets/*".parse().unwrap();
    let keep: PathPattern = "*.svg".parse().unwrap();
    let options = Options { integrity: false, keep: vec![keep], hashed: vec![pattern] };
    let released = version_assets(&site(&files), &options);
    assert_eq!(released.files.len(), 4);
    assert!(released.files.values().all(|file| file.text.is_none()));
    let immutable = released.files.iter().filter(|(_, file)| file.is_immutable);
    let immutable: Vec<&str> = immutable.map(|(path, _)| path.as_str()).collect();
    assert_eq!(immutable, ["/assets/app-x1.js", "/assets/b-x2.js"]);
}
