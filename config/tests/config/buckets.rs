//! Buckets in sites, and their keys.

use std::path::Path;

use meridian_config::edge::s3_key::S3Key;
use meridian_config::edge::site_json::site_from_json;
use meridian_config::load::parse_site;
use serde_json::json;

#[test]
fn reads_keys_as_people_save_them() {
    let texts = [
        "ID:a/b+=",
        " ID\r\n\r\na/b+=\r\n",
        "[default]\naws_secret_access_key = a/b+=\naws_access_key_id = ID\nregion = auto",
        "# media\nexport AWS_ACCESS_KEY_ID='ID'\nAWS_SECRET_ACCESS_KEY=\"a/b+=\"\nAWS_SESSION_TOKEN=",
    ];
    for text in texts {
        let key: S3Key = text.parse().unwrap();
        assert_eq!((&*key.id, &*key.secret, &key.token), ("ID", "a/b+=", &None), "{text}");
        assert_eq!(key.to_text().parse(), Ok(key));
    }
    for text in
        ["", "ID", "ID:", "a\nb\nc\nd", "Access key ID,Secret access key\na,b", &texts[2].repeat(2)]
    {
        assert!(text.parse::<S3Key>().is_err(), "{text}");
    }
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
