//! `[site.function]` with every key.

use meridian_config::network_set::NetworkSet;
use meridian_config::site_function::{Canary, Function, KeyUrl, OnError};
use meridian_config::site_rule::When;
use meridian_config::units::Ratio;

/// Without `..`, so that new fields must be added here.
pub(crate) fn full(when: When) -> Function {
    let code = || format!("sha256:{}", "0a".repeat(32)).parse().unwrap();
    Function {
        code: Some(code()),
        file: Some("f".into()),
        on_error: OnError::Pass,
        when: When {
            status: vec![],
            kind: vec![],
            response_header: vec![],
            network: NetworkSet::default(),
            country: vec![],
            ..when
        },
        env: [("A".to_owned(), "b".to_owned())].into(),
        secrets: [("B".to_owned(), "c".to_owned())].into(),
        sees_ranges: true,
        key_url: KeyUrl::Fetched,
        fetch_origins: vec!["https://auth.example.com".parse().unwrap()],
        canary: vec![Canary {
            code: code(),
            regions: vec!["fra".parse().unwrap()],
            share: Some(Ratio::new(0.25)),
        }],
    }
}
