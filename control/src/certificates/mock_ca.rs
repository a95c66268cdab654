//! A CA in memory, for tests with a clock of their own: RFC 8555 with the windows of RFC 9773. It checks proofs,
//! but no signatures. A [`Fuse`] stops whatever asks it, before or after an answer.

use std::pin::Pin;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use meridian_control_tls::authority::{Authority, Scope};
use meridian_control_tls::site_tls::AcmeChallenge;
use parking_lot::{Mutex, MutexGuard};
use rcgen::{CertificateSigningRequestParams, Issuer, KeyPair};
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::certificates::records::Seconds;

pub(crate) const DIRECTORY: &str = "https://ca.example/directory";

/// Stops a leader between two steps.
#[derive(Default)]
pub(crate) struct Fuse {
    /// Steps until then; `None`: never.
    pub(crate) left: Mutex<Option<u32>>,
    pub(crate) blown: Notify,
}

impl Fuse {
    /// Never returns once the fuse has blown.
    pub(crate) async fn step(&self) {
        let has_blown = match &mut *self.left.lock() {
            None => false,
            Some(0) => true,
            Some(left) => {
                *left -= 1;
                false
            }
        };
        if has_blown {
            self.blown.notify_one();
            std::future::pending::<()>().await;
        }
    }
}

/// An order at the CA.
pub(crate) struct CaOrder {
    pub(crate) at: Seconds,
    pub(crate) names: Vec<String>,
    pub(crate) replaces: Value,
    profile: Value,
    challenge: &'static str,
    status: &'static str,
    /// The kind of error for the first name.
    refused: Option<&'static str>,
    pub(crate) chain: Option<String>,
}

/// What edges know for a token.
type Fetch = Box<dyn Fn(&str) -> Option<AcmeChallenge> + Send + Sync>;

/// Replaces the response to a path and payload.
type Intercept = Box<dyn Fn(&str, &Value) -> Option<Response<Full<Bytes>>> + Send + Sync>;

pub(crate) struct MockCa {
    pub(crate) intercept: Mutex<Intercept>,
    pub(crate) orders: Mutex<Vec<CaOrder>>,
    /// Refuses every proof with this kind of error.
    pub(crate) refuses: Mutex<Option<&'static str>>,
    /// Windows: seconds after the certificate was issued. `None`: it has no windows.
    pub(crate) window: Option<(i64, i64)>,
    pub(crate) lifetime: Seconds,
    /// The only way in which it checks names.
    pub(crate) challenge: &'static str,
    /// Sends something else than the certificate.
    pub(crate) is_broken: bool,
    pub(crate) fetch: Fetch,
    pub(crate) now: Box<dyn Fn() -> Seconds + Send + Sync>,
    pub(crate) fuse: Arc<Fuse>,
    authority: Authority,
}

impl MockCa {
    pub(crate) fn new(
        fuse: Arc<Fuse>,
        now: impl Fn() -> Seconds + Send + Sync + 'static,
        fetch: impl Fn(&str) -> Option<AcmeChallenge> + Send + Sync + 'static,
    ) -> Self {
        let since = std::time::Duration::from_secs(now());
        Self {
            intercept: Mutex::new(Box::new(|_, _| None)),
            orders: Mutex::default(),
            refuses: Mutex::default(),
            window: None,
            lifetime: 90 * 86_400,
            challenge: "http-01",
            is_broken: false,
            fetch: Box::new(fetch),
            now: Box::new(now),
            fuse,
            authority: Authority::new("CA", Scope::Everything, since).unwrap(),
        }
    }

    pub(crate) fn orders(&self) -> MutexGuard<'_, Vec<CaOrder>> {
        self.orders.lock()
    }

    /// How many certificates it has issued.
    pub(crate) fn issued(&self) -> usize {
        self.orders().iter().filter(|order| order.chain.is_some()).count()
    }

    fn answer(&self, path: &str, payload: &Value) -> Response<Full<Bytes>> {
        if let Some(response) = self.intercept.lock()(path, payload) {
            return response;
        }
        let url = |path: &str| format!("https://ca.example/{path}");
        let mut steps = path.trim_start_matches('/').split('/');
        let (what, rest) = (steps.next().unwrap(), steps.next().unwrap_or_default());
        let number: usize = rest.parse().unwrap_or(0);
        match what {
            "directory" => {
                let mut directory = json!({"newNonce": url("nonce"), "newAccount": url("account"),
                    "newOrder": url("new"), "revokeCert": url("revoke"), "keyChange": url("key")});
                if self.window.is_some() {
                    directory["renewalInfo"] = url("renewal").into();
                }
                reply(200, &directory, "")
            }
            "nonce" => reply(200, &json!({}), ""),
            "account" => reply(200, &json!({"status": "valid"}), &url("account/1")),
            "new" => {
                let (mut orders, order) = (self.orders(), self.order(payload));
                let replaces = |one: &CaOrder| one.replaces == order.replaces;
                let is_replaced = orders.iter().any(|one| replaces(one) && one.status != "invalid");
                if order.replaces.is_string() && is_replaced {
                    let kind = "urn:ietf:params:acme:error:alreadyReplaced"; // RFC 9773 §5
                    return reply(409, &json!({"type": kind, "detail": "no luck"}), "");
                }
                orders.push(order);
                let number = orders.len() - 1;
                let order = view(&orders[number], number);
                reply(201, &order, &url(&format!("order/{number}")))
            }
            "order" => {
                let mut orders = self.orders();
                let Some(order) = orders.get_mut(number) else {
                    return reply(404, &Value::Null, ""); // and not why
                };
                let before = view(order, number);
                if order.status == "processing" {
                    order.status = "valid";
                }
                reply(200, &before, "")
            }
            "authz" => reply(200, &authorization(&self.orders()[number], number), ""),
            "challenge" => self.look(number),
            "finalize" => self.finalize(number, payload),
            "cert" => {
                let chain = self.orders()[number].chain.clone().unwrap();
                let chain = if self.is_broken { "none".to_owned() } else { chain };
                Response::builder().header("replay-nonce", "n").body(Full::from(chain)).unwrap()
            }
            "renewal" => self.renewal(),
            other => panic!("no resource {other}"),
        }
    }

    fn order(&self, payload: &Value) -> CaOrder {
        let names = payload["identifiers"].as_array().unwrap().iter();
        CaOrder {
            at: (self.now)(),
            names: names.map(|one| one["value"].as_str().unwrap().to_owned()).collect(),
            replaces: payload["replaces"].clone(),
            profile: payload["profile"].clone(),
            challenge: self.challenge,
            status: "pending",
            refused: None,
            chain: None,
        }
    }

    /// Asks an edge, as soon as the client says so.
    fn look(&self, number: usize) -> Response<Full<Bytes>> {
        let token = format!("token-{number}");
        let proof = (self.fetch)(&token);
        let refuses = *self.refuses.lock();
        let mut orders = self.orders();
        let order = &mut orders[number];
        let host = (self.challenge == "tls-alpn-01").then(|| order.names[0].clone());
        let is_right = proof.is_some_and(|proof| {
            proof.answer.starts_with(&format!("{token}."))
                && proof.host == host
                && proof.txt_name.is_some() == (self.challenge == "dns-01")
        });
        let wrong = (!is_right).then_some("unauthorized");
        let before = authorization(order, number);
        if order.status == "pending" {
            order.refused = refuses.or(wrong);
            order.status = if order.refused.is_some() { "invalid" } else { "ready" };
        }
        reply(200, &before["challenges"][0], "")
    }

    fn finalize(&self, number: usize, payload: &Value) -> Response<Full<Bytes>> {
        let mut orders = self.orders();
        assert_eq!(orders[number].status, "ready");
        let request = URL_SAFE_NO_PAD.decode(payload["csr"].as_str().unwrap()).unwrap();
        let mut request = CertificateSigningRequestParams::from_der(&request.into()).unwrap();
        let since = rcgen::date_time_ymd(1970, 1, 1);
        let after = |seconds| since + std::time::Duration::from_secs(seconds);
        let now = (self.now)();
        request.params.not_before = after(now);
        request.params.not_after = after(now + self.lifetime);
        request.params.use_authority_key_identifier_extension = true;
        let Authority { certificate, key, .. } = &self.authority;
        let issuer = Issuer::from_ca_cert_pem(certificate, KeyPair::from_pem(key).unwrap());
        let issued = request.signed_by(&issuer.unwrap()).unwrap();
        let order = &mut orders[number];
        (order.chain, order.status) = (Some(issued.pem()), "processing");
        reply(200, &view(order, number), "")
    }

    fn renewal(&self) -> Response<Full<Bytes>> {
        let (start, end) = self.window.unwrap();
        let last = self.orders().iter().filter(|one| one.chain.is_some()).map(|one| one.at).max();
        let last = i64::try_from(last.unwrap()).unwrap();
        let at = |after: i64| {
            let at = std::time::Duration::from_secs(u64::try_from(last + after).unwrap());
            humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + at).to_string()
        };
        let mut answer =
            reply(200, &json!({"suggestedWindow": {"start": at(start), "end": at(end)}}), "");
        answer.headers_mut().insert("retry-after", "21600".parse().unwrap());
        answer
    }
}

pub(crate) fn reply(status: u16, body: &Value, location: &str) -> Response<Full<Bytes>> {
    let answer = Response::builder().status(status).header("replay-nonce", "n");
    let answer = if location.is_empty() { answer } else { answer.header("location", location) };
    answer.body(Full::from(body.to_string())).unwrap()
}

fn view(order: &CaOrder, number: usize) -> Value {
    let url = |what: &str| format!("https://ca.example/{what}/{number}");
    let mut view = json!({"status": order.status, "authorizations": [url("authz")],
        "finalize": url("finalize"), "certificate": url("cert"), "profile": order.profile});
    if !order.replaces.is_null() {
        view["replaces"] = order.replaces.clone();
    }
    view
}

/// One for the whole order: enough for these tests.
fn authorization(order: &CaOrder, number: usize) -> Value {
    let (status, challenge) = match order.status {
        "pending" => ("pending", "pending"),
        "invalid" => ("invalid", "invalid"),
        _ => ("valid", "valid"),
    };
    let error = order.refused.map(
        |kind| json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": "no luck"}),
    );
    json!({"identifier": {"type": "dns", "value": order.names[0]}, "status": status,
        "challenges": [{"type": order.challenge, "url": format!("https://ca.example/challenge/{number}"),
            "token": format!("token-{number}"), "status": challenge, "error": error}]})
}

/// A connection to the CA.
pub(crate) struct Line(pub(crate) Arc<MockCa>);

impl HttpClient for Line {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let ca = Arc::clone(&self.0);
        Box::pin(async move {
            ca.fuse.step().await;
            let (head, body) = request.into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            let signed: Value = serde_json::from_slice(&body).unwrap_or_default();
            let payload = signed["payload"].as_str().unwrap_or_default();
            let payload = URL_SAFE_NO_PAD.decode(payload).unwrap();
            let payload = serde_json::from_slice(&payload).unwrap_or_default();
            let answer = ca.answer(head.uri.path(), &payload);
            ca.fuse.step().await;
            Ok(BytesResponse::from(answer))
        })
    }
}
