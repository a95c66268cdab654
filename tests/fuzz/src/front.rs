//! DNS: queries to the front door's zone, checked with a second, strict parser.
//!
//! An input is one message.

#[path = "../../../edge/front/src/dns_zone.rs"]
mod dns_zone;

use std::net::{IpAddr};
use std::time::{Duration};

use meridian_config::control::steering::{Dns};

use self::dns_zone::{Transport, Zone};
use crate::config::{Value};
use crate::finding::{Checked, Finding, require, require_equal};

pub(crate) const SEEDS: &[&[u8]] = &[
    b"id\0\0\0\x01\0\0\0\0\0\0\x01a\x05_acme\x07example\0\0\x10\0\x01",
    b"id\x01\0\0\x01\0\0\0\0\0\0\x03www\x07example\0\0\x01\0\x01",
    b"id\0\0\0\x01\0\0\0\0\0\0\x07EXAMPLE\0\0\x06\0\xff",
    b"id\0\0\0\x01\0\0\0\0\0\x01\x01a\x07example\0\0\x1c\0\x01\
      \0\0\x29\x04\xd0\0\0\x80\0\0\x0b\0\x08\0\x07\0\x01\x18\0\xc0\0\x02",
    b"id\0\0\0\x01\0\x01\0\0\0\x01\x07example\0\0\xff\0\x01\xc0\x0c\0\x01\0\x01\0\0\0\0\0\x01a\
      \0\0\x29\x02\0\0\0\0\0\0\x0e\0\x0a\0\0\0\x08\0\x06\0\x02\x10\0\x20\x01",
];

const OPT: u16 = 41;
const FORMAT_ERROR: u16 = 1;
const TRUNCATED: u16 = 0x0200;
/// Enough IPv6 addresses to exceed 512 bytes, and with a long name the max EDNS size.
const ADDRESSES: u32 = 36;

#[derive(Debug)]
struct Message<'m> {
    flags: u16,
    questions: Vec<Question<'m>>,
    /// Answers and authorities.
    records: Vec<Record<'m>>,
    additional: Vec<Record<'m>>,
}

#[derive(Debug, PartialEq)]
struct Question<'m> {
    labels: Vec<&'m [u8]>,
    kind: u16,
    class: u16,
}

#[derive(Debug)]
struct Record<'m> {
    owner: Question<'m>,
    data: &'m [u8],
}

pub(crate) fn check_input(input: &[u8]) -> Checked {
    let zone = Zone::from_config(&Dns {
        zone: "example".to_owned(),
        server: "ns.example".to_owned(),
        other_servers: Vec::new(),
        ttl: Value(Duration::from_secs(30)),
        answers: Value(ADDRESSES),
    });
    let zone = zone.unwrap();
    check_exchange(&zone, input, Transport::Udp)?;
    check_exchange(&zone, input, Transport::Tcp)
}

fn check_exchange(zone: &Zone, input: &[u8], transport: Transport) -> Checked {
    let (v4, v6) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([1; 16]));
    let find_txt = |name: &str| vec![name.to_owned(); 2];
    let output = zone.respond(input, v4, transport, find_txt, |query| {
        let addresses = vec![if query.v6 { v6 } else { v4 }; ADDRESSES as usize];
        (input[0] != 0).then_some(addresses)
    });
    let is_query = input.len() >= 12 && input[2] & 0x80 == 0;
    require_equal(output.is_some(), is_query, "only queries get a response")?;
    let Some(output) = output else { return Ok(()) };
    let (response, length) = parse_message(&output)
        .ok_or_else(|| Finding::new("response is malformed", output.escape_ascii().to_string()))?;
    require_equal(output.len(), length, "response has trailing bytes")?;
    require_equal(&output[..2], &input[..2], "id differs")?;
    require_equal(output[2] & 0xf9, input[2] & 0x79 | 0x80, "flags differ")?;
    let is_consistent = response.flags & TRUNCATED == 0 || response.records.is_empty();
    require(is_consistent, "truncated response has records", &response)?;

    // We skip unused records without following their pointers, and so accept more than this.
    let Some((query, _)) = parse_message(input) else { return Ok(()) };
    let options = Vec::from_iter(query.additional.iter().filter(|record| record.owner.kind == OPT));
    let max = match (transport, options.first()) {
        (Transport::Tcp, _) => u16::MAX,
        (Transport::Udp, opt) => opt.map_or(512, |opt| opt.owner.class.clamp(512, 1_232)),
    };
    require(output.len() <= max.into(), "response is too long", (output.len(), max))?;
    if response.questions.is_empty() {
        let is_valid = query.questions.len() == 1
            && input[12..].starts_with(&encode_name(&query.questions[0].labels))
            && options.len() <= 1
            && options.iter().all(|opt| opt.owner.labels.is_empty() && has_whole_options(opt.data));
        return require(!is_valid, "valid query rejected", &query);
    }
    // Only a client subnet can be malformed in a query that was parsed.
    let has_options = options.iter().any(|opt| !opt.data.is_empty());
    let is_accepted = response.flags & 0xf != FORMAT_ERROR;
    require(is_accepted || has_options, "format error with a question", &response)?;
    require_equal(&response.questions, &query.questions, "question differs")?;
    require_equal(response.additional.len(), options.len(), "number of OPT records differs")?;
    check_names(&response)
}

fn check_names(response: &Message) -> Checked {
    let labels = &response.questions[0].labels;
    let is_in_zone = labels.last().is_some_and(|last| last.eq_ignore_ascii_case(b"example"));
    require(is_in_zone || response.records.is_empty(), "answer outside the zone", response)?;
    let is_related = |record: &Record| labels.ends_with(&record.owner.labels);
    require(response.records.iter().all(is_related), "record for another name", response)
}

fn encode_name(labels: &[&[u8]]) -> Vec<u8> {
    let labels = labels.iter().flat_map(|label| [&[label.len() as u8], *label].concat());
    labels.chain([0]).collect()
}

fn has_whole_options(mut data: &[u8]) -> bool {
    while let [_, _, high, low, rest @ ..] = data
        && let Some(rest) = rest.get(usize::from(u16::from_be_bytes([*high, *low]))..)
    {
        data = rest;
    }
    data.is_empty()
}

/// The message and its length (RFC 1035 §4.1).
fn parse_message(bytes: &[u8]) -> Option<(Message<'_>, usize)> {
    let mut reader = Reader { bytes, at: 2 };
    let mut number = || reader.read_number();
    let (flags, questions) = (number()?, number()?);
    let (records, additional) = (u32::from(number()?) + u32::from(number()?), number()?);
    let message = Message {
        flags,
        questions: (0..questions).map(|_| reader.read_question()).collect::<Option<_>>()?,
        records: (0..records).map(|_| reader.read_record()).collect::<Option<_>>()?,
        additional: (0..additional).map(|_| reader.read_record()).collect::<Option<_>>()?,
    };
    Some((message, reader.at))
}

struct Reader<'m> {
    bytes: &'m [u8],
    at: usize,
}

impl<'m> Reader<'m> {
    fn read_bytes(&mut self, length: usize) -> Option<&'m [u8]> {
        self.at += length;
        self.bytes.get(self.at - length..self.at)
    }

    fn read_number(&mut self) -> Option<u16> {
        Some(u16::from_be_bytes(self.read_bytes(2)?.try_into().ok()?))
    }

    /// A pointer must lead to the labels of an earlier name, which rules out loops.
    fn read_name(&mut self) -> Option<Vec<&'m [u8]>> {
        let (start, mut labels) = (self.at, Vec::new());
        loop {
            match self.read_bytes(1)?[0] {
                0 => return Some(labels),
                length @ 1..64 => labels.push(self.read_bytes(length.into())?),
                high @ 0xc0.. => {
                    let at = usize::from(u16::from_be_bytes([high & 0x3f, self.read_bytes(1)?[0]]));
                    let mut earlier = Reader { bytes: &self.bytes[..start], at };
                    labels.extend(earlier.read_name().filter(|rest| at >= 12 && !rest.is_empty())?);
                    return Some(labels);
                }
                _ => return None,
            }
        }
    }

    fn read_question(&mut self) -> Option<Question<'m>> {
        let labels = self.read_name().filter(|labels| encode_name(labels).len() <= 255)?;
        Some(Question { labels, kind: self.read_number()?, class: self.read_number()? })
    }

    fn read_record(&mut self) -> Option<Record<'m>> {
        let (owner, _ttl) = (self.read_question()?, self.read_bytes(4)?);
        let length = self.read_number()?;
        Some(Record { owner, data: self.read_bytes(length.into())? })
    }
}
