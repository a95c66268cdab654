//! Repeats a recorded GET without its credentials, and hashes the response as a guest check does.

use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT_LANGUAGE, CONTENT_ENCODING, HOST, RANGE, REFERER, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use meridian_control_client::client::ApiClient;
use meridian_control_node::sys;
use meridian_edge::recording::Exchange;
use meridian_edge_base::message::body_sample::BodySample;
use meridian_edge_semantics::identity::is_credential_header;
use tokio::time::timeout;

/// A larger response is not compared.
const MAX_BODY: usize = 32 << 20;
const TIMEOUT: Duration = Duration::from_secs(30);

const LANGUAGES: [&str; 7] = ["de", "fr", "es", "ru", "zh", "ja", "en"];
const PHONE: &str = "Mozilla/5.0 (iPhone; CPU iPhone OS 18_0 like Mac OS X) AppleWebKit/605.1.15 \
                     (KHTML, like Gecko) Version/18.0 Mobile/15E148 Safari/604.1";

pub(super) struct Guest<'c> {
    client: &'c ApiClient,
    target: Box<str>,
    pub(super) headers: HeaderMap,
}

pub(super) struct GuestResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body_hash: u128,
}

impl<'c> Guest<'c> {
    pub(super) fn new(client: &'c ApiClient, exchange: &Exchange) -> Self {
        let mut headers = HeaderMap::new();
        for (name, value) in &exchange.request_headers() {
            if !is_credential_header(name) && name != RANGE {
                headers.append(name, value.clone());
            }
        }
        Self { client, target: exchange.target.clone(), headers }
    }

    /// Becomes a guest with another device, language and previous page, as far as `may_change`
    /// allows. A login form may repeat the `Referer`, which must not reach the next guest.
    pub(super) fn change_browser(&mut self, may_change: impl Fn(&HeaderName) -> bool) {
        let read =
            |name| self.headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
        let other_languages =
            LANGUAGES.into_iter().filter(|it| !read(ACCEPT_LANGUAGE).contains(it));
        let changes = [
            (REFERER, format!("http://{}/another-page?of=another-guest", read(HOST))),
            (ACCEPT_LANGUAGE, Vec::from_iter(other_languages).join(",")),
            (USER_AGENT, PHONE.to_owned()),
        ];
        for (name, text) in changes {
            if let Some(value) = HeaderValue::try_from(text).ok().filter(|_| may_change(&name)) {
                self.headers.insert(name, value);
            }
        }
    }

    /// `None`: the origin has failed, or its response is too large.
    pub(super) async fn fetch(&self) -> Option<GuestResponse> {
        timeout(TIMEOUT, self.fetch_without_timeout()).await.ok()?
    }

    async fn fetch_without_timeout(&self) -> Option<GuestResponse> {
        let mut request = Request::get(&*self.target).body(Bytes::new()).ok()?;
        request.headers_mut().clone_from(&self.headers);
        let deadline = sys::now() + TIMEOUT;
        let mut connection = self.client.connect(deadline).await.ok()?;
        let (head, body) = connection.send(request, deadline).await.ok()?.into_parts();
        if matches!(head.status.as_u16(), 502..=504) {
            return None;
        }

        let (sender, hashes) = mpsc::sync_channel(1);
        let mut sample = BodySample::new(0..u64::MAX, move |hash| {
            sender.send(hash).ok();
        });
        if head.headers.get(CONTENT_ENCODING).is_some_and(|coding| coding == "gzip") {
            sample.decode_gzip();
        }
        let mut body = Limited::new(body, MAX_BODY);
        while let Some(frame) = body.frame().await {
            if let Some(data) = frame.ok()?.data_ref() {
                sample.add_data(data);
            }
        }
        sample.finish();
        let body_hash = hashes.try_recv().ok()?;
        Some(GuestResponse { status: head.status, headers: head.headers, body_hash })
    }
}
