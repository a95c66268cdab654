//! The signers that `deploy/manual/guides/authentication.md` shows for other languages, with its test vectors, in each language that
//! this machine has.

use std::path::Path;

use tokio::process::Command;

/// A language of the page: its program, what a file with the signer is called, and a line that prints a signature.
struct Language {
    name: &'static str,
    program: &'static str,
    file: &'static str,
    line: fn(&Vector<'_>) -> String,
}

struct Vector<'v> {
    key: &'v str,
    path: &'v str,
    is_prefix: bool,
    expires: &'v str,
    address: &'v str,
}

const LANGUAGES: [Language; 3] = [
    Language {
        name: "python",
        program: "python3",
        file: "sign.py",
        line: |Vector { key, path, is_prefix, expires, address }| {
            let prefix = if *is_prefix { "True" } else { "False" };
            format!("print(sign('{key}', '{path}', {expires}, '{address}', {prefix}))")
        },
    },
    Language {
        name: "js",
        program: "node",
        file: "sign.mjs",
        line: |Vector { key, path, is_prefix, expires, address }| {
            format!("console.log(sign('{key}', '{path}', {expires}, '{address}', {is_prefix}))")
        },
    },
    Language {
        name: "sh",
        program: "bash",
        file: "sign.sh",
        line: |Vector { key, path, is_prefix, expires, address }| {
            let prefix = if *is_prefix { "yes" } else { "" };
            format!("sign '{key}' '{path}' {expires} '{address}' '{prefix}'")
        },
    },
];

/// The first block of code in this language that has a signer.
fn signer(page: &str, language: &str) -> String {
    let fence = format!("```{language}\n");
    let blocks = page.split(&fence).skip(1).filter_map(|rest| rest.split("```").next());
    let mut signers = blocks.filter(|block| block.contains("sign(") && block.contains("expires="));
    signers.next().expect("the page has a signer in this language").to_owned()
}

async fn is_installed(program: &str, argument: &str) -> bool {
    Command::new(program).arg(argument).output().await.is_ok_and(|ended| ended.status.success())
}

#[tokio::test]
async fn signers_of_other_languages_agree() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let page =
        std::fs::read_to_string(root.join("deploy/manual/guides/authentication.md")).unwrap();
    let vectors = std::fs::read_to_string(root.join("edge/access/vectors.csv")).unwrap();
    let home = tempfile::tempdir().unwrap();
    for Language { name, program, file, line } in LANGUAGES {
        let needs_openssl = name == "sh" && !is_installed("openssl", "version").await;
        if needs_openssl || !is_installed(program, "--version").await {
            eprintln!("skipped: the signer in {name}, {program} is not installed");
            continue;
        }
        let (mut text, mut want) = (signer(&page, name), String::new());
        for row in vectors.lines().skip(1) {
            let [key, path, prefix, expires, address, signature] =
                row.split(',').collect::<Vec<_>>().try_into().unwrap();
            let vector = Vector { key, path, is_prefix: prefix == "yes", expires, address };
            text.push_str(&format!("{}\n", line(&vector)));
            want.push_str(&format!("{signature}\n"));
        }
        std::fs::write(home.path().join(file), text).unwrap();
        let ended = Command::new(program).arg(home.path().join(file)).output().await.unwrap();
        let stderr = String::from_utf8_lossy(&ended.stderr);
        assert_eq!(String::from_utf8_lossy(&ended.stdout), want, "{name}: {stderr}");
    }
}
