//! Repeats a recorded GET without its credentials, and hashes the response as a guest check does.

use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, RANGE};
use http::{HeaderMap, Request, StatusCode};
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
