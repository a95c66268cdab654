//! Edits of a site from its text to its stored value: secrets, comments, files and variables.

use std::path::Path;

use meridian_config::edge::site_json::{site_from_json, without_defaults};
use meridian_config::load::parse_site;
use meridian_config::preset::Preset;
use meridian_control_tls::redacted_sites::{redact, restore};
use serde_json::{Value, json};

use crate::sites::comments::Comments;
use crate::sites::draft::{Draft, OriginalSite};

const HEAD: &str = "name = 'shop'\norigin = 'http://127.0.0.1:1'\n";
const SECRETS: &str = r#"
origin = "s3://bucket"
s3 = { key = "id:hidden-1" }
function = { file = "a.js", secrets = { KEY = "hidden-2" } }
[[rule]]
when = { path = ["/a/*"] }
request_set = ["X-Key: hidden-3", "X-Real-IP: $client_ip"]
signed = { keys = ["hidden-4-0123456789012345678901234"] }
[[rule]]
when = { path = ["/b/*"] }
basic_auth = { users = { ann = "$apr1$hidden$0123456789012345678901" } }
[[rule]]
when = { path = ["/b/open"] }
basic_auth = {}
"#;

fn open_site(stored: &Value, comments: &Comments) -> OriginalSite {
    OriginalSite::new(&"shop".parse().unwrap(), stored.clone(), comments).unwrap()
}

fn create_site(text: &str) -> Draft {
    open_site(&Value::Null, &Comments::default()).parse_edit(text).unwrap()
}

fn describe_errors(original: &OriginalSite, text: &str) -> String {
    format!("{:?}", original.parse_edit(text).err().expect(text))
}

#[test]
fn an_unedited_text_is_the_stored_site() {
    let presets = Preset::ALL.map(|preset| format!("{HEAD}preset = '{}'", preset.name()));
    let odd = format!(
        "{HEAD}[[rule]]\nrespond = {{ status = 200, body = \"$${{A}} #\\n# $${{B}}\\r\\n'\" }}"
    );
    for text in presets.into_iter().chain([SECRETS.to_owned(), odd]) {
        let stored = create_site(&text).value;
        let mut redacted = stored.clone();
        redact(&mut redacted);
        for stored in [stored, redacted] {
            let original = open_site(&stored, &Comments::default());
            assert!(!original.text.contains("hidden") && !original.text.contains("sealed:"));
            let Draft { value, diff, .. } = original.parse_edit(&original.text).unwrap();
            assert_eq!((value, diff.as_str()), (stored, ""));
        }
    }
    assert_eq!(
        create_site(HEAD).value,
        without_defaults(&parse_site(HEAD, Path::new("")).unwrap().site)
    );
}

#[test]
fn a_saved_site_keeps_its_preset() {
    let own = "harmless_cookies = ['_gid', 'mine']\n[[rule]]\nwhen = { path = ['/a'] }\nttl = '7m'\n\
               [[rule]]\nname = 'preset-last-resort'\nlast_resort = '2h'\n";
    for name in Preset::ALL.map(Preset::name) {
        let mut stored = create_site(&format!("{HEAD}preset = '{name}'\n{own}")).value;
        let original = open_site(&stored, &Comments::default());
        let text = &original.text;
        assert!(text.contains(&format!("preset = \"{name}\"")), "{text}");
        assert!(text.matches("[[rule]]").count() == 2 && !text.contains("utm_"), "{text}");
        assert_eq!(original.parse_edit(text).unwrap().value, stored);

        // The preset would bring back a rule that this site does not have.
        stored["rule"].as_array_mut().unwrap().remove(0);
        assert!(!open_site(&stored, &Comments::default()).text.contains("preset = "));
    }
}

#[test]
fn a_secret_follows_its_rule_but_cannot_change_its_key() {
    let original = open_site(&create_site(SECRETS).value, &Comments::default());
    let insert = |text: &str| text.replacen("[[rule]]", "[[rule]]\nttl = '1s'\n[[rule]]", 1);
    assert_eq!(
        original.parse_edit(&insert(&original.text)).unwrap().value,
        create_site(&insert(SECRETS)).value
    );
    for (old, new) in [
        ("X-Key", "X-Echo"),
        ("request_set", "response_set"),
        ("Key: (", "Key: a("),
        ("Key: (secret ", "Key: (secret 0"),
    ] {
        let errors = describe_errors(&original, &original.text.replace(old, new));
        assert!(
            errors.contains("is not a stored secret") && errors.contains("line: Some"),
            "{errors}"
        );
    }
}

#[test]
fn removing_the_last_user_does_not_open_a_rule() {
    let stored = create_site(SECRETS).value;
    let mut redacted = stored.clone();
    redact(&mut redacted);
    let original = open_site(&redacted, &Comments::default());
    let (before, rest) = original.text.split_once("ann = ").unwrap();
    let mut value = original
        .parse_edit(&format!("{before}{}", &rest[rest.find('}').unwrap()..]))
        .unwrap()
        .value;
    restore(&mut value, &[stored]).unwrap();
    assert!(site_from_json("shop", &value).unwrap_err().to_string().contains("has no users"));
}

#[test]
fn a_text_reads_no_file_and_no_variable() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "/old,/from-the-file\n").unwrap();
    let fill = |text: &str| format!("{HEAD}{text}").replace("FILE", &format!("{:?}", file.path()));
    let original = open_site(&Value::Null, &Comments::default());
    for (text, want) in [
        ("[[rule]]\nredirects_file = FILE", "names a file"),
        ("[[rule]]\nbasic_auth.htpasswd_file = FILE", "names a file"),
        ("s3.key_file = FILE", "names a file"),
        ("client_certificates.roots = FILE", "names a file"),
        ("[[upstream]]\nname = 'u'\nurl = 'https://127.0.0.1:1'\ntls.roots = FILE", "names a file"),
        ("include = [FILE]", "unknown key"),
        ("affinity_cookie = '${CARGO_PKG_NAME}'", "no environment variables"),
    ] {
        let errors = describe_errors(&original, &fill(text));
        assert!(errors.contains(want) && !errors.contains("from-the-file"), "{errors}");
    }
    let local = parse_site(&fill("[[rule]]\nredirects_file = FILE"), Path::new("")).unwrap();
    assert!(
        json!(local.site).to_string().contains("from-the-file"),
        "the parser of commands reads it"
    );
}

#[test]
fn comments_stay_with_their_keys() {
    let text = r##"# The shop
name = "shop"
hosts = ["shop.example"] # not www
origin = "http://127.0.0.1:1"
preserve_host = true
upgrade = ["websocket"]

# Staff only
[[rule]] # since May
name = "staff"
when = { path = ["/staff/*"] }
response_set = [
  "X-Color: #fff", # white
  # "X-Old: 1",
  "X-New: 2",
]

# The end
"##;
    let Draft { mut value, mut comments, .. } =
        create_site(&format!("\u{feff}{}", text.replace('\n', "\r\n")));
    assert_eq!(open_site(&value, &comments).text, text);
    value["rule"][0]["response_set"] = json!([]);
    value["rule"][0]["bypass"] = json!(true);
    value["rule"].as_array_mut().unwrap().insert(0, json!({"ttl": "1s"}));
    comments.above.push("\nttl = '1d'".to_owned());
    let changed = open_site(&value, &comments).text;
    assert!(
        changed.contains(
            "# Staff only\n# white\n# \"X-Old: 1\",\n[[rule]] # since May\nname = \"staff\""
        ),
        "{changed}"
    );
    assert!(changed.ends_with("# The end\n# ttl = '1d'\n"), "{changed}");
}
