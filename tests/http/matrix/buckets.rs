//! The rows for a bucket, whose requests a mock verifies instead of the scripted origin.

use crate::buckets::mock::{KEYS, MockS3};
use crate::matrix::compare::format_report;
use crate::matrix::exchange::{Exchange, Message, Row};
use crate::matrix::origin::OriginProtocol;
use crate::matrix::run_matrix;

/// All cells read one object under URLs of their own.
const RULES: &str = "
[[rule]]
when = { path_regex = ['^(?:/f)?/s3/[^/]*/(.*)$'] }
origin = 's3://media/public'
rewrite = '/$1'
";

fn list_rows() -> Vec<Row> {
    let get = |name: &str| Message::new(&format!("GET /s3/$ID/{name}"));
    let head = |status| Message::new(status).header("etag", "\"1\"");
    let object = || head("200").sized("media/public/a+b");
    let part = head("206").header("content-range", "bytes 0-4/16").sized("media");
    let missing = || Message::new("404").sized("");
    let not_allowed = Message::new("405").header("allow", "GET, HEAD").sized("");
    let rows = [
        ("object", get("a+b"), object()),
        (
            "operation",
            get("a%2Bb?acl").header("x-amz-acl", "public-read").header("cookie", "a=1"),
            object(),
        ),
        ("credentials", get("a+b?versionId=1").header("authorization", "Bearer a"), object()),
        ("range", get("a+b").header("range", "bytes=0-4"), part),
        ("condition", get("a+b").header("if-none-match", "\"1\""), head("304")),
        ("function", Message::new("GET /f/s3/$ID/a+b?acl"), object().header("x-function", "1")),
        ("missing", get("a.403.AccessDenied"), missing()),
        ("listing", get("?list-type=2"), missing()),
        ("upload", Message::new("PUT /s3/$ID/a").sized("new"), not_allowed),
    ];
    rows.map(|(name, request, response)| Row::new(name, [Exchange::hit(request, response)])).into()
}

#[tokio::test]
async fn a_bucket_is_the_same_in_all_cells() {
    let s3 = MockS3::start().await;
    let at_shield = format!("{RULES}{}", s3.format_table());
    // With a wrong key, the other edge has no way around its shield.
    let at_edge = at_shield.replace(KEYS[0], KEYS[1]);
    let differences =
        run_matrix(&[OriginProtocol::Http1], [&at_shield, &at_edge], list_rows()).await;
    assert!(differences.is_empty(), "{}", format_report(&differences));
    assert!(s3.list_violations().is_empty(), "{:?}", s3.list_violations());
}
