//! Tests of synthetic objects.

use std::io::Write;

use meridian_config::units::ByteSize;
use tempfile::NamedTempFile;

use super::Trace;
use crate::body::Source;
use crate::representation::Lookup;
use crate::target::Target;

fn read(text: &str) -> Result<Trace, String> {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    let read = Trace::read(file.path(), Some(ByteSize::bytes(77)));
    read.map_err(|error| error.to_string().split_once("\": ").unwrap().1.to_owned())
}

fn size(trace: &Trace, uri: &str) -> Option<u64> {
    match trace.find(&Target::from_uri(&uri.parse().unwrap()), None) {
        Lookup::Found(representation) => Some(representation.length),
        _ => None,
    }
}

#[test]
fn finds_columns_by_name_and_keys_by_target() {
    let trace = read("t,size, key,x\n0,10,7,a\n1,20,/x?q=abc,b\n2,,/none,c\n3,30,7,d\n4\n");
    assert_eq!(trace.unwrap_err(), "line 6: the key is empty");

    let trace = read("t,size, key,x\n0,10,7,a\n1,20,/x?q=abc,b\n2,,/none,c\n3,30,7,d\n").unwrap();
    let rows = [
        ("/o/7", Some(10)), // the first of its sizes
        ("/x?q=abc", Some(20)),
        ("/x", None),
        ("/x?q=ab", None),
        ("/none", Some(77)),
        ("/none?once=5", Some(77)), // an unknown query is ignored
        ("/o/8", None),
    ];
    for (uri, want) in rows {
        assert_eq!(size(&trace, uri), want, "{uri}");
    }
    assert_eq!(trace.len(), 3);
}

#[test]
fn equivalent_targets_find_the_same_object() {
    let trace = read("key,size\n/b%3acables,1\n/%7euser,2\n/a%2Fb,3\n/plain,4\n").unwrap();
    let rows = [
        ("/b%3acables", Some(1)),
        ("/b%3Acables", Some(1)),
        ("/b:cables", None), // not equivalent (RFC 3986 §2.2)
        ("/~user", Some(2)),
        ("/%7Euser", Some(2)),
        ("/a%2fb", Some(3)),
        ("/a/b", None),
        ("/pl%61in", Some(4)),
    ];
    for (uri, want) in rows {
        assert_eq!(size(&trace, uri), want, "{uri}");
    }
}

#[test]
fn objects_without_a_size_get_the_default() {
    let trace = read("seq,key\n0,1\n1,2\n").unwrap();
    assert_eq!(size(&trace, "/o/2"), Some(77));
}

#[test]
fn names_the_line_and_rule_of_invalid_traces() {
    let rows = [
        ("", "line 1: the trace contains no request"),
        ("key,size\n", "line 1: the trace contains no request"),
        ("a,b\n1,2\n", "line 1: \"a,b\" is neither a header with a column \"key\""),
        ("key,size\nabc,1\n", "line 2: key \"abc\" must be a number or begin with '/'"),
        ("key,size\n1,x\n", "line 2: size \"x\" is not a whole number of bytes"),
    ];
    for (text, want) in rows {
        let error = read(text).unwrap_err();
        assert!(error.starts_with(want), "{text:?}: {error}");
    }
}

#[test]
fn serves_the_objects_of_a_log() {
    let lines =
        [("/a%20b", 200, "10"), ("/a%20b", 206, "4"), ("/new", 304, "-"), ("/gone", 404, "9")];
    let lines = lines.map(|(path, status, sent)| {
        format!("h - - [10/Oct/2000:13:55:36 -0700] \"GET {path} HTTP/1.1\" {status} {sent}\n")
    });
    let trace = read(&lines.concat()).unwrap();
    let rows = [("/a%20b", Some(10)), ("/new", Some(77)), ("/gone", None)];
    for (uri, want) in rows {
        assert_eq!(size(&trace, uri), want, "{uri}");
    }
}

#[test]
fn tags_depend_on_key_and_size() {
    let (one, other) = (read("key,size\n1,10\n11,0\n").unwrap(), read("key,size\n1,11\n").unwrap());
    let tag = |trace: &Trace, uri: &str| match trace
        .find(&Target::from_uri(&uri.parse().unwrap()), None)
    {
        Lookup::Found(found) => {
            assert!(matches!(found.source, Source::Generated(_)));
            found.validators.etag.unwrap()
        }
        _ => panic!("{uri} is there"),
    };
    assert!(!tag(&one, "/o/1").weak);
    assert_ne!(tag(&one, "/o/1"), tag(&other, "/o/1"));
    assert_ne!(tag(&one, "/o/1"), tag(&one, "/o/11"));
    assert_eq!(tag(&one, "/o/1"), tag(&read("key,size\n1,10\n").unwrap(), "/o/1"));
}

#[test]
fn objects_can_have_their_own_lifetime() {
    let trace = read("key,size,lifetime\n1,10,30\n2,10,\n3,10,99999999999\n").unwrap();
    for (uri, want) in [("/o/1", Some(30)), ("/o/2", None), ("/o/3", Some(u32::MAX))] {
        match trace.find(&Target::from_uri(&uri.parse().unwrap()), None) {
            Lookup::Found(found) => assert_eq!(found.ttl, want, "{uri}"),
            _ => panic!("{uri} is there"),
        }
    }
}
