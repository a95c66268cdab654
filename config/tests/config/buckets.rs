//! Buckets in sites, and their keys.

use std::path::Path;

use meridian_config::edge::s3_key::S3Key;
use meridian_config::edge::site_json::{site_from_json, stored_site_from_json};
use meridian_config::load::parse_site;
use meridian_config::text::read_all_text;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::json;

use crate::secrets::save_text;

/// The documented forms of a key. `<I>`, `<S>` and `<T>` are its ID, secret and token.
const FORMS: [&str; 13] = [
    "<I>:<S>",
    "<I>:<S>:<T>",
    "\"<I>:<S>\" ",
    "<I>\n\n<S>\n",
    "<I>\n<S>\n<T>",
    "\"<I>\"\n\"<S>\"",
    "#media\n<I>\n<S>",
    "# the key of media\n<I>\n; rotated in May\n<S>\n#end",
    "#media\n<I>:<S>\n#old",
    "[default]\naws_secret_access_key = <S>\naws_access_key_id = <I>\nregion = auto",
    "export AWS_ACCESS_KEY_ID='<I>'\nAWS_SECRET_ACCESS_KEY=\"<S>\"\nAWS_SESSION_TOKEN=",
    "SECRET_KEY=two words\nAWS_SESSION_TOKEN=<T>\nAWS_ACCESS_KEY_ID=<I>\nAWS_SECRET_ACCESS_KEY=<S>",
    "AWS_ACCESS_KEY_ID=<I>\nAWS_SECRET_ACCESS_KEY=<S>\nMINIO_ACCESS_KEY=a\nMINIO_SECRET_KEY=b",
];

/// Forms that only stored sites may have.
const STORED_FORMS: [&str; 16] = [
    "export AWS_ACCESS_KEY_ID='<I>'\nAWS_SECRET_ACCESS_KEY=\"<S>\" # new\nAWS_SESSION_TOKEN=",
    "[a]\nregion = auto\n[b]\naws_access_key_id = <I>\naws_secret_access_key = <S>",
    "#AWS_ACCESS_KEY_ID=old\nR2_ACCOUNT_ID=1\nR2_ACCESS_KEY_ID=<I>\nR2_SECRET_ACCESS_KEY=<S>",
    "S3_SECRET_KEY=<S>\nS3_ACCESS_KEY=<I>\nS3_BUCKET=media",
    "STRIPE_KEY=a\nSTRIPE_SECRET=b\nS3_KEY=<I>\nS3_SECRET=<S>",
    "B2_APPLICATION_KEY_ID=<I>\nB2_APPLICATION_KEY=<S>",
    "set AWS_ACCESS_KEY_ID=<I>\nSET \"AWS_SECRET_ACCESS_KEY=<S>\"",
    "$Env:AWS_ACCESS_KEY_ID=\"<I>\";\n$env:AWS_SECRET_ACCESS_KEY = '<S>'",
    "[media]\ntype = s3\naccess_key_id = <I>\nsecret_access_key = <S>",
    "environment:\n  - AWS_ACCESS_KEY_ID=<I>\n  - AWS_SECRET_ACCESS_KEY=<S>",
    "==== ACCESS KEY INFORMATION ====\nKey ID:     <I>\nKey name:   edge\nSecret key: <S>",
    r#"{"url":"http://a:9000","accessKey":"<I>","secretKey":"<S>","api":"s3v4"}"#,
    "{\n\"Credentials\": {\n\"SessionToken\": \"<T>\",\n\"SecretAccessKey\": \"<S>\", \"AccessKeyId\": \"<I>\"}}",
    "Access key ID,Secret access key\n<I>,<S>",
    "User name;Password;Secret access key;Access key ID\nedge;other;\"<S>\";<I>\n;;;",
    "AWSAccessKeyId=<I>\nAWSSecretKey=<S>",
];

/// Forms that are ambiguous or damaged, and what their error says.
const REFUSED: [(&str, &str); 19] = [
    ("", "ID:SECRET"),
    ("<I>:", "ID:SECRET"),
    ("media:<I>:<S>", "too short for a session token"),
    ("media\n<I>\n<S>", "too short for a session token"),
    ("[default]\n<I>\n<S>", "too short for a session token"),
    ("media\n<I>:<S>", "':' and several lines"),
    ("<I>:<S>\n<I>:<S>", "':' and several lines"),
    ("<I>:<S>\n<T>", "':' and several lines"),
    ("https://<I>:<S>@host", "ID:SECRET"),
    ("# media\nUSER=<I>\nPASSWORD=<S>", "in its ID"),
    ("<I>,\n<S>,", "in its ID"),
    ("<I>\n<S> (media)", "a space"),
    ("AWS_ACCESS_KEY_ID=<I>\nSECRET_KEY=<S>", "must have an access key ID and a secret"),
    ("AWS_ACCESS_KEY_ID=<I>\nAWS_SECRET_ACCESS_KEY=<S>\nAWS_ACCESS_KEY_ID=a", "only one key"),
    ("[a]\naws_access_key_id=<I>\n[b]\naws_secret_access_key=<S>", "only one key"),
    ("AWS_ACCESS_KEY_ID=<I>\nAWS_SECRET_ACCESS_KEY=${SECRET}", "a variable"),
    ("AWS_ACCESS_KEY_ID=<I>\nAWS_SECRET_ACCESS_KEY=<S>\nwrapped1", "line 3 is not NAME=VALUE"),
    ("AWS_ACCESS_KEY_ID=<I>\nAWS_SECRET_ACCESS_KEY='<S>';", "only the value"),
    ("kind: Secret\ndata:\n  accessKey: <I>\n  secretKey: <S>", "ID:SECRET"),
];

/// Keys in the forms of Amazon S3, R2 and Garage.
fn generate_key() -> impl Strategy<Value = (String, String, String)> {
    // Two slashes look like a comment, or after a colon like a URL.
    let token = "(//)?[A-Za-z0-9+/]{200,400}={0,2}";
    prop_oneof![
        ("AKIA[A-Z2-7]{16}", "[A-Za-z0-9+/]{40}|//[A-Za-z0-9+/]{38}", token),
        ("[0-9a-f]{32}|GK[0-9a-f]{24}", "[0-9a-f]{64}", token),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn reads_a_key_in_every_form((id, secret, token) in generate_key(), save in save_text()) {
        for form in FORMS {
            let text = form.replace("<I>", &id).replace("<S>", &secret).replace("<T>", &token);
            let text = read_all_text(save.apply(&text).as_slice(), 1 << 20).unwrap();
            let token = form.contains("<T>").then(|| token.clone().into());
            let want = S3Key { id: id.clone(), secret: secret.clone().into(), token };
            prop_assert_eq!(&text.parse(), &Ok(want), "{}", text);
        }
    }

    #[test]
    fn only_stored_sites_have_keys_in_former_forms((id, secret, token) in generate_key()) {
        for form in STORED_FORMS {
            let text = form.replace("<I>", &id).replace("<S>", &secret).replace("<T>", &token);
            prop_assert!(text.parse::<S3Key>().is_err(), "{}", form);
            let s3 = json!({"key": text});
            let upstream = json!({"name": "a", "url": "s3://a", "s3": s3});
            let site = json!({"default": true, "origins": ["a", "s3://b"], "s3": s3, "upstream": [upstream]});
            let site = stored_site_from_json("shop", &site).unwrap();
            let token = form.contains("<T>").then(|| token.clone().into());
            let want = Ok(S3Key { id: id.clone(), secret: secret.clone().into(), token });
            for s3 in [&site.s3, &site.upstream[0].s3] {
                prop_assert_eq!(&s3.as_ref().unwrap().read_key(), &want, "{}", form);
            }
        }
    }

    #[test]
    fn refuses_what_is_ambiguous_without_quoting_it((id, secret, token) in generate_key()) {
        for (form, want) in REFUSED {
            let text = form.replace("<I>", &id).replace("<S>", &secret).replace("<T>", &token);
            let error = text.parse::<S3Key>().err().unwrap_or_default();
            prop_assert!(error.contains(want), "{}: {}", form, error);
            prop_assert!(!error.contains(&secret[..8]) && !error.contains(&id[..8]), "{}", error);
        }
    }

    /// `up` and `site put` pass on a key as this text.
    #[test]
    fn any_key_survives_its_text(
        id in "[A-Za-z0-9:#_-]{1,40}",
        secret in "[A-Za-z0-9#;/][!-~]{0,62}[A-Za-z0-9=]",
        token in select(vec![None, Some(3), Some(300)]),
    ) {
        let token = token.map(|length| "t".repeat(length).into());
        let key = S3Key { id, secret: secret.into(), token };
        prop_assert_eq!(key.to_text().parse(), Ok(key));
    }
}

#[test]
fn reads_chosen_values_in_the_documented_order() {
    let hex = "0123456789abcdef".repeat(2);
    let rows = [("admin", "#1"), ("admin", "a:b=c"), ("accesskey", "secretkey"), ("a:b", &hex)];
    for (id, secret) in rows {
        let key: S3Key = format!("{id}\n{secret}\n").parse().unwrap();
        assert_eq!((&*key.id, &*key.secret), (id, secret));
    }
}

#[test]
fn a_stored_site_with_a_misread_key_loads_without_it() {
    let site = json!({"default": true, "origins": ["s3://b"], "s3": {"key": "b\nID\nhidden"}});
    assert!(site_from_json("shop", &site).is_err());
    assert!(stored_site_from_json("shop", &site).unwrap().s3.unwrap().read_key().is_err());
}

#[test]
fn names_what_is_wrong_without_the_key() {
    let site = |rest: &str| format!("origin = 's3://media'\ns3.key = 'ID:hidden'\n{rest}");
    let upstream = |rest: &str| {
        format!(
            "origin = 'a'\n[[upstream]]\nname = 'a'\nurl = 'http://a'\ns3.key = 'ID:hidden'\n{rest}"
        )
    };
    let rows = [
        ("origin = 's3://media'".to_owned(), "do not look for credentials"),
        ("origin = 's3://media'\ns3.key_file = 'absent'".to_owned(), "absent"),
        (site("").replace("ID:", ""), "ID:SECRET"),
        (site("").replace("media", "host:9000/media"), "s3://BUCKET"),
        (site("").replace("s3://", "http://"), "needs an s3:// URL"),
        (site("s3.prefix = 'a'"), "s3://BUCKET/PREFIX"),
        (site("s3.region = 'a/b'"), "us-east-1"),
        (site("s3.index = '..'"), "file name"),
        (site("s3.endpoint = 's3://a'"), "https://"),
        (site("[[rule]]\nforward_auth.url = 's3://media/a'"), "cannot be a bucket"),
        (upstream(""), "bucket name"),
        (upstream("s3.prefix = 'a/../b'"), "'..'"),
        (upstream("health.path = '/'"), "must name an object"),
    ];
    for (text, want) in rows {
        let error = parse_site(&text, Path::new("site.toml")).unwrap_err().to_string();
        assert!(error.contains(want) && !error.contains("hidden"), "{text}: {error}");
    }
}

#[test]
fn a_register_cannot_name_a_key_file() {
    let s3 = json!({"key_file": "key"});
    let upstream = json!({"name": "a", "url": "s3://a", "s3": s3});
    let site =
        json!({"default": true, "origins": ["a", "s3://b"], "s3": s3, "upstream": [upstream]});
    let error = site_from_json("shop", &site).unwrap_err().to_string();
    assert_eq!(error.matches("names a file").count(), 2, "{error}");
}
