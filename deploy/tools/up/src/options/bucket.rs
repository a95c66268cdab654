//! `meridian up s3://BUCKET/PREFIX`: the server of the bucket, and its key from the environment.

use meridian_config::edge::Upstream;
use meridian_config::edge::s3::S3;
use meridian_config::edge::s3_key::{S3Key, VARIABLES};
use meridian_config::origin_url::OriginUrl;
use meridian_config::text::trim_blank;
use meridian_config::violation::KeyPath;

use crate::args::UpArgs;
use crate::error::UpError;

/// The bucket that SITE names.
pub(super) struct Bucket {
    pub(super) endpoint: OriginUrl,
    pub(super) settings: S3,
}

/// The first of these variables that is not empty.
fn read_variable(names: &[&str]) -> Option<String> {
    let read = |name| Some(trim_blank(&std::env::var(name).ok()?).to_owned());
    names.iter().filter_map(read).find(|value| !value.is_empty())
}

/// Builds the bucket settings from SITE and the environment; `None` if SITE is not an `s3://` URL.
pub(super) fn read_bucket(args: &UpArgs) -> Result<Option<Bucket>, UpError> {
    let site = args.site.as_ref().filter(|site| site.to_ascii_lowercase().starts_with("s3://"));
    let Some(site) = site else {
        let text = "--endpoint needs an s3:// URL as SITE; a site file has endpoint in [s3]";
        return args.endpoint.as_ref().map_or(Ok(None), |_| Err(UpError::Option(text.to_owned())));
    };
    let invalid = |rule: String| UpError::Site { site: site.clone(), rule };
    let url = site.parse().map_err(invalid)?;
    let [Some(id), Some(secret), token] = VARIABLES.map(|name| read_variable(&[name])) else {
        return Err(invalid(
            "needs a key: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned(),
        ));
    };
    let endpoint = args
        .endpoint
        .clone()
        .or_else(|| read_variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
    let endpoint = endpoint.map(|text| text.parse()).transpose();
    let defaults = S3::default();
    let s3 = S3 {
        endpoint: endpoint.map_err(|rule| UpError::Option(format!("--endpoint {rule}")))?,
        region: read_variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or(defaults.region),
        key: Some(S3Key { id, secret: secret.into(), token: token.map(Into::into) }.to_text()),
        ..defaults
    };
    let origin = Upstream { s3: Some(s3), ..Upstream::from_url(url) };
    let mut violations = Vec::new();
    origin.check_bucket(&KeyPath::root(site), &mut violations);
    if let Some(violation) = violations.first() {
        return Err(UpError::Option(violation.to_string()));
    }
    let Upstream { url, s3, .. } = origin.with_endpoint();
    Ok(url.zip(s3).map(|(endpoint, settings)| Bucket { endpoint, settings }))
}
