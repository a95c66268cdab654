//! Files with secrets: no user is lost, and no error quotes a secret.

#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

use std::fs;
use std::path::Path;

use meridian_config::edge::Site;
use meridian_config::edge::site_json::{site_from_json, stored_site_from_json};
use meridian_config::load::{load_any, load_site, parse_site};
use meridian_config::violation::{KeyPath, describe_toml_error, redact_error};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::json;

const HASH: &str = "$2y$05$QzQzQzQzQzQzQzQzQzQzQuVWu8RjbNovPZWAMRdd7iqaaG0mI53Uu";
/// Any part of it that an error could show has `Qz`, like [`HASH`].
const SECRET: &str = "QzQzQzQzQzQzQzQzQzQzQzQzQzQzQzQz";
const EDGE: &str = "name = 'e'\nregion = 'fra'\nlisten = '127.0.0.1:1'\nadmin = '127.0.0.1:2'\n";

/// How an editor saves text.
#[derive(Debug, Clone)]
pub(crate) struct SaveText {
    line_end: &'static str,
    mark: &'static str,
    is_utf16: bool,
}

impl SaveText {
    pub(crate) fn apply(&self, text: &str) -> Vec<u8> {
        let mark = if self.is_utf16 { "\u{feff}" } else { self.mark };
        let text = format!("{mark}{}", text.replace('\n', self.line_end));
        if self.is_utf16 {
            text.encode_utf16().flat_map(u16::to_le_bytes).collect()
        } else {
            text.into()
        }
    }
}

pub(crate) fn save_text() -> impl Strategy<Value = SaveText> {
    let line_end = select(vec!["\n", "\r\n", "\r", " \r\n", "\n\n"]);
    (line_end, select(vec!["", "\u{feff}"]), prop::bool::weighted(0.2))
        .prop_map(|(line_end, mark, is_utf16)| SaveText { line_end, mark, is_utf16 })
}

/// Loads a site with a file `secret` that has this `content`.
fn load_with_file(keys: &str, content: &[u8]) -> Result<Site, String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("site.toml");
    fs::write(dir.path().join("secret"), content).unwrap();
    fs::write(&file, keys).unwrap();
    let hide_dir = |text: String| text.replace(dir.path().to_str().unwrap(), "");
    load_site(&file).map(|file| file.site).map_err(|error| hide_dir(error.to_string()))
}

fn load_users(content: &[u8]) -> Result<Site, String> {
    load_with_file("origin = 'http://a'\n[[rule]]\nbasic_auth.htpasswd_file = 'secret'", content)
}

/// The errors for `content` as the file of a site, and as that of a node.
fn list_errors(content: &[u8]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.toml");
    fs::write(&file, content).unwrap();
    let errors = [load_site(&file).err(), load_any(&file).err()].into_iter().flatten();
    errors.map(|error| error.to_string()).collect::<String>().replace(file.to_str().unwrap(), "")
}

#[test]
fn errors_quote_no_misplaced_secret() {
    let site = |rest: &str| format!("origin = 'http://a'\n{rest}");
    let rule = |rest: &str| site(&format!("[[rule]]\n{rest}"));
    let edge = |rest: &str| format!("{EDGE}{rest}");
    let rows = [
        (site("s3.secret_key = '<S>'"), "s3.secret_key: unknown key"),
        (site("s3 = 'ID:<S>'"), "s3: must be a table"),
        (site("s3.key = 'a:${<S>'"), "no closing brace"),
        (site("s3.key = 'a:${<S>/}'"), "the name of a variable"),
        ("origin = 's3://a'\ns3.key_file = 'ID:<S>'".to_owned(), "write `key` instead"),
        ("origin = 's3://ID:<S>/a@media'".to_owned(), "'s3://…@media'"),
        ("origin = 'https://anna:<S>@a.example'".to_owned(), "no user or password"),
        ("origin = '//anna:<S>@a.example'".to_owned(), "write http://…@a.example"),
        (site("function.secret.A = '<S>'\nfunction.secrets = 'A=<S>'"), "must be a table"),
        (rule("signed = '<S>'"), "signed: must be a table"),
        (rule("signed.key = '<S>'"), "did you mean `keys`"),
        (rule("basic_auth = 'anna:<H>'"), "basic_auth: must be a table"),
        (rule("basic_auth.anna = '<H>'"), "unknown key"),
        (rule("basic_auth.users = { 'anna:<H>' = '' }"), "must be a user name"),
        (rule("basic_auth.htpasswd_file = 'anna:<H>'"), "must be a path"),
        (rule("request_set = ['Authorization Basic <S>:a']"), "must be a header name"),
        (rule("proxy_set_header = 'X-Key <S>'"), "use `request_set`"),
        (edge("token = '<S>'"), "token"),
        (edge("[[token]]\nsecret = '<S>'"), "token[0].secret: unknown key"),
        (
            edge("[[certificate]]\nchain = 'a'\nkey = '-----BEGIN PRIVATE KEY----- <S>'"),
            "not its content",
        ),
        ("AWS_SECRET_ACCESS_KEY='<S>'".to_owned(), "unknown key"),
    ];
    for (text, want) in rows {
        let errors = list_errors(text.replace("<S>", SECRET).replace("<H>", HASH).as_bytes());
        assert!(errors.contains(want) && !errors.contains("Qz"), "{text}: {errors}");
    }
}

#[test]
fn errors_of_libraries_lose_their_quotation() {
    let text = format!("a = 1\nkey = '{SECRET}' b");
    let error = describe_toml_error(&text, &text.parse::<toml::Table>().unwrap_err());
    assert!(error.ends_with("(line 2)") && !error.contains("Qz"), "{error}");
    let error = serde_json::from_value::<u8>(json!(format!("a\"{SECRET}"))).unwrap_err();
    assert_eq!(redact_error(&error), "invalid type: string, expected u8");
}

#[test]
fn says_which_users_it_understood() {
    let text =
        format!("anna:{HASH}:a note\n#ben:{HASH}\n\u{feff}cy:$apr1$a$bw9gEObk10asetVLiysIZ0");
    let site = load_users(text.as_bytes()).unwrap();
    let auth = site.rule[0].basic_auth.as_ref().unwrap();
    assert_eq!(auth.describe_users(), "2 users: 1 bcrypt, 1 MD5; 1 commented out");
}

#[test]
fn a_stored_site_with_joined_users_still_loads() {
    for users in [format!("anna:{HASH}:noteben:{HASH}"), format!("a:{HASH}\n\u{feff}a:{HASH}")] {
        let rule = json!({"name": "a", "basic_auth": {"htpasswd": users}});
        let site = json!({"default": true, "origins": ["a"], "rule": [rule]});
        assert!(site_from_json("shop", &site).is_err());
        let warnings = stored_site_from_json("shop", &site).unwrap().warnings(&KeyPath::root("f"));
        assert!(warnings.iter().any(|warning| warning.rule.starts_with("line ")), "{warnings:?}");
    }
    let text = format!("origin = 'http://a'\n[[rule]]\nbasic_auth.htpasswd = 'a:{HASH}b:{HASH}'");
    let error = parse_site(&text, Path::new("f")).unwrap_err().to_string();
    assert!(error.contains("line 1 has several hashes"), "{error}");
}

proptest! {
    /// Each file has one user. It may end in a comment, and lack its last line break.
    #[test]
    fn joined_files_lose_no_user_silently(
        files in prop::collection::vec((save_text(), "(:note|\n# note)?", prop::bool::weighted(0.8)), 2..4),
    ) {
        let format_file = |(number, (save, note, has_end)): (usize, &(SaveText, String, bool))| {
            save.apply(&format!("user{number}:{HASH}{note}{}", if *has_end { "\n" } else { "" }))
        };
        let content: Vec<u8> = files.iter().enumerate().flat_map(format_file).collect();
        let is_plain = files.iter().all(|(save, _, has_end)| *has_end && !save.is_utf16);
        match load_users(&content) {
            Ok(site) => {
                let users = site.rule[0].basic_auth.iter().flat_map(|auth| auth.list_users());
                let names: Vec<&str> = users.map(|(name, _)| name).collect();
                let want = &["user0", "user1", "user2"][..files.len()];
                let has_warning = !site.warnings(&KeyPath::root("f")).is_empty();
                prop_assert_eq!(names == want, !has_warning, "{:?}", names);
                prop_assert!(!is_plain || !has_warning);
            }
            Err(error) => prop_assert!(!is_plain && !error.contains("Qz"), "{}", error),
        }
    }

    #[test]
    fn errors_quote_no_damaged_file(
        at in any::<Index>(),
        damage in select(vec![&b"\xa0"[..], b"\xe9", b"\x93", b"\"", b"'", b"\\", b"\n", b"\0", b"${", b" ", b":"]),
    ) {
        let insert = |text: String| {
            let (before, after) = text.as_bytes().split_at(at.index(text.len() + 1));
            [before, damage, after].concat()
        };
        let site = format!(
            "origin = 's3://a'\ns3.key = \"ID:{SECRET}\"\n[[rule]]\nsigned.keys = ['{SECRET}']\n\
             request_set = [\"X-Key: {SECRET}\"]\nbasic_auth.users.anna = '{HASH}'"
        );
        let key = insert(format!("AWS_ACCESS_KEY_ID=ID\nAWS_SECRET_ACCESS_KEY={SECRET}\n"));
        let errors = [
            Some(list_errors(&insert(site))),
            load_with_file("origin = 's3://a'\ns3.key_file = 'secret'", &key).err(),
            load_users(&insert(format!("anna:{HASH}\n"))).err(),
        ];
        for error in errors.into_iter().flatten() {
            prop_assert!(!error.contains("Qz"), "{}", error);
        }
    }
}
