//! What the CA is asked, and what it answers, in words for operators (RFC 8555, RFC 9773).
//!
//! Each function can be repeated by another replica: an order is known by its URL, and its private key was
//! stored before.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error,
    HttpClient, Identifier, Key, NewOrder, Order, OrderStatus, Problem,
};
use meridian_config::control::acme::{self, Acme, AcmeDns};
use meridian_control_front::error::NodeError;
use meridian_control_node::backoff::Backoff;
use meridian_control_tls::authority::signing_request;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::certificates::binding::{Binding, read_hmac_key};
use crate::certificates::records::Seconds;
use crate::certificates::throttle::{ThrottleAware, Throttled};
use crate::certificates::transport::Transport;
use crate::certificates::validation::Validation;
use crate::error::RunError;

/// Makes connections to the CA.
pub(crate) type Connect = Arc<dyn Fn() -> Box<dyn HttpClient> + Send + Sync>;

/// Questions for the state of an order, after growing pauses: two minutes in total.
const QUESTIONS: u32 = 30;
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// A CA and what it needs to know.
pub(crate) struct Ca {
    /// `acme.directory` of this replica.
    pub(crate) directory: String,
    pub(crate) contact: Option<String>,
    pub(crate) profile: String,
    /// How it checks names, unless their site has a challenge.
    pub(crate) challenge: acme::Challenge,
    pub(crate) dns: Option<AcmeDns>,
    pub(crate) binding: Option<Binding>,
    pub(crate) connect: Connect,
}

/// What a CA gets at `/.well-known/acme-challenge/` and the token, within the handshake for `host`, or at `txt_name`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Challenge {
    pub(crate) token: String,
    pub(crate) answer: String,
    pub(crate) host: Option<String>,
    pub(crate) txt_name: Option<String>,
}

/// Why there is no certificate yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub(crate) struct Trouble {
    /// For operators: the host, what to do, and what the CA said.
    pub(crate) why: String,
    /// The order is void: another one has to begin.
    pub(crate) is_void: bool,
    /// The CA's `Retry-After`.
    pub(crate) retry_after: Option<Seconds>,
    /// The names because of which the CA refused a new order.
    pub(crate) rejected: Vec<String>,
}

impl Trouble {
    /// The order can go on later.
    pub(crate) fn passing(why: impl Into<String>) -> Self {
        Self { why: why.into(), is_void: false, retry_after: None, rejected: Vec::new() }
    }

    pub(crate) fn void(why: impl Into<String>) -> Self {
        Self { is_void: true, ..Self::passing(why) }
    }

    /// From an error while `doing` something.
    fn of(doing: &str, error: &Error) -> Self {
        if let Error::Other(other) = error
            && let Some(throttled) = other.downcast_ref::<Throttled>()
        {
            let cause = throttled.problem.as_ref().map_or_else(|| throttled.to_string(), said);
            let why = format!("the CA postpones {doing}: {cause}");
            return Self {
                retry_after: Some(throttled.retry_after.as_secs()),
                ..Self::passing(why)
            };
        }
        match error {
            Error::Api(problem) => {
                let why = format!("the CA refuses {doing}: {}", said(problem));
                // Not ready: another leader has finished the order, and its certificate is waiting.
                let passes = ["rateLimited", "serverInternal", "badNonce", "orderNotReady"];
                Self { is_void: !passes.contains(&kind(problem)), ..Self::passing(why) }
            }
            other => Self::passing(format!("{doing} failed and will be retried: {other}")),
        }
    }
}

/// The kind of a problem, without its namespace.
fn kind(problem: &Problem) -> &str {
    let kind = problem.r#type.as_deref().unwrap_or("unknown");
    kind.strip_prefix("urn:ietf:params:acme:error:").unwrap_or(kind)
}

/// Those of `names` that `problem` rejects. For a single one, CAs send no subproblem but quote it.
fn find_rejected(problem: &Problem, names: &[String]) -> Vec<String> {
    let is_rejection = |kind: Option<&String>| {
        let kinds = [":rejectedIdentifier", ":unsupportedIdentifier"];
        kind.is_some_and(|kind| kinds.iter().any(|known| kind.ends_with(known)))
    };
    let is_whole_rejection = is_rejection(problem.r#type.as_ref());
    let detail = problem.detail.as_deref().filter(|_| is_whole_rejection).unwrap_or_default();
    let is_rejected = |name: &&String| {
        let in_subproblem = problem.subproblems.iter().any(|one| {
            one.identifier == Some(identifier(name))
                && (is_whole_rejection || is_rejection(one.r#type.as_ref()))
        });
        in_subproblem || detail.contains(&format!("\"{name}\""))
    };
    names.iter().filter(is_rejected).cloned().collect()
}

/// What to do about a problem, and what the CA said.
fn said(problem: &Problem) -> String {
    let advice = match kind(problem) {
        "connection" => {
            "the CA cannot reach port 80 of this name, or 443 with tls-alpn-01: check its address and the firewall"
        }
        "dns" => "the CA finds no address for this name: check its DNS records",
        "unauthorized" | "incorrectResponse" => {
            "another server answered the CA, or an edge without this encryption_key_file: all \
             addresses of this name must lead to edges"
        }
        "caa" => "the CAA records of this domain forbid this CA",
        "rateLimited" => "a rate limit of the CA is reached",
        "rejectedIdentifier" => "the CA does not issue certificates for this name",
        "externalAccountRequired" => "set acme.external_account to the credentials from this CA",
        "invalidProfile" => "the CA does not offer the profile in acme.profile",
        _ => "",
    };
    format_problem(advice, problem)
}

fn format_problem(advice: &str, problem: &Problem) -> String {
    let detail = problem.detail.as_deref().unwrap_or("no details");
    let parts = problem.subproblems.iter().filter_map(|one| {
        let host = one.identifier.as_ref().map(|host| host.authorized(false).to_string());
        Some(format!("; {}: {}", host?, one.detail.as_deref()?))
    });
    let more: String = parts.collect();
    let colon = if advice.is_empty() { "" } else { "; " };
    format!("{advice}{colon}it says: {detail}{more} ({})", kind(problem))
}

impl Ca {
    /// Reads the files that `acme` names. Blocks.
    ///
    /// # Errors
    /// If there are no authorities for the connection to the CA, or the HMAC key cannot be read.
    pub(crate) fn read(acme: &Acme) -> Result<Self, RunError> {
        let transport = Transport::new(acme.roots.as_deref())
            .map_err(|error| RunError::Authorities { why: error.to_string() })?;
        let binding = acme.external_account.as_ref().map(|account| {
            let (key, file) =
                ("acme.external_account.hmac_key_file", account.hmac_key_file.clone());
            let read = read_hmac_key(&file).map_err(|why| NodeError::Secret { key, file, why });
            read.map(|key| Binding { key_id: account.key_id.clone(), key })
        });
        Ok(Self {
            binding: binding.transpose()?,
            directory: acme.directory.clone(),
            contact: acme.contact_url(),
            profile: acme.profile.clone(),
            challenge: acme.challenge,
            dns: acme.dns.clone(),
            connect: Arc::new(move || -> Box<dyn HttpClient> { Box::new(transport.clone()) }),
        })
    }

    /// The validation of sites without a challenge of their own.
    pub(crate) fn validation(&self) -> Validation<'_> {
        Validation { challenge: self.challenge, dns: self.dns.as_ref() }
    }

    /// The account with this key at the CA with this directory, which is made if the CA does not know it.
    pub(crate) async fn account(&self, directory: &str, key: &str) -> Result<Account, Trouble> {
        let doing = format!("the account at {directory}");
        let trouble = |error| Trouble { is_void: false, ..Trouble::of(&doing, &error) };
        let der = PrivatePkcs8KeyDer::from_pem_slice(key.as_bytes())
            .map_err(|_may_show_it| Trouble::passing("the key in tls/account is damaged"))?;
        let account = match self.open_account(directory, &der).await {
            // The advice for validations would mislead here.
            Err(Error::Api(problem))
                if self.binding.is_some() && kind(&problem) == "unauthorized" =>
            {
                let why = format!("the CA refuses {doing}: check acme.external_account; {problem}");
                return Err(Trouble::passing(why));
            }
            account => account.map_err(trouble)?,
        };
        if let Some(contact) = &self.contact
            && let Err(error) = account.update_contacts(&[contact.as_str()]).await
        {
            tracing::warn!(%error, "the CA rejects acme.contact; certificates are ordered anyway");
        }
        Ok(account)
    }

    async fn open_account(
        &self,
        directory: &str,
        der: &PrivatePkcs8KeyDer<'static>,
    ) -> Result<Account, Error> {
        let http = || Box::new(ThrottleAware((self.connect)()));
        let builder = || Account::builder_with_http(http());
        let key = || {
            let signer = Key::from_pkcs8_der(der.clone_key());
            signer.map(|signer| (signer, PrivateKeyDer::Pkcs8(der.clone_key())))
        };
        // The credentials are for this replica's CA, which may not be the one in use.
        let Some(binding) = self.binding.as_ref().filter(|_| directory == self.directory) else {
            return Ok(builder().create_from_key(key()?, directory.to_owned()).await?.0);
        };
        match builder().from_key(key()?, directory.to_owned()).await {
            Err(Error::Api(problem))
                if ["accountDoesNotExist", "externalAccountRequired"].contains(&kind(&problem)) => {
            }
            found => return Ok(found?.0),
        }
        let (http, contact) = (http(), self.contact.as_deref());
        binding.register(&*http, directory, der.secret_pkcs8_der(), contact).await?;
        Ok(builder().from_key(key()?, directory.to_owned()).await?.0)
    }

    /// Opens an order for `names`, and returns its URL. `replaces` is the certificate that it renews.
    pub(crate) async fn open(
        &self,
        account: &Account,
        names: &[String],
        replaces: Option<&str>,
    ) -> Result<String, Trouble> {
        let identifiers: Vec<Identifier> = names.iter().map(|name| identifier(name)).collect();
        let order = || {
            let order = NewOrder::new(&identifiers);
            if self.profile.is_empty() { order } else { order.profile(&self.profile) }
        };
        let opened = match replaces.and_then(certificate_id) {
            Some(replaces) => match account.new_order(&order().replaces(replaces)).await {
                // By an order whose URL a leader could not store before it died: that one is lost.
                Err(Error::Api(problem)) if kind(&problem) == "alreadyReplaced" => {
                    account.new_order(&order()).await
                }
                opened => opened,
            },
            None => account.new_order(&order()).await,
        };
        let opened = opened.map_err(|error| {
            let rejected = match &error {
                Error::Api(problem) => find_rejected(problem, names),
                _ => Vec::new(),
            };
            Trouble { rejected, ..Trouble::of("an order", &error) }
        })?;
        Ok(opened.url().to_owned())
    }

    /// When the CA wants this certificate to be renewed, and in how many seconds to ask again. `None`: it
    /// does not say.
    pub(crate) async fn window(
        &self,
        account: &Account,
        certificate: &str,
    ) -> Result<Option<(Seconds, Seconds, Seconds)>, Trouble> {
        let Some(id) = certificate_id(certificate) else { return Ok(None) };
        match account.renewal_info(&id).await {
            Ok((info, again)) => {
                let window = info.suggested_window;
                let since = |time: i64| Seconds::try_from(time).unwrap_or(0);
                let (start, end) = (window.start.unix_timestamp(), window.end.unix_timestamp());
                Ok(Some((since(start), since(end), again.as_secs())))
            }
            Err(Error::Unsupported(_)) => Ok(None),
            Err(error) => Err(Trouble::of("the request for renewal information", &error)),
        }
    }
}

/// The challenges of an order that are not met yet.
pub(crate) async fn challenges(
    order: &mut Order,
    validation: Validation<'_>,
) -> Result<Vec<Challenge>, Trouble> {
    let mut found = Vec::new();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization =
            authorization.map_err(|error| Trouble::of("the request for challenges", &error))?;
        if authorization.status != AuthorizationStatus::Pending {
            continue; // the CA remembers for a while what was proven
        }
        let host = authorization.identifier().to_string();
        let kind = validation.select_type(&host);
        let in_handshake = (kind == ChallengeType::TlsAlpn01).then(|| host.clone());
        let Some(challenge) = authorization.challenge(kind) else {
            let why = format!(
                "{host}: the CA does not offer the challenge type of the site or of acme.challenge for it"
            );
            return Err(Trouble::void(why));
        };
        let token = challenge.token.clone();
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if token.is_empty() || token.len() > 128 || !token.bytes().all(is_plain) {
            return Err(Trouble::void(format!("{host}: the CA sent an invalid token")));
        }
        let answer = challenge.key_authorization().as_str().to_owned();
        found.push(Challenge {
            token,
            answer,
            host: in_handshake,
            txt_name: validation.find_txt_name(&host),
        });
    }
    Ok(found)
}

/// Tells the CA to look at the answers to all challenges.
async fn look(order: &mut Order, validation: Validation<'_>) -> Result<(), Trouble> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization
            .map_err(|error| Trouble::of("the request to validate a challenge", &error))?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let host = authorization.identifier().to_string();
        if let Some(mut challenge) = authorization.challenge(validation.select_type(&host))
            && challenge.status == ChallengeStatus::Pending
        {
            let doing = format!("the request to validate {host}");
            challenge.set_ready().await.map_err(|error| Trouble::of(&doing, &error))?;
        }
    }
    Ok(())
}

/// Takes the order at `url` to its end, and returns the chain in PEM. `prove` lets edges answer challenges,
/// `rest` waits.
pub(crate) async fn finish<P, R>(
    account: &Account,
    url: &str,
    names: &[String],
    key: &str,
    validation: Validation<'_>,
    prove: impl Fn(Vec<Challenge>) -> P,
    rest: impl Fn(Duration) -> R,
) -> Result<String, Trouble>
where
    P: Future<Output = Result<(), Trouble>>,
    R: Future<Output = ()>,
{
    let trouble = |error| Trouble::of("the order", &error);
    let mut order = account.order(url.to_owned()).await.map_err(trouble)?;
    let mut has_looked = false;
    let mut backoff = Backoff::new(Duration::from_millis(500), LONGEST_PAUSE);
    for _ in 0..QUESTIONS {
        match order.state().status {
            OrderStatus::Pending if !has_looked => {
                prove(challenges(&mut order, validation).await?).await?;
                // The CA may have looked by now, if a leader that died had told it to.
                order.refresh().await.map_err(trouble)?;
                look(&mut order, validation).await?;
                has_looked = true;
            }
            OrderStatus::Ready => {
                let request = signing_request(names, key);
                let request = request.map_err(|error| Trouble::void(error.to_string()))?;
                order.finalize_csr(&request).await.map_err(trouble)?;
                continue;
            }
            OrderStatus::Valid => {
                let chain = order.certificate().await.map_err(trouble)?;
                return chain.ok_or_else(|| Trouble::passing("the CA has no certificate yet"));
            }
            OrderStatus::Invalid => {
                return Err(Trouble::void(refusal(&mut order, validation).await));
            }
            OrderStatus::Pending | OrderStatus::Processing => {}
        }
        rest(backoff.next_delay()).await;
        order.refresh().await.map_err(trouble)?;
    }
    Err(Trouble::passing("the CA has not finished within two minutes; retrying"))
}

/// Why an order became invalid: the names that were not proven.
async fn refusal(order: &mut Order, validation: Validation<'_>) -> String {
    let whole = order.state().error.as_ref().map(said);
    let mut reasons = Vec::new();
    let mut authorizations = order.authorizations();
    while let Some(Ok(authorization)) = authorizations.next().await {
        let failed = authorization.challenges.iter().find_map(|one| one.error.as_ref());
        if let Some(problem) = failed {
            let host = authorization.identifier().to_string();
            let is_lookup = ["dns", "unauthorized", "incorrectResponse"].contains(&kind(problem));
            let advice = validation.format_advice(&host).filter(|_| is_lookup);
            let why =
                advice.map_or_else(|| said(problem), |advice| format_problem(&advice, problem));
            reasons.push(format!("{host}: {why}"));
        }
    }
    if reasons.is_empty() {
        return whole
            .unwrap_or_else(|| "the CA marked the order invalid without a reason".to_owned());
    }
    reasons.join("; ")
}

fn identifier(name: &str) -> Identifier {
    name.parse::<IpAddr>().map_or_else(|_name| Identifier::Dns(name.to_owned()), Identifier::Ip)
}

fn certificate_id(text: &str) -> Option<CertificateIdentifier<'_>> {
    let (authority, serial) = text.split_once('.')?;
    Some(CertificateIdentifier {
        authority_key_identifier: Cow::Borrowed(authority),
        serial: Cow::Borrowed(serial),
    })
}

#[cfg(test)]
mod tests {
    use instant_acme::Problem;
    use serde_json::json;

    use super::{Error, Trouble};

    fn trouble(kind: &str) -> Trouble {
        let problem = json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": "D",
            "subproblems": [{"identifier": {"type": "dns", "value": "a.example"}, "detail": "E"}]});
        let problem: Problem = serde_json::from_value(problem).unwrap();
        Trouble::of("the order", &Error::Api(problem))
    }

    #[test]
    fn troubles_say_what_to_do_and_what_the_ca_said() {
        let dns = trouble("dns");
        assert!(dns.is_void && dns.why.contains("check its DNS records"), "{dns:?}");
        assert!(dns.why.ends_with("it says: D; a.example: E (dns)"), "{dns:?}");
        for kind in ["rateLimited", "orderNotReady"] {
            assert!(!trouble(kind).is_void, "{kind}: the order can go on later");
        }
        assert!(trouble("new").why.contains(": it says: D"));
    }
}
