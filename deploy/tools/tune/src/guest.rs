//! Repeats a recorded GET without its credentials, and hashes the response as a guest check does.

use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT_LANGUAGE, CONTENT_ENCODING, HOST, RANGE, REFERER, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use meridian_edge::recording::Exchange;
use meridian_edge_access::networks::STRANGER;
use meridian_edge_base::message::body_sample::BodySample;
use meridian_edge_semantics::identity::is_credential_header;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// A larger response is not compared.
const MAX_BODY: usize = 32 << 20;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Any language but English that a site is likely to have.
const LANGUAGES: &str = "de,fr,es,nl,it,pt,pt-BR,pl,ru,uk,cs,sk,sv,da,nb,no,fi,et,lv,lt,hu,ro,bg,el,hr,sl,sr,\
                         ca,tr,ar,he,fa,hi,bn,id,vi,th,ko,ja,zh-CN,zh-TW,zh";
const DESKTOP: &str =
    "Mozilla/5.0 (Windows NT 10.0; Win64; x64; rv:140.0) Gecko/20100101 Firefox/140.0";
const PHONE: &str = "Mozilla/5.0 (iPhone; CPU iPhone OS 18_0 like Mac OS X) AppleWebKit/605.1.15 \
                     (KHTML, like Gecko) Version/18.0 Mobile/15E148 Safari/604.1";

#[derive(Clone)]
pub(crate) struct Guest {
    edge: SocketAddr,
    /// It has the address [`STRANGER`], and not that of this machine.
    pub(crate) is_stranger: bool,
    target: Box<str>,
    pub(crate) headers: HeaderMap,
}

pub(crate) struct GuestResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body_hash: u128,
}

/// An `Accept-Language` whose first language is not that of `own`.
fn choose_languages(own: &str) -> String {
    let is_english = |entry: &&str| entry.to_ascii_lowercase().starts_with("en");
    let names = Vec::from_iter(own.split(',').filter_map(|entry| entry.trim().split(';').next()));
    if names.first().is_some_and(|first| !["", "*"].contains(first) && !is_english(first)) {
        return "en-US,en".to_owned();
    }
    // Some applications read only the first, and the site most likely has one that its owner speaks.
    let spoken = names.into_iter().filter(|name| name.len() > 1 && !is_english(name));
    Vec::from_iter(spoken.chain([LANGUAGES])).join(",")
}

impl Guest {
    pub(crate) fn new(edge: SocketAddr, exchange: &Exchange) -> Self {
        let mut headers = HeaderMap::new();
        for (name, value) in &exchange.request_headers() {
            if !is_credential_header(name) && name != RANGE {
                headers.append(name, value.clone());
            }
        }
        Self { edge, is_stranger: false, target: exchange.target.clone(), headers }
    }

    /// Becomes a guest with another device, language and previous page, as far as `may_change`
    /// allows. A login form may repeat the `Referer`, which must not reach the next guest.
    pub(crate) fn change_browser(&mut self, may_change: impl Fn(&HeaderName) -> bool) {
        let read =
            |name| self.headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
        let has_phone = read(USER_AGENT).contains("Mobile");
        let changes = [
            (REFERER, format!("http://{}/another-page?of=another-guest", read(HOST))),
            (ACCEPT_LANGUAGE, choose_languages(read(ACCEPT_LANGUAGE))),
            (USER_AGENT, if has_phone { DESKTOP } else { PHONE }.to_owned()),
            (HeaderName::from_static("sec-ch-ua-mobile"), format!("?{}", u8::from(!has_phone))),
        ];
        for (name, text) in changes {
            if let Some(value) = HeaderValue::try_from(text).ok().filter(|_| may_change(&name)) {
                self.headers.insert(name, value);
            }
        }
    }

    /// `None`: the origin has failed, or its response is too large.
    pub(crate) async fn fetch(&self) -> Option<GuestResponse> {
        timeout(TIMEOUT, self.fetch_without_timeout()).await.ok()?
    }

    async fn fetch_without_timeout(&self) -> Option<GuestResponse> {
        let mut request = Request::get(&*self.target).body(Empty::<Bytes>::new()).ok()?;
        request.headers_mut().clone_from(&self.headers);
        let mut stream = TcpStream::connect(self.edge).await.ok()?;
        if self.is_stranger {
            // With `X-Forwarded-For`, the application would get this machine's address too.
            let Self { edge, .. } = self;
            let line = format!("PROXY TCP4 {STRANGER} {} 50000 {}\r\n", edge.ip(), edge.port());
            stream.write_all(line.as_bytes()).await.ok()?;
        }
        let (mut client, connection) = handshake(TokioIo::new(stream)).await.ok()?;
        let mut tasks = JoinSet::new();
        tasks.spawn(connection);
        let (head, body) = client.send_request(request).await.ok()?.into_parts();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_guest_has_another_first_language() {
        let rows = [
            ("nl,en;q=0.9", "en-US"),
            ("en-GB, en;q=0.9, nl;q=0.8", "nl"),
            ("en", "de"),
            ("", "de"),
        ];
        for (own, want) in rows {
            assert_eq!(choose_languages(own).split(',').next(), Some(want), "{own}");
        }
    }
}
