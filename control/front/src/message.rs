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

/// The class "internet".
pub(crate) const INTERNET: u16 = 1;

/// The class "any" of a question.
pub(crate) const ANY_CLASS: u16 = 255;

/// The opcode of a standard query.
pub(crate) const QUERY: u8 = 0;

/// The length of a message before its question.
const HEAD: usize = 12;

// The flags of a header.
const RESPONSE: u16 = 0x8000;
const AUTHORITATIVE: u16 = 0x0400;
const TRUNCATED: u16 = 0x0200;
const RECURSION_DESIRED: u16 = 0x0100;

/// The only flag of an OPT record.
const DNSSEC_OK: u16 = 0x8000;

/// The result of parsing a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    NoError = 0,
    FormatError = 1,
    ServerFailure = 2,
    NotImplemented = 4,
    Refused = 5,
    BadVersion = 16,
}

/// The header of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Head {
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
    /// The longest UDP response that the sender accepts.
    pub(crate) payload: u16,
    pub(crate) version: u8,
    is_dnssec_ok: bool,
    options: &'q [u8],
}

/// A record of class IN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    /// Length of the part of the question's name before the name of this record.
    pub(crate) below: usize,
    pub(crate) kind: u16,
    pub(crate) ttl: u32,
    pub(crate) data: Vec<u8>,
}

/// A response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Answer<'q> {
    head: Head,
    query: Option<Query<'q>>,
    pub(crate) code: Code,
    pub(crate) is_authoritative: bool,
    pub(crate) answers: Vec<Record>,
    pub(crate) authorities: Vec<Record>,
    /// The options of its OPT record, which it has only if the query had one.
    pub(crate) payload: u16,
    pub(crate) option: Option<(u16, Vec<u8>)>,
}

/// The unread bytes.
struct Rest<'b>(&'b [u8]);

impl<'b> Rest<'b> {
    fn take(&mut self, length: usize) -> Option<&'b [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    fn number(&mut self) -> Option<u16> {
        Some(u16::from_be_bytes(self.take(2)?.try_into().ok()?))
    }

    /// Skips a name, which may end in a pointer to an earlier one if `may_point`.
    fn name(&mut self, may_point: bool) -> Option<()> {
        loop {
            match self.byte()? {
                0 => return Some(()),
                length @ 1..=63 => drop(self.take(length.into())?),
                0xc0.. if may_point => return self.byte().map(drop),
                _ => return None,
            }
        }
    }

    /// The next option or record data, preceded by its length.
    fn data(&mut self) -> Option<&'b [u8]> {
        let length = self.number()?;
        self.take(length.into())
    }
}

impl Head {
    /// The header of a message; `None` if the message is too short.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let mut rest = Rest(bytes);
        let mut number = || rest.number();
        let (id, flags) = (number()?, number()?);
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
    /// Parses the rest of `bytes` after `head`; `None` if it is not a valid query with one
    /// question.
    pub(crate) fn read(head: &Head, bytes: &'q [u8]) -> Option<Self> {
        let [1, answers, authorities, additional] = head.counts else { return None };
        let mut rest = Rest(bytes.get(HEAD..)?);
        let from = rest.0;
        rest.name(false)?;
        let name = from.get(..from.len() - rest.0.len()).filter(|name| name.len() <= 255)?;
        let question = Question { name, kind: rest.number()?, class: rest.number()? };
        let (before, mut edns) = (u32::from(answers) + u32::from(authorities), None);
        for record in 0..before + u32::from(additional) {
            let is_root = rest.0.first() == Some(&0);
            rest.name(true)?;
            let (kind, class) = (rest.number()?, rest.number()?);
            let (extended, flags, data) = (rest.number()?, rest.number()?, rest.data()?);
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
        let mut rest = Rest(self.name);
        std::iter::from_fn(move || {
            let length = rest.byte().filter(|length| *length > 0)?;
            rest.take(length.into())
        })
    }

    /// The length of the name before `zone`; `None` if the name does not end with the zone.
    pub(crate) fn below(&self, zone: &[u8]) -> Option<usize> {
        let mut rest = Rest(self.name);
        while !rest.0.eq_ignore_ascii_case(zone) {
            let length = rest.byte()?;
            rest.take(length.into())?;
        }
        Some(self.name.len() - rest.0.len())
    }
}

impl<'q> Edns<'q> {
    /// The data of the first option with this number.
    pub(crate) fn option(&self, wanted: u16) -> Option<&'q [u8]> {
        self.options().flatten().find(|(number, _)| *number == wanted).map(|(_, data)| data)
    }

    /// Later EDNS versions may encode options differently.
    fn is_well_formed(&self) -> bool {
        self.version > 0 || self.options().all(|option| option.is_some())
    }

    /// Numbers and data; `None` for truncated options.
    fn options(&self) -> impl Iterator<Item = Option<(u16, &'q [u8])>> {
        let mut rest = Rest(self.options);
        std::iter::from_fn(move || {
            if rest.0.is_empty() {
                return None;
            }
            let option = rest.number().zip(rest.data());
            if option.is_none() {
                rest.0 = &[];
            }
            Some(option)
        })
    }
}

impl<'q> Answer<'q> {
    /// A response without records.
    pub(crate) fn new(head: Head, query: Option<Query<'q>>, code: Code, payload: u16) -> Self {
        Self {
            head,
            query,
            code,
            is_authoritative: false,
            answers: Vec::new(),
            authorities: Vec::new(),
            payload,
            option: None,
        }
    }

    /// The whole message, or, if it is longer than `most`, an empty one with the truncation flag.
    pub(crate) fn write(&self, most: usize) -> Vec<u8> {
        let whole = self.written(0, &self.answers, &self.authorities);
        if whole.len() <= most { whole } else { self.written(TRUNCATED, &[], &[]) }
    }

    fn written(&self, flags: u16, answers: &[Record], authorities: &[Record]) -> Vec<u8> {
        let (code, query) = (self.code as u16, self.query.as_ref());
        let edns = query.and_then(|query| query.edns);
        let authoritative = if self.is_authoritative { AUTHORITATIVE } else { 0 };
        let repeated = self.head.flags & (0x7800 | RECURSION_DESIRED); // and the opcode
        let flags = RESPONSE | repeated | authoritative | flags | (code & 0xf);
        let counts = [query.iter().len(), answers.len(), authorities.len(), edns.iter().len()];
        let mut bytes = Vec::with_capacity(512);
        for number in [self.head.id, flags].into_iter().chain(counts.map(short)) {
            bytes.extend(number.to_be_bytes());
        }
        if let Some(Query { question, .. }) = query {
            bytes.extend(question.name);
            bytes.extend([question.kind, question.class].map(u16::to_be_bytes).as_flattened());
        }
        for record in answers.iter().chain(authorities) {
            let owner = 0xc000 | short(HEAD + record.below); // a pointer into the question
            let head = [owner, record.kind, INTERNET].map(u16::to_be_bytes);
            bytes.extend(head.as_flattened());
            bytes.extend(record.ttl.to_be_bytes());
            bytes.extend(short(record.data.len()).to_be_bytes());
            bytes.extend(&record.data);
        }
        if let Some(edns) = edns {
            let option = self.option.as_ref().map(|(number, data)| {
                [&number.to_be_bytes()[..], &short(data.len()).to_be_bytes(), data].concat()
            });
            let option = option.unwrap_or_default();
            let flags = if edns.is_dnssec_ok { DNSSEC_OK } else { 0 }; // RFC 3225 §3
            bytes.push(0);
            let extended = (code >> 4) << 8; // and version 0
            let head = [kind::OPT, self.payload, extended, flags, short(option.len())];
            bytes.extend(head.map(u16::to_be_bytes).as_flattened());
            bytes.extend(option);
        }
        bytes
    }
}

/// Encodes `name`, with dots between its labels; `None` if it is invalid.
pub(crate) fn encoded(name: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(name.len() + 2);
    for label in name.split('.') {
        let length = u8::try_from(label.len()).ok().filter(|length| (1..=63).contains(length))?;
        bytes.push(length);
        bytes.extend(label.as_bytes());
    }
    bytes.push(0);
    Some(bytes).filter(|bytes| bytes.len() <= 255)
}

/// All numbers here are within the limits of a message.
fn short(length: usize) -> u16 {
    u16::try_from(length).unwrap_or(u16::MAX)
}
