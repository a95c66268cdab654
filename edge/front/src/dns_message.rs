//! Parses DNS queries and writes responses (RFC 1035 §4, RFC 6891 §6). Pure.
//!
//! Types, classes, opcodes and options are plain numbers, so new ones need no change here.
//!
//! # Invariants
//! - No input causes a panic, or more steps than it has bytes.

/// Types of records (RFC 1035 §3.2, RFC 3596).
pub(crate) mod kind {
    pub(crate) const A: u16 = 1;
    pub(crate) const NS: u16 = 2;
    pub(crate) const SOA: u16 = 6;
    pub(crate) const HINFO: u16 = 13;
    pub(crate) const TXT: u16 = 16;
    pub(crate) const AAAA: u16 = 28;
    pub(crate) const OPT: u16 = 41;
    pub(crate) const IXFR: u16 = 251;
    pub(crate) const AXFR: u16 = 252;
    pub(crate) const ANY: u16 = 255;
}

pub(crate) const CLASS_IN: u16 = 1;

/// The class ANY, which only questions use.
pub(crate) const CLASS_ANY: u16 = 255;

/// The opcode of a standard query.
pub(crate) const OPCODE_QUERY: u8 = 0;

/// The length of a message before its question.
const HEADER_LEN: usize = 12;

// The flags of a header.
const RESPONSE: u16 = 0x8000;
const AUTHORITATIVE: u16 = 0x0400;
const TRUNCATED: u16 = 0x0200;
const RECURSION_DESIRED: u16 = 0x0100;

/// The only flag of an OPT record.
const DNSSEC_OK: u16 = 0x8000;

/// The response code (RCODE).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseCode {
    NoError = 0,
    FormatError = 1,
    ServerFailure = 2,
    NotImplemented = 4,
    Refused = 5,
    BadVersion = 16,
}

/// The header of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    id: u16,
    flags: u16,
    /// The numbers of questions, answers, authorities and additional records.
    counts: [u16; 4],
}

/// A query with one question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Query<'q> {
    pub(crate) question: Question<'q>,
    pub(crate) edns: Option<Edns<'q>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Question<'q> {
    /// The labels, each preceded by its length, up to the empty one.
    name: &'q [u8],
    pub(crate) kind: u16,
    pub(crate) class: u16,
}

/// The OPT record of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Edns<'q> {
    /// The max UDP response size that the sender accepts.
    pub(crate) payload: u16,
    pub(crate) version: u8,
    is_dnssec_ok: bool,
    options: &'q [u8],
}

/// A record of class IN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    /// The offset of this record's name within the question's name.
    pub(crate) name_offset: usize,
    pub(crate) kind: u16,
    pub(crate) ttl: u32,
    pub(crate) data: Vec<u8>,
}

/// A response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DnsResponse<'q> {
    header: Header,
    query: Option<Query<'q>>,
    pub(crate) code: ResponseCode,
    pub(crate) is_authoritative: bool,
    pub(crate) answers: Vec<Record>,
    pub(crate) authorities: Vec<Record>,
    /// The UDP payload size for the OPT record, which is sent only if the query had one.
    pub(crate) payload: u16,
    pub(crate) option: Option<(u16, Vec<u8>)>,
}

/// A cursor over the unread bytes.
struct ByteReader<'b>(&'b [u8]);

impl<'b> ByteReader<'b> {
    fn take(&mut self, length: usize) -> Option<&'b [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn read_u8(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    fn read_u16(&mut self) -> Option<u16> {
        Some(u16::from_be_bytes(self.take(2)?.try_into().ok()?))
    }

    /// Skips a name, which may end in a compression pointer if `allow_pointer`.
    fn skip_name(&mut self, allow_pointer: bool) -> Option<()> {
        loop {
            match self.read_u8()? {
                0 => return Some(()),
                length @ 1..=63 => drop(self.take(length.into())?),
                0xc0.. if allow_pointer => return self.read_u8().map(drop),
                _ => return None,
            }
        }
    }

    /// The next option or record data, preceded by its length.
    fn read_data(&mut self) -> Option<&'b [u8]> {
        let length = self.read_u16()?;
        self.take(length.into())
    }
}

impl Header {
    /// The header of a message; `None` if the message is too short.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader(bytes);
        let mut number = || reader.read_u16();
        let id = number()?;
        let flags = number()?;
        Some(Self { id, flags, counts: [number()?, number()?, number()?, number()?] })
    }

    pub(crate) fn is_response(&self) -> bool {
        self.flags & RESPONSE != 0
    }

    pub(crate) fn opcode(&self) -> u8 {
        let [high, _] = self.flags.to_be_bytes();
        high >> 3 & 0xf
    }
}

impl<'q> Query<'q> {
    /// Parses the rest of `bytes` after `header`; `None` if it is not a valid query with one
    /// question.
    pub(crate) fn parse(header: &Header, bytes: &'q [u8]) -> Option<Self> {
        let [1, answers, authorities, additional] = header.counts else { return None };
        let mut reader = ByteReader(bytes.get(HEADER_LEN..)?);
        // The question has the first name in the message, so it cannot use a compression pointer.
        let from = reader.0;
        reader.skip_name(false)?;
        let name = from.get(..from.len() - reader.0.len()).filter(|name| name.len() <= 255)?;
        let question = Question { name, kind: reader.read_u16()?, class: reader.read_u16()? };
        let before = u32::from(answers) + u32::from(authorities);
        let mut edns = None;
        for record in 0..before + u32::from(additional) {
            let is_root = reader.0.first() == Some(&0);
            reader.skip_name(true)?;
            let kind = reader.read_u16()?;
            let class = reader.read_u16()?;
            let extended = reader.read_u16()?;
            let flags = reader.read_u16()?;
            let data = reader.read_data()?;
            if kind != kind::OPT || record < before {
                continue;
            }
            let [_code, version] = extended.to_be_bytes();
            let is_dnssec_ok = flags & DNSSEC_OK != 0;
            let opt = Edns { payload: class, version, is_dnssec_ok, options: data };
            if !is_root || !opt.is_well_formed() || edns.replace(opt).is_some() {
                return None;
            }
        }
        Some(Self { question, edns })
    }
}

impl Question<'_> {
    /// The labels of the name, without the empty last one.
    pub(crate) fn list_labels(&self) -> impl Iterator<Item = &[u8]> {
        let mut reader = ByteReader(self.name);
        std::iter::from_fn(move || {
            let length = reader.read_u8().filter(|length| *length > 0)?;
            reader.take(length.into())
        })
    }

    /// The length of the name before `zone`; `None` if the name does not end with the zone.
    pub(crate) fn zone_offset(&self, zone: &[u8]) -> Option<usize> {
        let mut reader = ByteReader(self.name);
        while !reader.0.eq_ignore_ascii_case(zone) {
            let length = reader.read_u8()?;
            reader.take(length.into())?;
        }
        Some(self.name.len() - reader.0.len())
    }
}

impl<'q> Edns<'q> {
    /// The data of the first option with this code.
    pub(crate) fn option(&self, code: u16) -> Option<&'q [u8]> {
        self.options().flatten().find(|(number, _)| *number == code).map(|(_, data)| data)
    }

    /// Whether the options can be parsed. Always `true` for later EDNS versions, which may encode
    /// them differently.
    fn is_well_formed(&self) -> bool {
        self.version > 0 || self.options().all(|option| option.is_some())
    }

    /// The code and data of each option; `None` for a truncated option.
    fn options(&self) -> impl Iterator<Item = Option<(u16, &'q [u8])>> {
        let mut reader = ByteReader(self.options);
        std::iter::from_fn(move || {
            if reader.0.is_empty() {
                return None;
            }
            let option = reader.read_u16().zip(reader.read_data());
            if option.is_none() {
                reader.0 = &[];
            }
            Some(option)
        })
    }
}

impl<'q> DnsResponse<'q> {
    /// A response without records.
    pub(crate) fn new(
        header: Header,
        query: Option<Query<'q>>,
        code: ResponseCode,
        payload: u16,
    ) -> Self {
        Self {
            header,
            query,
            code,
            is_authoritative: false,
            answers: Vec::new(),
            authorities: Vec::new(),
            payload,
            option: None,
        }
    }

    /// Encodes the message. If it is longer than `max_len`, encodes one without records and with
    /// the truncation flag instead.
    pub(crate) fn encode(&self, max_len: usize) -> Vec<u8> {
        let full = self.encode_records(0, &self.answers, &self.authorities);
        if full.len() <= max_len { full } else { self.encode_records(TRUNCATED, &[], &[]) }
    }

    fn encode_records(&self, flags: u16, answers: &[Record], authorities: &[Record]) -> Vec<u8> {
        let code = self.code as u16;
        let query = self.query.as_ref();
        let edns = query.and_then(|query| query.edns);
        let authoritative = if self.is_authoritative { AUTHORITATIVE } else { 0 };
        let echoed = self.header.flags & (0x7800 | RECURSION_DESIRED); // 0x7800 is the opcode
        let flags = RESPONSE | echoed | authoritative | flags | (code & 0xf);
        let counts = [query.iter().len(), answers.len(), authorities.len(), edns.iter().len()];
        let mut bytes = Vec::with_capacity(512);
        for number in [self.header.id, flags].into_iter().chain(counts.map(saturate_u16)) {
            bytes.extend(number.to_be_bytes());
        }
        if let Some(Query { question, .. }) = query {
            bytes.extend(question.name);
            bytes.extend([question.kind, question.class].map(u16::to_be_bytes).as_flattened());
        }
        for record in answers.iter().chain(authorities) {
            let owner = 0xc000 | saturate_u16(HEADER_LEN + record.name_offset); // a pointer into the question
            let header = [owner, record.kind, CLASS_IN].map(u16::to_be_bytes);
            bytes.extend(header.as_flattened());
            bytes.extend(record.ttl.to_be_bytes());
            bytes.extend(saturate_u16(record.data.len()).to_be_bytes());
            bytes.extend(&record.data);
        }
        if let Some(edns) = edns {
            let option = self.option.as_ref().map(|(number, data)| {
                [&number.to_be_bytes()[..], &saturate_u16(data.len()).to_be_bytes(), data].concat()
            });
            let option = option.unwrap_or_default();
            let flags = if edns.is_dnssec_ok { DNSSEC_OK } else { 0 }; // RFC 3225 §3
            bytes.push(0);
            let extended = (code >> 4) << 8; // upper RCODE bits, then version 0
            let header = [kind::OPT, self.payload, extended, flags, saturate_u16(option.len())];
            bytes.extend(header.map(u16::to_be_bytes).as_flattened());
            bytes.extend(option);
        }
        bytes
    }
}

/// Encodes `name`, with dots between its labels; `None` if it is invalid.
pub(crate) fn encode_name(name: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(name.len() + 2);
    for label in name.split('.') {
        let length = u8::try_from(label.len()).ok().filter(|length| (1..=63).contains(length))?;
        bytes.push(length);
        bytes.extend(label.as_bytes());
    }
    bytes.push(0);
    Some(bytes).filter(|bytes| bytes.len() <= 255)
}

/// Never saturates in practice: all lengths are within the limits of a message.
fn saturate_u16(length: usize) -> u16 {
    u16::try_from(length).unwrap_or(u16::MAX)
}
