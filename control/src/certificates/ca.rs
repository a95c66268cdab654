//! The ACME client: requests to the CA, and error messages for operators (RFC 8555, RFC 9773).
//!
//! Another replica can repeat each function: an order is identified by its URL, and its private key
//! was stored beforehand.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error,
    HttpClient, Identifier, Key, NewOrder, Order, OrderStatus, Problem,
};
use meridian_config::control::acme::{self, Acme, AcmeDns};
use meridian_control_node::backoff::Backoff;
use meridian_control_node::error::NodeError;
use meridian_control_replication::error::RunError;
use meridian_control_tls::authority::create_csr;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::certificates::binding::{AccountBinding, read_hmac_key};
use crate::certificates::records::Seconds;
use crate::certificates::throttle::{ThrottleAware, Throttled};
use crate::certificates::transport::Transport;
use crate::certificates::validation::Validation;

/// Creates HTTP clients for the CA.
pub(crate) type ClientFactory = Arc<dyn Fn() -> Box<dyn HttpClient> + Send + Sync>;

/// Max polls of an order's status, with growing delays: two minutes in total.
const MAX_POLLS: u32 = 30;
const MAX_POLL_DELAY: Duration = Duration::from_secs(5);

/// The settings and credentials for a CA.
pub(crate) struct Ca {
    /// `acme.directory` of this replica.
    pub(crate) directory: String,
    pub(crate) contact: Option<String>,
    pub(crate) profile: String,
    /// The challenge type for sites that do not set their own.
    pub(crate) challenge: acme::Challenge,
    pub(crate) dns: Option<AcmeDns>,
    pub(crate) binding: Option<AccountBinding>,
    pub(crate) connect: ClientFactory,
}

/// A challenge response. It is served at `/.well-known/acme-challenge/TOKEN`, in the TLS handshake
/// for `host`, or as the TXT record `txt_name`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PendingChallenge {
    pub(crate) token: String,
    pub(crate) key_authorization: String,
    pub(crate) host: Option<String>,
    pub(crate) txt_name: Option<String>,
}

/// A failed step of a certificate order.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct AcmeError {
    /// The message for operators: the host, advice, and the CA's error.
    pub(crate) message: String,
    /// The order cannot continue: a new one is needed.
    pub(crate) is_fatal: bool,
    /// The CA's `Retry-After`.
    pub(crate) retry_after: Option<Seconds>,
    /// The names for which the CA rejected a new order.
    pub(crate) rejected: Vec<String>,
}

impl AcmeError {
    /// An error after which the order can be retried.
    pub(crate) fn transient(message: impl Into<String>) -> Self {
        Self { message: message.into(), is_fatal: false, retry_after: None, rejected: Vec::new() }
    }

    pub(crate) fn fatal(message: impl Into<String>) -> Self {
        Self { is_fatal: true, ..Self::transient(message) }
    }

    /// Converts an error of the ACME client. `action` names the failed operation.
    fn from_client(action: &str, error: &Error) -> Self {
        if let Error::Other(other) = error
            && let Some(throttled) = other.downcast_ref::<Throttled>()
        {
            let cause =
                throttled.problem.as_ref().map_or_else(|| throttled.to_string(), describe_problem);
            let message = format!("the CA postpones {action}: {cause}");
            return Self {
                retry_after: Some(throttled.retry_after.as_secs()),
                ..Self::transient(message)
            };
        }
        match error {
            Error::Api(problem) => {
                let message = format!("the CA refuses {action}: {}", describe_problem(problem));
                // `orderNotReady`: another leader has finalized the order, and its certificate can
                // be downloaded.
                let transient_types =
                    ["rateLimited", "serverInternal", "badNonce", "orderNotReady"];
                Self {
                    is_fatal: !transient_types.contains(&problem_type(problem)),
                    ..Self::transient(message)
                }
            }
            other => Self::transient(format!("{action} failed and will be retried: {other}")),
        }
    }
}

/// The type of a problem, without its namespace.
fn problem_type(problem: &Problem) -> &str {
    let kind = problem.r#type.as_deref().unwrap_or("unknown");
    kind.strip_prefix("urn:ietf:params:acme:error:").unwrap_or(kind)
}

/// The `names` that `problem` rejects. If only one name is rejected, CAs quote it in the detail
/// instead of sending a subproblem.
fn find_rejected(problem: &Problem, names: &[String]) -> Vec<String> {
    let is_rejection = |kind: Option<&String>| {
        let kinds = [":rejectedIdentifier", ":unsupportedIdentifier"];
        kind.is_some_and(|kind| kinds.iter().any(|suffix| kind.ends_with(suffix)))
    };
    let is_order_rejected = is_rejection(problem.r#type.as_ref());
    let detail = problem.detail.as_deref().filter(|_| is_order_rejected).unwrap_or_default();
    let is_rejected = |name: &&String| {
        let in_subproblem = problem.subproblems.iter().any(|item| {
            item.identifier == Some(to_identifier(name))
                && (is_order_rejected || is_rejection(item.r#type.as_ref()))
        });
        in_subproblem || detail.contains(&format!("\"{name}\""))
    };
    names.iter().filter(is_rejected).cloned().collect()
}

/// Formats advice for the operator, followed by the CA's error.
fn describe_problem(problem: &Problem) -> String {
    let advice = match problem_type(problem) {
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
    let parts = problem.subproblems.iter().filter_map(|item| {
        let host = item.identifier.as_ref().map(|host| host.authorized(false).to_string());
        Some(format!("; {}: {}", host?, item.detail.as_deref()?))
    });
    let details: String = parts.collect();
    let colon = if advice.is_empty() { "" } else { "; " };
    format!("{advice}{colon}it says: {detail}{details} ({})", problem_type(problem))
}

impl Ca {
    /// Reads the files that `acme` names. Blocks.
    ///
    /// # Errors
    /// If there are no root certificates for the connection to the CA, or the HMAC key cannot be
    /// read.
    pub(crate) fn load(acme: &Acme) -> Result<Self, RunError> {
        let transport = Transport::new(acme.roots.as_deref())
            .map_err(|error| RunError::AcmeRoots { reason: error.to_string() })?;
        let binding = acme.external_account.as_ref().map(|account| {
            let key = "acme.external_account.hmac_key_file";
            let file = account.hmac_key_file.clone();
            let read = read_hmac_key(&file).map_err(|message| NodeError::Secret {
                key,
                file,
                why: message,
            });
            read.map(|key| AccountBinding { key_id: account.key_id.clone(), key })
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

    /// The validation settings for sites that do not set their own challenge type.
    pub(crate) fn validation(&self) -> Validation<'_> {
        Validation { challenge: self.challenge, dns: self.dns.as_ref() }
    }

    /// Returns the account of `key` at the CA `directory`, and creates it if it does not exist.
    pub(crate) async fn get_account(
        &self,
        directory: &str,
        key: &str,
    ) -> Result<Account, AcmeError> {
        let action = format!("the account at {directory}");
        let to_error =
            |error| AcmeError { is_fatal: false, ..AcmeError::from_client(&action, &error) };
        let der = PrivatePkcs8KeyDer::from_pem_slice(key.as_bytes())
            .map_err(|_may_leak_key| AcmeError::transient("the key in tls/account is damaged"))?;
        let account = match self.open_account(directory, &der).await {
            // The usual advice for `unauthorized` is about host validation, and would mislead here.
            Err(Error::Api(problem))
                if self.binding.is_some() && problem_type(&problem) == "unauthorized" =>
            {
                let message =
                    format!("the CA refuses {action}: check acme.external_account; {problem}");
                return Err(AcmeError::transient(message));
            }
            account => account.map_err(to_error)?,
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
        // The binding credentials are for the CA in this replica's config, which may not be the CA
        // in use.
        let Some(binding) = self.binding.as_ref().filter(|_| directory == self.directory) else {
            return Ok(builder().create_from_key(key()?, directory.to_owned()).await?.0);
        };
        match builder().from_key(key()?, directory.to_owned()).await {
            Err(Error::Api(problem))
                if ["accountDoesNotExist", "externalAccountRequired"]
                    .contains(&problem_type(&problem)) => {}
            found => return Ok(found?.0),
        }
        let http = http();
        let contact = self.contact.as_deref();
        binding.register(&*http, directory, der.secret_pkcs8_der(), contact).await?;
        Ok(builder().from_key(key()?, directory.to_owned()).await?.0)
    }

    /// Creates an order for `names`, and returns its URL. `replaces` is the certificate that it
    /// renews.
    pub(crate) async fn create_order(
        &self,
        account: &Account,
        names: &[String],
        replaces: Option<&str>,
    ) -> Result<String, AcmeError> {
        let identifiers: Vec<Identifier> = names.iter().map(|name| to_identifier(name)).collect();
        let order = || {
            let order = NewOrder::new(&identifiers);
            if self.profile.is_empty() { order } else { order.profile(&self.profile) }
        };
        let created = match replaces.and_then(certificate_id) {
            Some(replaces) => match account.new_order(&order().replaces(replaces)).await {
                // An earlier order already replaces this certificate, but was lost: its leader died
                // before storing the URL.
                Err(Error::Api(problem)) if problem_type(&problem) == "alreadyReplaced" => {
                    account.new_order(&order()).await
                }
                created => created,
            },
            None => account.new_order(&order()).await,
        };
        let created = created.map_err(|error| {
            let rejected = match &error {
                Error::Api(problem) => find_rejected(problem, names),
                _ => Vec::new(),
            };
            AcmeError { rejected, ..AcmeError::from_client("an order", &error) }
        })?;
        Ok(created.url().to_owned())
    }

    /// The start and end of the renewal window that the CA suggests, and the seconds until the next
    /// poll. `None`: the CA does not provide one.
    pub(crate) async fn renewal_window(
        &self,
        account: &Account,
        certificate: &str,
    ) -> Result<Option<(Seconds, Seconds, Seconds)>, AcmeError> {
        let Some(id) = certificate_id(certificate) else { return Ok(None) };
        match account.renewal_info(&id).await {
            Ok((info, retry_after)) => {
                let window = info.suggested_window;
                let to_seconds = |time: i64| Seconds::try_from(time).unwrap_or(0);
                let start = window.start.unix_timestamp();
                let end = window.end.unix_timestamp();
                if end <= start {
                    // RFC 9773 §4.2: this is the same as no response.
                    return Err(AcmeError::transient("the renewal window ends before it starts"));
                }
                Ok(Some((to_seconds(start), to_seconds(end), retry_after.as_secs())))
            }
            Err(Error::Unsupported(_)) => Ok(None),
            Err(error) => {
                Err(AcmeError::from_client("the request for renewal information", &error))
            }
        }
    }
}

/// The pending challenges of an order.
pub(crate) async fn pending_challenges(
    order: &mut Order,
    validation: Validation<'_>,
) -> Result<Vec<PendingChallenge>, AcmeError> {
    let mut pending = Vec::new();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization
            .map_err(|error| AcmeError::from_client("the request for challenges", &error))?;
        if authorization.status != AuthorizationStatus::Pending {
            continue; // the CA caches valid authorizations for a while
        }
        let host = authorization.identifier().to_string();
        let kind = validation.select_type(&host);
        let alpn_host = (kind == ChallengeType::TlsAlpn01).then(|| host.clone());
        let Some(challenge) = authorization.challenge(kind) else {
            let message = format!(
                "{host}: the CA does not offer the challenge type of the site or of acme.challenge for it"
            );
            return Err(AcmeError::fatal(message));
        };
        let token = challenge.token.clone();
        let is_token_char = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if token.is_empty() || token.len() > 128 || !token.bytes().all(is_token_char) {
            return Err(AcmeError::fatal(format!("{host}: the CA sent an invalid token")));
        }
        let key_authorization = challenge.key_authorization().as_str().to_owned();
        pending.push(PendingChallenge {
            token,
            key_authorization,
            host: alpn_host,
            txt_name: validation.find_txt_name(&host),
        });
    }
    Ok(pending)
}

/// Requests the validation of all pending challenges.
async fn request_validation(
    order: &mut Order,
    validation: Validation<'_>,
) -> Result<(), AcmeError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization.map_err(|error| {
            AcmeError::from_client("the request to validate a challenge", &error)
        })?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let host = authorization.identifier().to_string();
        if let Some(mut challenge) = authorization.challenge(validation.select_type(&host))
            && challenge.status == ChallengeStatus::Pending
        {
            let action = format!("the request to validate {host}");
            challenge.set_ready().await.map_err(|error| AcmeError::from_client(&action, &error))?;
        }
    }
    Ok(())
}

/// Completes the order at `url`, and returns the chain in PEM. `publish` publishes the challenge
/// responses to edges; `sleep` sleeps.
pub(crate) async fn complete_order<P, R>(
    account: &Account,
    url: &str,
    names: &[String],
    key: &str,
    validation: Validation<'_>,
    publish: impl Fn(Vec<PendingChallenge>) -> P,
    sleep: impl Fn(Duration) -> R,
) -> Result<String, AcmeError>
where
    P: Future<Output = Result<(), AcmeError>>,
    R: Future<Output = ()>,
{
    let to_error = |error| AcmeError::from_client("the order", &error);
    let mut order = account.order(url.to_owned()).await.map_err(to_error)?;
    let mut is_submitted = false;
    let mut backoff = Backoff::new(Duration::from_millis(500), MAX_POLL_DELAY);
    for _ in 0..MAX_POLLS {
        match order.state().status {
            OrderStatus::Pending if !is_submitted => {
                publish(pending_challenges(&mut order, validation).await?).await?;
                // The CA may have validated by now, if a previous leader requested that before it
                // died.
                order.refresh().await.map_err(to_error)?;
                request_validation(&mut order, validation).await?;
                is_submitted = true;
            }
            OrderStatus::Ready => {
                let request = create_csr(names, key);
                let request = request.map_err(|error| AcmeError::fatal(error.to_string()))?;
                order.finalize_csr(&request).await.map_err(to_error)?;
                continue;
            }
            OrderStatus::Valid => {
                let chain = order.certificate().await.map_err(to_error)?;
                return chain.ok_or_else(|| AcmeError::transient("the CA has no certificate yet"));
            }
            OrderStatus::Invalid => {
                return Err(AcmeError::fatal(describe_invalid_order(&mut order, validation).await));
            }
            OrderStatus::Pending | OrderStatus::Processing => {}
        }
        sleep(backoff.next_delay()).await;
        order.refresh().await.map_err(to_error)?;
    }
    Err(AcmeError::transient("the CA has not finished within two minutes; retrying"))
}

/// Describes why an order became invalid: the names that failed validation.
async fn describe_invalid_order(order: &mut Order, validation: Validation<'_>) -> String {
    let order_error = order.state().error.as_ref().map(describe_problem);
    let mut reasons = Vec::new();
    let mut authorizations = order.authorizations();
    while let Some(Ok(authorization)) = authorizations.next().await {
        let failed = authorization.challenges.iter().find_map(|item| item.error.as_ref());
        if let Some(problem) = failed {
            let host = authorization.identifier().to_string();
            let is_lookup =
                ["dns", "unauthorized", "incorrectResponse"].contains(&problem_type(problem));
            let advice = validation.format_advice(&host).filter(|_| is_lookup);
            let message = advice.map_or_else(
                || describe_problem(problem),
                |advice| format_problem(&advice, problem),
            );
            reasons.push(format!("{host}: {message}"));
        }
    }
    if reasons.is_empty() {
        return order_error
            .unwrap_or_else(|| "the CA marked the order invalid without a reason".to_owned());
    }
    reasons.join("; ")
}

fn to_identifier(name: &str) -> Identifier {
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

    use super::{AcmeError, Error};

    fn trouble(kind: &str) -> AcmeError {
        let problem = json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": "D",
            "subproblems": [{"identifier": {"type": "dns", "value": "a.example"}, "detail": "E"}]});
        let problem: Problem = serde_json::from_value(problem).unwrap();
        AcmeError::from_client("the order", &Error::Api(problem))
    }

    #[test]
    fn troubles_say_what_to_do_and_what_the_ca_said() {
        let dns = trouble("dns");
        assert!(dns.is_fatal && dns.message.contains("check its DNS records"), "{dns:?}");
        assert!(dns.message.ends_with("it says: D; a.example: E (dns)"), "{dns:?}");
        for kind in ["rateLimited", "orderNotReady"] {
            assert!(!trouble(kind).is_fatal, "{kind}: the order can go on later");
        }
        assert!(trouble("new").message.contains(": it says: D"));
    }
}
