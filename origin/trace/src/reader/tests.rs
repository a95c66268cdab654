//! Tests of the formats, as people save them.

use std::fmt::Write as _;
use std::io::{Cursor, Read, Write};
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;

use super::{Reader, SkippedLines};
use crate::error::TraceError;
use crate::row::Row;

fn open(bytes: impl Into<Vec<u8>>) -> Result<Reader, TraceError> {
    Reader::new(Cursor::new(bytes.into()), Path::new("t.csv"), None)
}

/// All rows, and what was left out.
fn all(bytes: impl Into<Vec<u8>>) -> Result<(Vec<Row>, SkippedLines), String> {
    let mut reader = open(bytes).map_err(|error| error.to_string())?;
    let mut rows = Vec::new();
    while let Some(row) = reader.next_row().map_err(|error| error.to_string())? {
        rows.push(row);
    }
    Ok((rows, reader.skipped().clone()))
}

fn rows(bytes: impl Into<Vec<u8>>) -> Vec<Row> {
    all(bytes).unwrap().0
}

fn error(bytes: impl Into<Vec<u8>>) -> String {
    all(bytes).unwrap_err()
}

/// Path, client and length of each row.
fn brief(rows: &[Row]) -> Vec<String> {
    let text = |row: &Row| {
        let client = row.client.as_deref().unwrap_or("-");
        let size = row.size.or(row.sent).map_or("-".to_owned(), |size| size.to_string());
        format!("{} {client} {size}", row.path)
    };
    rows.iter().map(text).collect()
}

const TRACE: &str = "t,client,region,key,size,agent\n0,7,fra,/a?b=1,1713,bot\n1.5,8,iad,42,,\n";

#[test]
fn tables_read_alike_however_they_are_saved() {
    let want = rows(TRACE);
    assert_eq!(brief(&want), ["/a?b=1 7 1713", "/o/42 8 -"]);
    assert_eq!((want[1].time.clone(), want[1].region.as_deref()), (Ok(1.5), Some("iad")));
    let quoted: String =
        TRACE.lines().map(|line| format!("\"{}\"\n", line.replace(',', "\",\""))).collect();
    let wide = |bytes: fn(u16) -> [u8; 2]| {
        format!("\u{feff}{TRACE}").encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
    };
    let forms: [(&str, Vec<u8>); 19] = [
        ("semicolons", TRACE.replace(',', ";").replace("1.5", "1,5").into()),
        ("tabs", TRACE.replace(',', "\t").into()),
        ("bars", TRACE.replace(',', " | ").into()),
        ("quotes", quoted.into()),
        (
            "names",
            TRACE.replace("t,client,region,key,size", "T, Client ,REGION,Key,Size (bytes)").into(),
        ),
        ("regions", TRACE.replace("fra", "Frankfurt").replace("iad", " IAD ").into()),
        ("crlf", TRACE.replace('\n', "\r\n").into()),
        ("cr", TRACE.replace('\n', "\r").into()),
        ("blank lines", TRACE.replace('\n', "\n\n  \n").into()),
        ("a title", format!("Requests of July; all regions\n\n{TRACE}").into()),
        ("a title row", format!("Requests,,,,,\n,,,,,\n{TRACE}").into()),
        ("its separator", format!("sep=,\n{TRACE}").into()),
        ("rows of separators", format!("{TRACE},,,,,\n").into()),
        ("a last separator", TRACE.replace('\n', ",\n").into()),
        (
            "a joined file",
            TRACE.replacen("\n1.5", "\nt,client,region,key,size,agent\n1.5", 1).into(),
        ),
        ("no last line end", TRACE.trim_end().into()),
        ("decimals", TRACE.replace("1713", "1713.0").into()),
        ("utf-16, little end first", wide(u16::to_le_bytes)),
        ("utf-16, big end first", wide(u16::to_be_bytes)),
    ];
    for (form, bytes) in forms {
        assert_eq!(rows(bytes), want, "{form}");
    }
}

#[test]
fn quotes_may_hold_separators_and_line_breaks() {
    let found = rows("key,note,size\n\"/a,1\",\"two\nlines, \"\"quoted\"\"\",5\n/b,5\" wide,6\n");
    assert_eq!(brief(&found), ["/a,1 - 5", "/b - 6"]);
    let open = "key,note\n/a,\"never closed\n".to_owned() + &"/b,\n".repeat(40);
    assert!(error(open).starts_with("t.csv:17: a quote (\") that opens in the last 16 lines"));
    assert!(error("key\n\"/a\n").contains("in the last 1 lines is not closed"));
}

#[test]
fn probes_do_not_count_as_skipped_requests() {
    let lines = ["OPTIONS *", "GET /a", "OPTIONS /a"].map(|request| {
        format!("::1 - - [10/Oct/2000:13:55:36 +0000] \"{request} HTTP/1.1\" 200 9\n")
    });
    let (found, skipped) = all(lines.concat()).unwrap();
    assert_eq!((found.len(), skipped.ignored), (1, 1));
}

#[test]
fn clear_tables_need_no_header() {
    let tables = [
        ("/a\n/b?x=1\n", "/a - -|/b?x=1 - -"),
        ("5\n7\n5\n", "/o/5 - -|/o/7 - -|/o/5 - -"),
        ("10.0.0.1;/a\n::1;/b\n", "/a 10.0.0.1 -|/b ::1 -"),
        ("2026-01-31T12:00:00Z,10.0.0.1,/a\n", "/a 10.0.0.1 -"),
    ];
    for (text, want) in tables {
        assert_eq!(brief(&rows(text)).join("|"), want, "{text:?}");
    }
    let unclear = [
        ("/a,5\n/b,6\n", "t.csv:1: \"/a,5\" does not say", "such as key,size"),
        (
            "\n0;7;/a;5;200\n",
            "t.csv:2: \"0;7;/a;5;200\" does not say",
            "such as t;other;key;size;other",
        ),
        ("/a 1713\n/b 5\n", "t.csv:1: \"/a 1713\" has spaces between", "such as key,size"),
        ("5,6\n", "t.csv:1: \"5,6\" is neither a header with a column \"key\"", "--help"),
        ("size\n5\n", "t.csv:1: \"size\" is neither", "known log"),
        ("Dear reader,\nhello", "t.csv:1: \"Dear reader,\" is neither", "known log"),
    ];
    for (text, start, end) in unclear {
        let found = error(text);
        assert!(found.starts_with(start) && found.contains(end), "{text:?}: {found}");
    }
}

#[test]
fn errors_name_line_value_and_remedy() {
    let tables = [
        (
            "key,size\n1,2\n1,2,3\n",
            "t.csv:3: 3 fields where the header has 2: put quotes around a value with a ',' in it",
        ),
        ("key,size\n1,-2\n", "t.csv:2: size \"-2\" is not a whole number of bytes, such as 1713"),
        (
            "key;size\n1;1.713\n",
            "t.csv:2: size \"1.713\" is not a whole number of bytes, such as 1713",
        ),
        (
            "key,lifetime\n1,1h\n",
            "t.csv:2: lifetime \"1h\" is not a whole number of seconds, such as 1713",
        ),
        ("key,size\n1,2\n,2\n", "t.csv:3: the key is empty"),
        ("key\nimg/a\n", "t.csv:2: key \"img/a\" must be a number or begin with '/'"),
        (
            "key\nimg/a\nb\n1\n",
            "t.csv:2: key \"img/a\" must be a number or begin with '/' (unreadable lines: 2)",
        ),
        ("key\n/a b\n", "t.csv:2: key \"/a b\" is not a path: write a space in it as %20"),
    ];
    for (text, want) in tables {
        assert_eq!(error(text), want, "{text:?}");
    }
    let latin = error(b"key\n/caf\xe9\n".to_vec());
    assert_eq!(latin, "t.csv:2: key \"/caf\u{fffd}\" is not UTF-8: save the file as UTF-8");
    let packed = [
        (&b"PK\x03\x04\x14"[..], "CSV"),
        (b"\xfd7zXZ\0", "`xz -d`"),
        (b"(\xb5/\xfd\x04", "`zstd -d`"),
    ];
    for (bytes, remedy) in packed {
        assert!(error(bytes).contains(remedy), "{bytes:?}: {}", error(bytes));
    }
}

#[test]
fn only_the_pace_of_a_trace_needs_its_times() {
    let tables = [
        ("key,t\n1,0.5\n", Ok(0.5)),
        ("key,time\n1,10.10.2000 20:55:36\n", Ok(971_211_336.0)),
        ("key,date,time\n1,10 Oct 2000,20:55:36\n", Ok(971_211_336.0)),
        ("key,date,t\n1,2000-10-10,0.5\n", Ok(0.5)),
        ("key,timestamp\n1,971211336000\n", Ok(971_211_336.0)),
        ("key,time\n1,01/02/2024 10:00\n", Err("\"01/02/2024 10:00\" is neither seconds")),
        ("key,t\n1,1.70000E+09\n", Err("\"1.70000E+09\" was rounded by a spreadsheet")),
        ("url;time\n/a;1,7E+12\n", Err("\"1.7E+12\" was rounded by a spreadsheet")),
        ("key,t\n1,1.700000123E+09\n", Ok(1_700_000_123.0)),
        ("key,t\n1,1.5e3\n", Ok(1_500.0)),
        ("url,timestamp\n/a,45292.5\n", Err("the times look like a spreadsheet's day numbers")),
        ("key;date;time\n1;45292;0,5\n", Err("the times look like")),
        ("key,t\n1,45292.5\n1,45292.50069\n", Err("the times look like")),
        ("key,t\n1,45292.5\n1,45292.500694444\n", Err("the times look like")),
        ("key,t\n1,45292.5\n1,45292.7312345\n", Ok(45_292.5)),
        ("key,time\n1,45292\n1,3\n", Ok(45_292.0)),
        ("key,date,time\n1,01/02/2024,10:00\n", Err("\"01/02/2024 10:00\" is neither")),
        ("key,t\n1,\n", Err("there is no time (t)")),
    ];
    for (text, want) in tables {
        match (&rows(text)[0].time, want) {
            (Ok(at), Ok(want)) => assert_eq!(*at, want, "{text:?}"),
            (Err(why), Err(want)) => assert!(why.starts_with(want), "{text:?}: {why}"),
            (found, _) => panic!("{text:?}: {found:?}"),
        }
    }
}

#[test]
fn few_unreadable_lines_are_counted() {
    let mut text = "key,size\n1,x\n".to_owned();
    for key in 0..200 {
        writeln!(text, "{key},5").unwrap();
    }
    let (found, left_out) = all(text.clone()).unwrap();
    assert_eq!((found.len(), left_out.unreadable), (200, 1));
    let first = "t.csv:2: size \"x\" is not a whole number of bytes, such as 1713";
    assert_eq!(left_out.notes(), [format!("unreadable lines, skipped: 1; the first: {first}")]);
    text.push_str("1,y\n1,z\n");
    assert_eq!(error(text), format!("{first} (unreadable lines: 3)"));
}

#[test]
fn hopeless_files_end_the_reading_early() {
    let text = "key\n1\n".to_owned() + &"x\n".repeat(5_000);
    assert!(error(text).ends_with("(unreadable lines: 1000)"));
}

const CLF: &str = "10.0.0.1 - - [10/Oct/2000:13:55:36 -0700] \"GET /a HTTP/1.1\" 200 9 \"-\" \"curl\"\n\
    10.0.0.1 - - [10/Oct/2000:13:55:37 -0700] \"POST /a HTTP/1.1\" 200 9 \"-\" \"curl\"\n\
    10.0.0.2 - - [10/Oct/2000:13:55:38 -0700] \"GET /b?c=d HTTP/1.1\" 304 0 \"-\" \"curl\"\n";

const NGINX: &str = r#"{"time":"2000-10-10T13:55:36-07:00","remote_addr":"10.0.0.1","request":"GET /a HTTP/1.1","status":200,"body_bytes_sent":9,"request_time":0.001}
{"time":"2000-10-10T13:55:37-07:00","remote_addr":"10.0.0.1","request":"POST /a HTTP/1.1","status":200,"body_bytes_sent":9,"request_time":0.001}
{"time":"2000-10-10T13:55:38-07:00","remote_addr":"10.0.0.2","request":"GET /b?c=d HTTP/1.1","status":304,"body_bytes_sent":0,"request_time":0.001}
"#;

const NGINX_PARTS: &str = r#"{"msec":"971211336.000","remote_addr":"10.0.0.1","request_method":"GET","uri":"/a","args":"","status":"200","bytes_sent":"200","body_bytes_sent":"9"}
{"msec":"971211337.000","remote_addr":"10.0.0.1","request_method":"POST","uri":"/a","args":"","status":"200","bytes_sent":"200","body_bytes_sent":"9"}
{"msec":"971211338.000","remote_addr":"10.0.0.2","request_method":"GET","uri":"/b","args":"c=d","status":"304","bytes_sent":"180","body_bytes_sent":"0"}
"#;

const CADDY: &str = r#"{"level":"info","ts":971211336,"logger":"http.log.access.log0","msg":"handled request","request":{"remote_ip":"10.0.0.1","remote_port":"5","client_ip":"10.0.0.1","proto":"HTTP/2.0","method":"GET","host":"localhost","uri":"/a","headers":{"User-Agent":["curl"],"Path":["x"]}},"bytes_read":0,"user_id":"","duration":0.0009,"size":9,"status":200,"resp_headers":{"Server":["Caddy"]}}
{"level":"info","ts":971211337,"logger":"admin","msg":"admin endpoint started","address":"localhost:2019"}
{"level":"info","ts":971211338,"logger":"http.log.access.log0","msg":"handled request","request":{"remote_ip":"10.0.0.2","remote_port":"5","client_ip":"10.0.0.2","proto":"HTTP/2.0","method":"GET","host":"localhost","uri":"/b?c=d","headers":{}},"bytes_read":0,"user_id":"","duration":0.0009,"size":0,"status":304,"resp_headers":{}}
"#;

const LOGPUSH: &str = r#"{"ClientIP":"10.0.0.1","ClientRequestMethod":"GET","ClientRequestPath":"/a","ClientRequestURI":"/a","EdgeResponseBytes":400,"EdgeResponseBodyBytes":9,"EdgeResponseStatus":200,"OriginResponseStatus":0,"EdgeStartTimestamp":971211336000000000}
{"ClientIP":"10.0.0.1","ClientRequestMethod":"GET","ClientRequestURI":"/x","EdgeResponseStatus":404,"EdgeStartTimestamp":971211337}
{"ClientIP":"10.0.0.2","ClientRequestMethod":"GET","ClientRequestPath":"/b","ClientRequestURI":"/b?c=d","EdgeResponseStatus":304,"EdgeStartTimestamp":"2000-10-10T20:55:38Z"}
"#;

const TRAEFIK: &str = r#"{"ClientHost":"10.0.0.1","DownstreamContentSize":9,"DownstreamStatus":200,"RequestMethod":"GET","RequestPath":"/a","time":"2000-10-10T20:55:36Z"}
{"ClientHost":"10.0.0.1","DownstreamContentSize":9,"DownstreamStatus":404,"RequestMethod":"GET","RequestPath":"/x","time":"2000-10-10T20:55:37Z"}
{"ClientHost":"10.0.0.2","DownstreamContentSize":0,"DownstreamStatus":304,"RequestMethod":"GET","RequestPath":"/b?c=d","time":"2000-10-10T20:55:38Z"}
"#;

const CLOUDFRONT: &str = "#Version: 1.0\n\
    #Fields: date time x-edge-location sc-bytes c-ip cs-method cs(Host) cs-uri-stem sc-status cs(Referer) cs(User-Agent) cs-uri-query cs(Cookie) x-edge-result-type sc-content-len\n\
    2000-10-10\t20:55:36\tFRA2\t392\t10.0.0.1\tGET\td1.cloudfront.net\t/a\t200\t-\tcurl%20(a)\t-\t-\tHit\t9\n\
    2000-10-10\t20:55:37\tFRA2\t392\t10.0.0.1\tPOST\td1.cloudfront.net\t/a\t200\t-\tcurl\t-\t-\tMiss\t9\n\
    2000-10-10\t20:55:38\tFRA2\t180\t10.0.0.2\tGET\td1.cloudfront.net\t/b\t304\t-\tcurl\tc=d\t-\tHit\t-\n";

const IIS: &str = "#Software: Microsoft Internet Information Services 10.0\n\
    #Fields: date time s-ip cs-method cs-uri-stem cs-uri-query s-port cs-username c-ip cs(User-Agent) sc-status sc-bytes time-taken\n\
    2000-10-10 20:55:36 10.0.0.9 GET /a - 80 - 10.0.0.1 curl 200 9 1\n\
    2000-10-10 20:55:37 10.0.0.9 POST /a - 80 - 10.0.0.1 curl 200 9 1\n\
    2000-10-10 20:55:38 10.0.0.9 GET /b c=d 80 - 10.0.0.2 curl 304 180 1\n";

const EXPORTED: &str = "Requests of October\n\n\
    Timestamp;Client IP;Method;URL;Status;Bytes\n\
    2000-10-10 20:55:36;10.0.0.1;GET;https://shop.example/a;200;9\n\
    2000-10-10 20:55:37;10.0.0.1;POST;https://shop.example/a;200;9\n\
    2000-10-10 20:55:38;10.0.0.2;GET;https://shop.example/b?c=d;304;0\n";

const ALB: &str = r#"h2 2000-10-10T20:55:36.000000Z app/shop/1 10.0.0.1:5 10.0.0.9:80 0.000 0.001 0.000 200 200 34 9 "GET https://shop.example:443/a HTTP/2.0" "a [b] c" - -
h2 2000-10-10T20:55:37.000000Z app/shop/1 10.0.0.1:6 - -1 -1 -1 503 - 34 9 "GET https://shop.example:443/a HTTP/2.0" "-" - -
2000-10-10T20:55:38.000000Z classic 10.0.0.2:7 10.0.0.9:80 0.000 0.001 0.000 304 304 34 180 "GET http://shop.example:80/b?c=d HTTP/1.1"
"#;

const HAPROXY: &str = r#"Oct 10 20:55:36 web haproxy[7]: 10.0.0.1:5 [10/Oct/2000:20:55:36.000] web~ app/a 0/0/0/1/1 200 9 - - ---- 1/1/0/0/0 0/0 {a b|c} {} "GET /a HTTP/1.1"
10.0.0.1:6 [10/Oct/2000:20:55:37.000] web web/<NOSRV> -1/-1/-1/-1/0 -1 0 - - CR-- 1/1/0/0/0 0/0 "<BADREQ>"
10.0.0.2:7 [10/Oct/2000:20:55:38.000] web app/a 0/0/0/1/+1 304 +180 - - ---- 1/1/0/0/0 0/0 "GET /b?c=d HTTP/1.1" 0/0/0/0/0 -/TLSv1.3/X
"#;

const FASTLY: &str = r#"<134>2000-10-10T20:55:36Z cache-fra1 shop[7]: {"timestamp":"2000-10-10T20:55:36+0000","client_ip":"10.0.0.1","host":"Shop.Example.","url":"/a","request_method":"GET","response_status":200,"response_body_size":9,"fastly_is_edge":true}
{"timestamp":"2000-10-10T20:55:36+0000","client_ip":"10.0.0.1","host":"shop.example","url":"/a","request_method":"GET","response_status":200,"response_body_size":9,"fastly_is_edge":false}
{"timestamp":"2000-10-10T20:55:38+0000","client_ip":"10.0.0.2","host":"shop.example","url":"/b?c=d","request_method":"GET","response_status":304,"response_body_size":0,"fastly_is_edge":true}
"#;

const QUOTED_W3C: &str = r#"#Fields: date time c-ip cs(User-Agent) cs-method cs-uri sc-status sc-bytes
2000-10-10 20:55:36 10.0.0.1 "a ""b"" c" GET "/a" 200 9
2000-10-10 20:55:37 10.0.0.1 "" POST "/a" 200 9
2000-10-10 20:55:38 10.0.0.2 "a \" b" "GET" /b?c=d 304 "0"
"#;

const PROXY_MANAGER: &str = r#"[10/Oct/2000:13:55:36 -0700] - 502, 200 200 - GET https shop.example "/a" [Client 10.0.0.1] [Length 9] [Gzip -] [Sent-to 10.0.0.9] "a [b] c" "-"
[10/Oct/2000:13:55:37 -0700] - - 400 - - http shop.example "-" [Client 10.0.0.1] [Length 0] [Gzip -] [Sent-to app] "-" "-"
[10/Oct/2000:13:55:38 -0700] 304 - GET http shop.example "/b?c=d" [Client 10.0.0.2] [Length 0] [Gzip -] "curl" "-"
"#;

const CADDY_CONSOLE: &str = "2000/10/10 20:55:36.000\t\u{1b}[34mINFO\u{1b}[0m\thttp.log.access.log0\thandled request\t\
    {\"request\": {\"remote_ip\": \"10.0.0.1\", \"method\": \"GET\", \"host\": \"shop.example\", \"uri\": \"/a\"}, \"size\": 9, \"status\": 200}\n\
    2000/10/10 20:55:37.000\tDEBUG\thttp.handlers.reverse_proxy\tupstream roundtrip\t\
    {\"request\": {\"method\": \"GET\", \"uri\": \"/a\"}, \"status\": 200}\n\
    971211338.0\tinfo\thttp.log.access\thandled request\t\
    {\"request\": {\"remote_ip\": \"10.0.0.2\", \"method\": \"GET\", \"host\": \"shop.example\", \"uri\": \"/b?c=d\"}, \"size\": 0, \"status\": 304}\n";

fn wrap_in_docker(stream: &str, text: &str) -> String {
    format!("{{\"log\":{},\"stream\":\"{stream}\"}}\n", serde_json::Value::from(text))
}

#[test]
fn any_start_up_messages_may_precede_a_log() {
    let messages = "{\"msg\":\"started\"}\n| Key | Value |\n".to_owned()
        + &"waiting for the database\n".repeat(2_000);
    for log in [CLF, NGINX, PROXY_MANAGER, CADDY_CONSOLE] {
        let plain = messages.clone() + log;
        assert_eq!(rows(plain.clone()), rows(log));
        let lines = plain.split_inclusive('\n').chain(["stopping\n"; 9]);
        let (found, skipped) =
            all(lines.map(|line| wrap_in_docker("stdout", line)).collect::<String>()).unwrap();
        assert_eq!((found, skipped.unreadable), (rows(log), 0));
    }
}

#[test]
fn lines_that_a_container_runtime_has_split_are_joined() {
    let line = format!("{{\"agent\":\"{}\",\"url\":\"/a\",\"status\":200}}\n", "x".repeat(40_000));
    let parts =
        Vec::from_iter(line.as_bytes().chunks(16 << 10).map(|it| str::from_utf8(it).unwrap()));
    let docker = parts
        .iter()
        .map(|part| wrap_in_docker("stdout", part) + &wrap_in_docker("stderr", "other\n"));
    let kubernetes = parts
        .iter()
        .zip(["P", "P", "F"])
        .map(|(part, tag)| format!("2000-10-10T20:55:36.0Z stdout {tag} {}\n", part.trim_end()));
    for log in [docker.collect::<String>(), kubernetes.collect()] {
        assert_eq!(brief(&rows(log.repeat(2))), ["/a - -"; 2]);
    }
}

#[test]
fn a_heading_decides_what_a_column_is() {
    assert_eq!(rows("http_host,url\n10.0.0.1,/a\n")[0].format_url(), "http://10.0.0.1/a");
    let (entry, _) = CLF.split_once('\n').unwrap();
    let table = format!("url\tstatus\tmessage\n/x\t404\t{entry}\n/b\t200\t{entry}\n");
    assert_eq!(brief(&rows(table)), ["/b - -"]);
}

#[test]
fn an_oversized_row_is_not_read_in_part() {
    let log = format!("url,note,status\n/a,{},404\n", "x".repeat(3 << 20));
    assert!(error(log).starts_with("t.csv:2: is longer than 1MiB"));
    let endless = Reader::new(std::io::repeat(b'x'), Path::new("t.log"), None).err().unwrap();
    assert!(format!("{endless:?}").contains("line 1 is longer than 1MiB"), "{endless:?}");
}

#[test]
fn only_a_virtual_host_is_taken_for_the_host() {
    let prefixes = [
        ("Shop.example:443 ", Some("shop.example")),
        ("Oct 10 20:55:36 web nginx[7]: shop:8080 ", Some("shop:8080")),
        ("Oct 10 20:55:36 web nginx: ", None),
        ("2000-10-10T20:55:36.0Z stdout F ", None),
        ("10.0.0.7, ", None),
        ("10.0.0.7 ", None),
    ];
    for (prefix, want) in prefixes {
        let found = rows(format!("{prefix}{CLF}"));
        assert_eq!(found[0].host.as_ref().map(|host| host.as_str()), want, "{prefix}");
    }
    assert_eq!(rows("host,url\n10.0.0.1,/a\n")[0].host, None);
    assert_eq!(rows("key\nhttps://a:secret@shop/a\n")[0].format_url(), "http://shop/a");
}

#[test]
fn parts_have_their_logged_range_or_follow_each_other() {
    let log = "url,status,bytes,range\n/a,206,10,bytes 20-29/99\n/a,206,5,bytes=40-\n\
        /a,206,300,bytes=0-9\n/b,206,10,\n/b,206,10,\n";
    let describe =
        |row: &Row| (row.part.unwrap().locate(99), row.measure_object().estimate().unwrap());
    let found: Vec<_> = rows(log).iter().map(describe).collect();
    assert_eq!(found, [(20..30, 99), (40..45, 45), (0..10, 10), (0..10, 10), (10..20, 20)]);
}

#[test]
fn the_summary_names_columns_and_assumptions() {
    let mut reader = open("path,bytes,code\u{1b}[2J,time\n/a,5,404,1\n/b,,200,2\n").unwrap();
    while reader.next_row().unwrap().is_some() {}
    let lines = reader.summarize().describe();
    assert_eq!(lines[1], "columns used: time, path (URL), bytes (size)");
    assert_eq!(lines[2], r"columns ignored: code\u{1b}[2J");
    let gaps: Vec<_> = lines[3..].iter().map(|line| line.split_once(':').unwrap().0).collect();
    assert_eq!(
        gaps.join(", "),
        "no host, no size in 1 of the requests, no client, no method, no status, no query in any URL"
    );
}

#[test]
fn logs_of_all_servers_read_alike() {
    let want = rows(CLF);
    assert_eq!(brief(&want), ["/a 10.0.0.1 9", "/b?c=d 10.0.0.2 -"]);
    assert_eq!(want[0].time, Ok(971_211_336.0));
    let logs = [
        ("clf", CLF),
        ("nginx", NGINX),
        ("nginx with parts", NGINX_PARTS),
        ("caddy", CADDY),
        ("logpush", LOGPUSH),
        ("traefik", TRAEFIK),
        ("cloudfront", CLOUDFRONT),
        ("iis", IIS),
        ("exported", EXPORTED),
        ("alb", ALB),
        ("haproxy", HAPROXY),
        ("fastly", FASTLY),
        ("quoted", QUOTED_W3C),
        ("proxy manager", PROXY_MANAGER),
        ("caddy console", CADDY_CONSOLE),
    ];
    for (server, log) in logs {
        let host = match server {
            "caddy" => "localhost".parse().ok(),
            "cloudfront" => "d1.cloudfront.net".parse().ok(),
            "exported" | "alb" | "fastly" | "proxy manager" | "caddy console" => {
                "shop.example".parse().ok()
            }
            _ => None,
        };
        let outcome = (server == "cloudfront").then_some(crate::outcome::Outcome::Hit);
        let lacks_host_column =
            !["caddy", "cloudfront", "fastly", "proxy manager", "caddy console"].contains(&server);
        let want: Vec<Row> = want
            .iter()
            .map(|row| Row { host: host.clone(), outcome, lacks_host_column, ..row.clone() })
            .collect();
        let cut = log.get(1..).unwrap();
        let forms = [log.to_owned(), log.replace('\n', "\r\n"), format!("\u{feff}{log}\n\n")];
        for text in forms {
            let (found, left_out) = all(text.clone()).unwrap();
            assert_eq!(found, want, "{server}: {text}");
            assert_eq!((left_out.ignored, left_out.unreadable), (1, 0), "{server}: {text}");
        }
        if server == "nginx" || server == "caddy" {
            assert_eq!(brief(&rows(cut)), ["/b?c=d 10.0.0.2 -"], "{server}, begun within a line");
        }
    }
}

#[test]
fn prefixes_of_other_programs_change_nothing() {
    let local = "2000-10-10T20:55:36.0Z 10.0.0.1 \"GET /a\" 200 hit 9 0.1";
    let prefixes = [
        "caddy  | ",
        "web-1  | 2000-10-10T20:55:36.0Z ",
        "\u{1b}[36mweb-1  |\u{1b}[0m ",
        "[pod/web-1/caddy] ",
        "2000-10-10T20:55:36.0Z stdout F ",
        "Oct 10 20:55:36 web nginx: ",
    ];
    for log in
        [CLF, NGINX, CADDY, TRAEFIK, ALB, HAPROXY, FASTLY, PROXY_MANAGER, CADDY_CONSOLE, local]
    {
        for prefix in prefixes {
            let lines = [r#"{"msg":"started"}"#].into_iter().chain(log.lines());
            let text = lines.map(|line| [prefix, line, "\n"].concat()).collect::<String>();
            assert_eq!(all(text.clone()).map(|(found, _)| found), Ok(rows(log)), "{text}");
        }
    }
}

#[test]
fn a_page_has_one_url_however_it_was_requested() {
    let format_line = |target: &str| {
        format!("::1 - - [10/Oct/2000:13:55:36 +0000] \"GET {target} HTTP/1.1\" 200 9\n")
    };
    let [path, url, other] = ["/a", "https://shop/a", "https://blog/a"].map(format_line);
    // The longer logs change after the lines that are probed.
    let logs = [
        (format!("{url}{path}{other}"), "/a"),
        (path.repeat(2_000) + &url, "/a"),
        (url.repeat(2_000) + &path, "http://shop/a"),
        (format!("{url}{other}"), "http://shop/a http://blog/a"),
        ("url\n/a\nhttps://shop/a\n".to_owned(), "/a http://shop/a"),
    ];
    for (log, want) in logs {
        let mut urls: Vec<_> = rows(log).iter().map(|row| row.format_url().into_owned()).collect();
        urls.dedup();
        assert_eq!(urls.join(" "), want);
    }
}

#[test]
fn a_column_request_may_have_the_method_or_the_url() {
    let logs = [
        "request,url\nGET,/a\nHEAD,/b",
        "request,method\nhttps://shop/a,GET\nhttps://shop/b,HEAD",
        "request,method,url\n7f3a,GET,/a\n7f3b,HEAD,/b",
    ];
    for log in logs {
        assert_eq!(brief(&rows(log)), ["/a - -"], "{log}");
    }
}

#[test]
fn local_dates_go_with_local_times() {
    assert_eq!(rows(IIS.replace("date time", "date-local time-local")), rows(IIS));
    let both = "#Fields: date-local time-local date time cs-uri-stem\n\
        2000-10-11 05:55:36 2000-10-10 20:55:36 /a";
    assert_eq!(rows(both)[0].time, Ok(971_211_336.0));
}

#[test]
fn json_may_be_an_array_with_a_line_for_each_object() {
    let array = format!("[\n{}\n]\n", NGINX.trim().replace('\n', ",\n"));
    assert_eq!(rows(array), rows(NGINX));
    let trace = r#"{"key":"/a","size":5,"region":"FRA","t":0.5}"#;
    assert_eq!(rows(trace), rows("key,size,region,t\n/a,5,fra,0.5\n"));
    let escaped = r#"{"request":"GET /a HTTP/1.1","http_user_agent":"\x22x\x22"}"#;
    assert_eq!(brief(&rows(escaped)), ["/a - -"]);
    let spread = NGINX.replace(',', ",\n  ").replace('{', "{\n");
    assert!(error(spread).contains("`jq -c .`"));
}

#[test]
fn logs_may_have_lines_of_other_kinds() {
    let (line, _) = CLF.split_once('\n').unwrap();
    for cut in ["", "ET /b HTTP/1.1\" 200 12", "\u{fffd}"] {
        let (found, left_out) = all(format!("{cut}\n{line}")).unwrap();
        assert_eq!(brief(&found), ["/a 10.0.0.1 9"]);
        assert_eq!(left_out.unreadable, u64::from(!cut.is_empty()), "{cut}");
    }
    let latin = [line.replace("curl", "").as_bytes(), b"\"\xe9\"\n"].concat();
    assert_eq!(rows(latin).len(), 1, "only the browser's name is not UTF-8");
    let table = format!("key,note\n/b,\"{}\"\n", line.replace('"', "\"\""));
    assert_eq!(brief(&rows(table)), ["/b - -"]);
    let mostly = format!("{line}\nx\ny\n");
    let found = error(mostly);
    assert!(found.starts_with("t.csv:2: is not an entry like `10.0.0.1"), "{found}");
}

#[test]
fn an_endless_line_is_one_unreadable_line() {
    let line = "10.0.0.1 - - [10/Oct/2000:13:55:36 -0700] \"GET /a HTTP/1.1\" 200 9\n";
    let long = std::io::repeat(b'x').take(1 << 24);
    let input = line.as_bytes().chain(long).chain(&b"\n"[..]).chain(line.as_bytes());
    let mut reader = Reader::new(input, Path::new("t.log"), None).unwrap();
    assert!(reader.next_row().unwrap().is_some() && reader.next_row().unwrap().is_some());
    assert_eq!((reader.line_number, reader.skipped().unreadable), (3, 1));
    assert!(reader.next_row().unwrap().is_none());
}

#[test]
fn reads_gzipped_files() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("t.log"); // the name does not count
    let mut packed = GzEncoder::new(std::fs::File::create(&file).unwrap(), Compression::fast());
    packed.write_all(TRACE.as_bytes()).unwrap();
    packed.finish().unwrap();
    let mut reader = Reader::open(&file).unwrap();
    assert_eq!(reader.next_row().unwrap().unwrap().path, "/a?b=1");
    let error = Reader::open(&folder.path().join("none")).err().unwrap();
    assert!(error.to_string().starts_with("cannot read "), "{error}");
}

#[test]
fn empty_files_hold_no_request() {
    for text in ["", "\n \n", "key\n", "key,size\n\n"] {
        let mut reader = open(text).unwrap();
        assert!(reader.next_row().unwrap().is_none(), "{text:?}");
        assert_eq!(
            reader.no_requests_error().to_string(),
            "t.csv:1: the trace contains no request"
        );
    }
}

#[test]
fn sizes_in_logs_are_read_or_refused() {
    let read_size = |size: &str| {
        let log = format!("url,status,bytes\n/a,200,\"{size}\"\n");
        let mut reader = Reader::new(Cursor::new(log), "log".as_ref(), None).unwrap();
        reader.next_row().map(|row| row.unwrap().sent).map_err(|error| error.to_string())
    };
    assert_eq!((read_size("1,500"), read_size("n/a")), (Ok(Some(1_500)), Ok(None)));
    assert_eq!(read_size("1\u{202f}500"), Ok(Some(1_500)));
    assert!(read_size("#VALUE!").unwrap_err().contains("\"#VALUE!\" is not a whole number"));
    let want = "log:2: size \"1.5 KB\" is not a whole number of bytes, such as 1713";
    assert_eq!(read_size("1.5 KB"), Err(want.to_owned()));
}

#[test]
fn logs_without_requests_name_the_cause() {
    let logs = [
        (r#"{"Resource":"/a","Verb":"GET"}"#, "no line has a path under a known name"),
        (r#"{"url":"/a","status":404}"#, "none of its 1 lines is an answered GET"),
    ];
    for (log, want) in logs {
        let mut reader = open(log).unwrap();
        assert!(reader.next_row().unwrap().is_none());
        assert!(reader.no_requests_error().to_string().contains(want), "{log}");
    }
    assert!(error("url,method\n/a,GET.\n").contains("\"GET.\" is not a method"));
    assert!(error("url,status\n/a,OK\n").contains("status \"OK\" is not a number"));
}

/// The forms are few enough to try all combinations.
#[test]
fn a_log_reads_alike_in_every_form() {
    let table = [
        ["Time", "URL", "HTTP status", "Bytes"],
        ["2000-10-10 20:55:36", "/a?b=1,2", "200 OK", "1,500"],
        ["971211337", "https://shop.example/é", "200.0", "7"],
    ];
    let want = ["/a?b=1,2 - 1500", "/%C3%A9 - 7"];
    for form in 0..4 * 4 * 3 * 3 * 2 {
        let separator = [",", ";", "\t", "|"][form % 4];
        let above = ["", "Requests, May\n\n", "# it's \"raw,\"x\n", "\u{feff}"][form / 4 % 4];
        let line_end = ["\n", "\r\n", "\r"][form / 16 % 3];
        let padding = ["", " ", "\u{a0}"][form / 48 % 3];
        let format_row = |row: usize, shift: usize| {
            let cells = (0..4).map(|column| match table[row][(column + shift) % 4] {
                cell if cell.contains(',') => format!("{padding}\"{cell}\""),
                cell => format!("{cell}{padding}"),
            });
            cells.collect::<Vec<_>>().join(separator) + "\n"
        };
        // The second half is two concatenated files, with their columns in different orders.
        let rest = match form / 144 {
            0 => format_row(2, 0),
            _ => format!("\u{feff}{}{}", format_row(0, 1), format_row(2, 1)),
        };
        let text = format!("{above}{}{}{rest}", format_row(0, 0), format_row(1, 0));
        let (found, skipped) = all(text.replace('\n', line_end)).unwrap();
        assert_eq!(brief(&found), want, "{text}");
        assert_eq!(found[1].time, Ok(971_211_337.0), "{text}");
        assert_eq!(skipped, SkippedLines::default(), "{text}");
    }
}

#[test]
fn reads_the_access_log_of_s3_as_athena_exports_it() {
    let text = r#""bucket_name","requestdatetime","remoteip","operation","key","request_uri","httpstatus","bytessent"
"shop","06/Feb/2019:00:00:38 +0000","192.0.2.3","REST.GET.OBJECT","a.png","""GET /a.png?v=1 HTTP/1.1""","200","113"
"shop","06/Feb/2019:00:00:39 +0000","192.0.2.3","REST.HEAD.BUCKET","-","""PUT /?acl HTTP/1.1""","403","0"
"shop","06/Feb/2019:00:00:40 +0000","192.0.2.3","REST.GET.OBJECT","b.png","GET /b.png HTTP/1.1","200","7"
"#;
    let read = rows(text).into_iter().map(|row| (row.path.to_string(), row.time.unwrap()));
    let want = [("/a.png?v=1".to_owned(), 1_549_411_238.0), ("/b.png".to_owned(), 1_549_411_240.0)];
    assert_eq!(Vec::from_iter(read), want);
}
