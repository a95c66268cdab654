//! Answers DNS queries (RFC 1035, 6891, 7871). Pure.
//!
//! The name of the zone and all names below it resolve to edges; the caller chooses them. The zone
//! has no other records except SOA, NS, and TXT for the DNS-01 challenges of ACME.
//!
//! # Invariants
//! - No input causes a panic. Only queries get a response, so two servers never answer each other
//!   endlessly.
//! - A response has only the records of its question, and is never longer than its sender accepts.
//! - If a response depends on the client's subnet, it says that it is valid only for this subnet,
//!   so that resolvers do not cache it for others.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::IpAddr;

use meridian_config::control::steering::Dns;

use crate::dns_message::{
    CLASS_ANY, CLASS_IN, DnsResponse, Header, OPCODE_QUERY, Query, Question, Record, ResponseCode,
    encode_name, kind,
};

/// The longest UDP packet that passes every network without fragmentation (DNS flag day 2020).
const MAX_PAYLOAD: u16 = 1_232;

/// The payload limit for resolvers that do not announce one.
const MIN_PAYLOAD: u16 = 512;

/// The EDNS Client Subnet option (RFC 7871 §6).
const CLIENT_SUBNET: u16 = 8;

/// The HINFO record that answers queries for all types (RFC 8482 §4.2).
const ANY_HINFO: &[u8] = b"\x07RFC8482\0";

/// Names with one of these labels are for DNS-01 challenges, and have no addresses.
const CHALLENGE_LABELS: [&[u8]; 2] = [b"_acme", b"_acme-challenge"];

/// The transport of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Udp,
    Tcp,
}

/// A query for the address of a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AddressQuery {
    /// The client's address if the resolver sent it, otherwise that of the resolver.
    pub(crate) from: IpAddr,
    pub(crate) v6: bool,
}

/// A zone whose names resolve to edges.
#[derive(Debug)]
pub(crate) struct Zone {
    name: Vec<u8>,
    /// The RDATA of the zone's SOA record.
    soa: Vec<u8>,
    /// The RDATA of the zone's NS records.
    servers: BTreeSet<Vec<u8>>,
    ttl: u32,
    max_answers: usize,
}

/// A client's subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Subnet {
    address: IpAddr,
    bits: u8,
}

impl Zone {
    /// The configured zone, or an error.
    pub(crate) fn from_config(dns: &Dns) -> Result<Self, String> {
        let name =
            |text: &str| encode_name(text).ok_or_else(|| format!("{text} is not a domain name"));
        let zone = name(&dns.zone)?;
        let ns = name(&dns.server)?;
        let servers = dns.other_servers.iter().chain([&dns.server]).map(|server| name(server));
        let ttl = u32::try_from(dns.ttl.get().as_secs()).unwrap_or(u32::MAX);
        // There are no secondary servers, so the serial and their timers do not matter.
        let serial = 1;
        let refresh = 3_600;
        let retry = 600;
        let expire = 86_400;
        let numbers = [serial, refresh, retry, expire, ttl].map(u32::to_be_bytes);
        let mailbox = name(&format!("hostmaster.{}", dns.zone))?;
        Ok(Self {
            soa: [ns.as_slice(), &mailbox, numbers.as_flattened()].concat(),
            servers: servers.collect::<Result<_, _>>()?,
            ttl,
            max_answers: usize::try_from(dns.answers.get()).unwrap_or(usize::MAX),
            name: zone,
        })
    }

    /// The response to `bytes` from a resolver at `from`. `resolve` returns the addresses for a name,
    /// or `None` if there is no usable edge. `find_txt` returns the values of a challenge name.
    pub(crate) fn respond(
        &self,
        bytes: &[u8],
        from: IpAddr,
        transport: Transport,
        find_txt: impl FnOnce(&str) -> Vec<String>,
        resolve: impl FnOnce(AddressQuery) -> Option<Vec<IpAddr>>,
    ) -> Option<Vec<u8>> {
        let header = Header::parse(bytes).filter(|header| !header.is_response())?;
        let query = Query::parse(&header, bytes);
        let mut response = DnsResponse::new(header, query, ResponseCode::NoError, MAX_PAYLOAD);
        let edns = query.and_then(|query| query.edns);
        let option = edns.and_then(|edns| edns.option(CLIENT_SUBNET));
        let subnet = option.and_then(parse_subnet);
        response.code = match query {
            _ if header.opcode() != OPCODE_QUERY => ResponseCode::NotImplemented,
            None => ResponseCode::FormatError,
            Some(_) if edns.is_some_and(|edns| edns.version > 0) => ResponseCode::BadVersion,
            Some(_) if option.is_some() && subnet.is_none() => ResponseCode::FormatError,
            Some(query) => {
                response.option = option.map(|option| (CLIENT_SUBNET, with_full_scope(option)));
                // A prefix length of 0 means that the client withholds its address.
                let client = subnet.filter(|subnet| subnet.bits > 0);
                let client = client.map_or(from, |subnet| subnet.address);
                self.add_records(&query, client, &mut response, find_txt, resolve)
            }
        };
        let max_payload =
            edns.map_or(MIN_PAYLOAD, |edns| edns.payload.clamp(MIN_PAYLOAD, MAX_PAYLOAD));
        Some(response.encode(match transport {
            Transport::Udp => max_payload.into(), // if truncated, the resolver retries over TCP
            Transport::Tcp => usize::from(u16::MAX),
        }))
    }

    fn add_records(
        &self,
        query: &Query<'_>,
        from: IpAddr,
        response: &mut DnsResponse<'_>,
        find_txt: impl FnOnce(&str) -> Vec<String>,
        resolve: impl FnOnce(AddressQuery) -> Option<Vec<IpAddr>>,
    ) -> ResponseCode {
        let question = &query.question;
        let Some(offset) = question.zone_offset(&self.name) else { return ResponseCode::Refused };
        if ![CLASS_IN, CLASS_ANY].contains(&question.class) {
            return ResponseCode::Refused;
        }
        let is_challenge = question.list_labels().any(|label| {
            CHALLENGE_LABELS.iter().any(|expected| label.eq_ignore_ascii_case(expected))
        });
        // A cached response, even an empty one, would hide the next challenge from the CA.
        let ttl = if is_challenge { 0 } else { self.ttl };
        let record = |offset, kind, data| Record { name_offset: offset, kind, ttl, data };
        match question.kind {
            kind::TXT if is_challenge => {
                let values = format_name(question).map(|name| find_txt(&name)).unwrap_or_default();
                let data = values.iter().filter_map(|value| {
                    Some([&[u8::try_from(value.len()).ok()?], value.as_bytes()].concat())
                });
                response.answers.extend(data.map(|data| record(0, kind::TXT, data)));
            }
            // With QNAME minimisation (RFC 9156), resolvers query A for the parents of a challenge
            // name. That must work even if no edge is usable.
            kind::A | kind::AAAA if !is_challenge => {
                let v6 = question.kind == kind::AAAA;
                let Some(addresses) = resolve(AddressQuery { from, v6 }) else {
                    return ResponseCode::ServerFailure; // resolvers may continue to use cached records
                };
                let data = |address| match address {
                    IpAddr::V4(address) => address.octets().to_vec(),
                    IpAddr::V6(address) => address.octets().to_vec(),
                };
                let records = addresses.into_iter().take(self.max_answers);
                response.answers.extend(records.map(|ip| record(0, question.kind, data(ip))));
            }
            kind::SOA if offset == 0 => {
                response.answers.push(record(0, kind::SOA, self.soa.clone()))
            }
            kind::NS if offset == 0 => {
                let servers = self.servers.iter().cloned();
                response.answers.extend(servers.map(|server| record(0, kind::NS, server)));
            }
            // An empty response would mean that the name has no addresses either.
            kind::ANY => response.answers.push(record(0, kind::HINFO, ANY_HINFO.to_vec())),
            kind::AXFR | kind::IXFR => return ResponseCode::Refused, // zone transfers are not supported
            _ => {}
        }
        response.is_authoritative = question.class == CLASS_IN; // RFC 1035 §6.2
        if response.answers.is_empty() {
            // Determines how long a negative response is cached (RFC 2308 §3).
            response.authorities.push(record(offset, kind::SOA, self.soa.clone()));
        }
        ResponseCode::NoError
    }
}

/// The queried name in lower case, with dots. `None`: a label is not UTF-8, or contains a dot.
fn format_name(question: &Question<'_>) -> Option<String> {
    let labels = question.list_labels();
    let labels =
        labels.map(|label| str::from_utf8(label).ok().filter(|label| !label.contains('.')));
    Some(labels.collect::<Option<Vec<_>>>()?.join(".").to_ascii_lowercase())
}

/// The subnet in an option; `None` if it is malformed (RFC 7871 §6, §7.2.1).
fn parse_subnet(data: &[u8]) -> Option<Subnet> {
    let [0, family, bits, 0, prefix @ ..] = data else { return None };
    let mut octets = [0; 16];
    let length = match family {
        0 => 0, // `dig +subnet=0` withholds the family too
        1 => 4,
        2 => 16,
        _ => return None,
    };
    let unused_bits = (8 - u32::from(*bits) % 8) % 8;
    if usize::from(*bits) > length * 8
        || prefix.len() != usize::from(bits.div_ceil(8))
        || prefix.last().is_some_and(|last| last.trailing_zeros() < unused_bits)
    {
        return None;
    }
    octets.iter_mut().zip(prefix).for_each(|(octet, prefix)| *octet = *prefix);
    let address = match octets {
        [a, b, c, d, ..] if length == 4 => IpAddr::from([a, b, c, d]),
        octets => IpAddr::from(octets),
    };
    Some(Subnet { address, bits: *bits })
}

/// The Client Subnet option for a response that is valid for the entire subnet.
fn with_full_scope(option: &[u8]) -> Vec<u8> {
    let mut data = option.to_vec();
    if let [_, _, bits, scope, ..] = data.as_mut_slice() {
        *scope = *bits;
    }
    data
}
