//! What signatures let through, and the test vectors.

use super::*;

const NOW: u64 = 1_800_000_000;
const OLD: &str = "0123456789abcdef0123456789abcdef";
const NEW: &str = "fedcba9876543210fedcba9876543210";

fn asked(path: &str) -> SignedRequest<'_> {
    let address = "192.0.2.7".parse().unwrap();
    let targets = vec![path.to_owned()].leak();
    SignedRequest {
        is_safe: true,
        targets,
        normalized: path,
        address,
        now: Duration::from_secs(NOW),
    }
}

fn check(text: &str, path: &str) -> Result<usize, SignatureError> {
    SigningKeys::new([NEW, OLD]).check(text, &asked(path), Duration::ZERO)
}

fn grant(path: &str) -> Grant<'_> {
    Grant { path, is_prefix: false, expires: NOW, address: None }
}

fn below(path: &str) -> Grant<'_> {
    Grant { is_prefix: true, ..grant(path) }
}

#[test]
fn a_signature_fits_one_path() {
    let text = sign(NEW, &grant("/film/1.mp4"));
    assert_eq!(check(&text, "/film/1.mp4"), Ok(1));
    for path in ["/film/2.mp4", "/film/1.mp4/", "//film/1.mp4", "/Film/1.mp4", "/film/1.mp4%00"] {
        assert_eq!(check(&text, path), Err(SignatureError::Invalid), "{path}");
    }
}

#[test]
fn every_key_counts_until_it_is_removed() {
    let text = sign(OLD, &grant("/a"));
    assert_eq!(check(&text, "/a"), Ok(2));
    let only_new = SigningKeys::new([NEW]);
    assert_eq!(only_new.check(&text, &asked("/a"), Duration::ZERO), Err(SignatureError::Invalid));
    assert_eq!(format!("{only_new:?}"), "1 keys");
}

#[test]
fn a_prefix_holds_for_every_reading_of_a_path() {
    let text = sign(NEW, &below("/film/1/"));
    for path in ["/film/1/", "/film/1/a.ts", "/film/1/a/b%2Fc", "/film/1//a"] {
        assert_eq!(check(&text, path), Ok(1), "{path}");
    }
    let others = [
        "/film/1",
        "/film/10/a",
        "/Film/1/a",
        "/film/1/..%2F2",
        "/film/1/..;/2",
        "/film/1/..\\2",
        "//film/1/a",
    ];
    for path in others {
        assert_eq!(check(&text, path), Err(SignatureError::OtherPath), "{path}");
    }
}

#[test]
fn a_signed_path_is_no_prefix() {
    // A site may sign paths that its users have named.
    for path in ["/u/7/*", "/u/7/~prefix=/", "/u/7/~mac=0"] {
        let text = sign(NEW, &grant(path));
        assert_eq!(check(&text, path), Ok(1), "{path}");
        let (claims, mac) = text.rsplit_once(MAC_PREFIX).unwrap();
        for forged in [
            format!("{claims}~prefix={path}{MAC_PREFIX}{mac}"),
            format!("{claims}~path={path}{MAC_PREFIX}{mac}"),
            format!("{claims}~prefix=/{MAC_PREFIX}{mac}"),
        ] {
            assert_eq!(check(&forged, "/u/8/x"), Err(SignatureError::Invalid), "{forged}");
        }
    }
}

#[test]
fn names_the_cause_only_to_the_holder_of_a_signature() {
    let late = Grant { expires: NOW - 1, ..grant("/a") };
    let elsewhere = Grant { address: Some("198.51.100.0/24"), ..grant("/a") };
    assert_eq!(check(&sign(NEW, &late), "/a"), Err(SignatureError::Expired));
    assert_eq!(check(&sign(NEW, &elsewhere), "/a"), Err(SignatureError::OtherAddress));
    for grant in [late, elsewhere] {
        assert_eq!(check(&sign("x", &grant), "/a"), Err(SignatureError::Invalid));
    }
    let here = Grant { address: Some("192.0.2.0/24"), ..grant("/a") };
    assert_eq!(check(&sign(NEW, &here), "/a"), Ok(1));
}

#[test]
fn one_of_several_signatures_is_enough() {
    let config = Config { keys: vec![NEW.to_owned()], ..Config::default() };
    let (rule, good) = (SignaturePolicy::new(&config).unwrap(), sign(NEW, &grant("/a")));
    let late = sign(NEW, &Grant { expires: 1, ..grant("/a") });
    let check = |texts: &[&str], is_safe| {
        let texts: Vec<String> = texts.iter().map(ToString::to_string).collect();
        rule.check(&texts, &SignedRequest { is_safe, ..asked("/a") })
    };
    assert_eq!(check(&[], true), Err(SignatureError::Unsigned));
    assert_eq!(check(&[&late, "x"], true), Err(SignatureError::Expired));
    assert_eq!(check(&["x", &late, &good], true), Ok(()));
    assert_eq!(check(&[&good], false), Err(SignatureError::Method), "a link must not delete");
    assert_eq!(check(&[&["x"; 8][..], &[&good]].concat(), true), Err(SignatureError::Invalid));
    assert!(SignaturePolicy::new(&Config::default()).is_none());
}

#[test]
fn clocks_may_differ_a_little() {
    let keys = SigningKeys::new([NEW]);
    let text = sign(NEW, &Grant { expires: NOW - 30, ..grant("/a") });
    assert_eq!(keys.check(&text, &asked("/a"), Duration::from_secs(30)), Ok(1));
    let less = Duration::from_secs(29);
    assert_eq!(keys.check(&text, &asked("/a"), less), Err(SignatureError::Expired));
    let endless = sign(NEW, &Grant { expires: u64::MAX, ..grant("/a") });
    assert_eq!(keys.check(&endless, &asked("/a"), Duration::MAX), Ok(1));
}

#[test]
fn no_changed_signature_counts() {
    for grant in [grant("/a/b"), below("/a/")] {
        let text = sign(NEW, &Grant { address: Some("192.0.2.7"), ..grant });
        assert_eq!(check(&text, "/a/b"), Ok(1));
        assert_eq!(check(&text.to_ascii_uppercase(), "/a/b"), Err(SignatureError::Invalid));
        for at in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[at] = if changed[at] == b'1' { b'2' } else { b'1' };
            let changed = String::from_utf8(changed).unwrap();
            assert!(check(&changed, "/a/b").is_err(), "{changed}");
            assert!(check(&text[..at], "/a/b").is_err(), "cut at {at}");
        }
    }
}

#[test]
fn frameworks_may_encode_the_signature() {
    let grant = Grant { address: Some("192.0.2.7"), ..below("/a%20b/") };
    let text = sign(NEW, &grant);
    let encoded = percent_encoding::utf8_percent_encode(&text, percent_encoding::NON_ALPHANUMERIC);
    assert_eq!(check(&text, "/a%20b/c"), Ok(1));
    assert_eq!(check(&encoded.to_string(), "/a%20b/c"), Ok(1));
}

#[test]
fn takes_signatures_out_of_queries() {
    let rows = [
        ("signature=x", Some(("x", None))),
        ("a=1&signature=x=y~z&b", Some(("x=y~z", Some("a=1&b")))),
        ("%73ignature=x&signature=y&c=", Some(("x", Some("c=")))),
        ("signature", Some(("", None))),
        ("&signature=x", Some(("x", Some("")))),
        ("a=signature&signatures=1", None),
        ("", None),
    ];
    for (query, want) in rows {
        let found = extract_from_query(query, "signature");
        let found = found.as_ref().map(|(text, rest)| (*text, rest.as_deref()));
        assert_eq!(found, want, "{query}");
    }
}

#[test]
fn takes_signatures_out_of_cookies() {
    type Taken = Option<(&'static [&'static str], &'static str)>;
    let rows: [(&str, Taken); 5] = [
        ("film=x", Some((&["x"], ""))),
        ("a=1; film=x=y; b=2", Some((&["x=y"], "a=1; b=2"))),
        ("film=\"x\";film=y;b", Some((&["x", "y"], "b"))),
        ("films=x; a=film", None),
        ("", None),
    ];
    for (line, want) in rows {
        let found = extract_from_cookies(line, "film");
        let found = found.as_ref().map(|(texts, rest)| (texts.as_slice(), rest.as_str()));
        assert_eq!(found, want, "{line}");
    }
}

/// The vectors that `deploy/manual/guides/authentication.md` gives to signers.
#[test]
fn signs_as_the_test_vectors_say() {
    for line in include_str!("../../vectors.csv").lines().skip(1) {
        let [secret, path, is_prefix, expires, address, want] =
            line.split(',').collect::<Vec<_>>().try_into().unwrap();
        let address = Some(address).filter(|address| !address.is_empty());
        let (is_prefix, expires) = (is_prefix == "yes", expires.parse().unwrap());
        assert_eq!(sign(secret, &Grant { path, is_prefix, expires, address }), want, "{line}");
    }
}
