//! Reads PEM files (RFC 7468) as editors, shells and `cat` leave them.
//!
//! Accepted: byte order marks, UTF-16, any line ends, indentation, literal `\n`, blocks joined without
//! a newline, and text between blocks. Lines that start with `#` or `;` are comments.
//!
//! # Invariants
//! - A damaged block is an error, never skipped: a chain or a list of CAs would silently lose an entry.
//!   So is a block that may hold a certificate in another format, and a second private key.
//! - Errors contain line numbers and labels, never the content of a block.

use rustls::pki_types::pem::PemObject;
use tracing::warn;

use crate::error::TlsError;

const DASHES: &str = "-----";
const CERTIFICATE: &str = "CERTIFICATE";
/// The labels of private keys: PKCS #8, PKCS #1 and SEC 1.
const KEYS: [&str; 3] = ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"];
/// A list of revoked certificates.
const REVOCATIONS: &str = "X509 CRL";
/// How the labels end of other blocks that hold no certificate, such as `EC PARAMETERS`.
const OTHER_ENDINGS: [&str; 4] = [" KEY", " PARAMETERS", " REQUEST", REVOCATIONS];
/// Max label length: longer than any real label, and shorter than any key, so that errors never
/// quote a key.
const MAX_LABEL: usize = 40;
/// Base64 characters per line (RFC 7468 §2).
const LINE_LENGTH: usize = 64;
/// The first byte of a certificate, key or PKCS #12 archive in DER.
const DER_SEQUENCE: u8 = 0x30;

/// The text between a `BEGIN` line and its `END` line.
pub(crate) struct Block {
    label: String,
    /// The Base64 text, without whitespace.
    body: String,
    /// The number of its `BEGIN` line, from 1.
    line: usize,
}

impl Block {
    /// The block in the strict form that every parser reads.
    pub(crate) fn to_pem(&self) -> String {
        let mut pem = format!("{DASHES}BEGIN {}{DASHES}\n", self.label);
        for line in self.body.as_bytes().chunks(LINE_LENGTH) {
            pem.push_str(&String::from_utf8_lossy(line));
            pem.push('\n');
        }
        format!("{pem}{DASHES}END {}{DASHES}\n", self.label)
    }

    pub(crate) fn decode<T: PemObject>(&self) -> Result<T, TlsError> {
        T::from_pem_slice(self.to_pem().as_bytes()).map_err(|_may_quote_a_key| TlsError::Pem {
            line: self.line,
            problem: format!("the {} block is not valid Base64", self.label),
        })
    }

    fn is_encrypted(&self) -> bool {
        self.label == "ENCRYPTED PRIVATE KEY" || self.body.starts_with("Proc-Type:4,ENCRYPTED")
    }
}

/// The ASCII text in a file. PEM has no other characters, so this decodes UTF-8 and UTF-16 with or
/// without byte order marks, even if `cat` or `>>` has mixed them in one file.
pub fn extract_ascii(file: &[u8]) -> String {
    let is_text = |byte: &u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    file.iter().copied().filter(is_text).map(char::from).collect()
}

/// The certificates in a file, at least one.
pub(crate) fn find_certificates(file: &[u8]) -> Result<Vec<Block>, TlsError> {
    let (certificates, others): (Vec<Block>, Vec<Block>) =
        split_blocks(file)?.into_iter().partition(|block| block.label == CERTIFICATE);
    if certificates.is_empty() {
        return Err(explain_missing("certificate", others).unwrap_or(TlsError::NoCertificate));
    }
    for Block { label, line, .. } in others {
        if label == REVOCATIONS {
            warn!(line, "revocation list in a PEM file ignored");
        } else if !OTHER_ENDINGS.iter().any(|ending| label.ends_with(ending)) {
            let problem = format!(
                "a {label} block cannot be read: remove it, or convert it to {CERTIFICATE} with \
                 `openssl x509` or `openssl pkcs7 -print_certs`"
            );
            return Err(TlsError::Pem { line, problem });
        }
    }
    Ok(certificates)
}

/// What a file of certificates contains, such as `2 certificates; not used: X509 CRL in line 40`.
///
/// # Errors
/// If a block is damaged.
pub fn describe_certificates(file: &[u8]) -> Result<String, TlsError> {
    let (certificates, others): (Vec<Block>, Vec<Block>) =
        split_blocks(file)?.into_iter().partition(|block| block.label == CERTIFICATE);
    let count = match certificates.len() {
        1 => "1 certificate".to_owned(),
        count => format!("{count} certificates"),
    };
    let others = others.iter().filter(|block| !KEYS.contains(&block.label.as_str()));
    let others = others.map(|block| format!("; not used: {} in line {}", block.label, block.line));
    Ok(count + &others.collect::<String>())
}

/// The private key in a file.
pub(crate) fn find_key(file: &[u8]) -> Result<Block, TlsError> {
    let mut blocks = split_blocks(file)?;
    if blocks.iter().any(Block::is_encrypted) {
        return Err(TlsError::Encrypted);
    }
    let mut keys = blocks.iter().filter(|block| KEYS.contains(&block.label.as_str()));
    if let Some(first) = keys.next()
        && let Some(second) = keys.find(|other| other.body != first.body)
    {
        let problem = "a second private key: put each key into a file of its own".to_owned();
        return Err(TlsError::Pem { line: second.line, problem });
    }
    match blocks.iter().position(|block| KEYS.contains(&block.label.as_str())) {
        Some(index) => Ok(blocks.swap_remove(index)),
        None => Err(explain_missing("private key", blocks).unwrap_or(TlsError::NoKey)),
    }
}

/// Builds an error that names the block found instead of `wanted`, such as a certificate request or
/// a PKCS #7 bundle.
fn explain_missing(wanted: &'static str, blocks: Vec<Block>) -> Option<TlsError> {
    blocks.into_iter().next().map(|block| TlsError::WrongBlock { wanted, found: block.label })
}

/// Converts a file to ASCII with LF line ends, and blanks its comments. Line numbers stay the same.
fn clean_text(file: &[u8]) -> String {
    let text = extract_ascii(file).replace("\r\n", "\n");
    let mut lines = Vec::new();
    // The rest of a block whose BEGIN line is a comment.
    let mut is_disabled = false;
    for line in text.split(['\n', '\r']).map(str::trim) {
        let comment = line.strip_prefix(['#', ';']).map(str::trim_start);
        let has_end = line.contains("-----END ");
        let is_blanked = if let Some(comment) = comment {
            let is_begin = comment.starts_with("-----BEGIN ");
            is_disabled |= is_begin;
            is_begin || !has_whole_block(comment)
        } else {
            is_disabled &= !line.contains("BEGIN");
            is_disabled
        };
        is_disabled &= !has_end;
        lines.push(if is_blanked { "" } else { line });
    }
    lines.join("\n").replace("\\r", " ").replace("\\n", " ") // copied from JSON or a variable
}

/// Whether a `comment` has a block that was written on one line, rather than just naming its markers.
fn has_whole_block(comment: &str) -> bool {
    let body = comment.split_once("BEGIN").and_then(|(_, rest)| rest.rsplit_once("END"));
    body.is_some_and(|(body, _)| {
        let content = body.trim_end_matches('-').rsplit('-').next().unwrap_or_default();
        body.contains(DASHES) && content.contains(|c: char| c.is_ascii_uppercase())
    })
}

/// Rejects the remains of a block in `text`, which is outside all blocks and starts in `line`.
fn check_outside(text: &str, line: usize) -> Result<(), TlsError> {
    let is_remainder = |(_, text): &(usize, &str)| {
        let upper = text.to_ascii_uppercase();
        let has_marker = ["END ", "ENDCERT"].iter().any(|end| upper.contains(&format!("--{end}")))
            && ["CERTIFICATE-", "KEY-"].iter().any(|label| upper.contains(label));
        // The Base64 of a certificate starts like this.
        has_marker || text.starts_with("MII") && text.len() >= LINE_LENGTH && !text.contains(' ')
    };
    let Some((line, _)) = (line..).zip(text.lines()).find(is_remainder) else { return Ok(()) };
    let problem = "a block without its line `-----BEGIN ...-----`: is that damaged, or joined to \
                   a comment?";
    Err(TlsError::Pem { line, problem: problem.to_owned() })
}

/// Whether `file` has a certificate or key in DER, also after text.
fn has_der(file: &[u8]) -> bool {
    file.windows(6).any(|bytes| matches!(bytes, [DER_SEQUENCE, 0x82, _, _, DER_SEQUENCE, 0x82]))
}

fn split_blocks(file: &[u8]) -> Result<Vec<Block>, TlsError> {
    let text = clean_text(file);
    let mut blocks = Vec::new();
    let mut rest = text.as_str();
    let mut line = 1;
    while let Some((before, after)) = rest.split_once("BEGIN ") {
        check_outside(before, line)?;
        line += before.matches('\n').count();
        rest = after;
        let prefix = before.rsplit('\n').next().unwrap_or_default().trim_start();
        if !prefix.ends_with('-') && !after.starts_with(CERTIFICATE) {
            continue; // just the word BEGIN in surrounding text
        }
        let is_label = |label: &str| label.len() <= MAX_LABEL && !label.contains('\n');
        let begin = after.split_once(DASHES).filter(|(label, _)| is_label(label));
        let Some((label, after)) = begin.filter(|_| prefix == DASHES) else {
            let problem = "a BEGIN line must start and end with five hyphens".to_owned();
            return Err(TlsError::Pem { line, problem });
        };
        let end = format!("{DASHES}END {label}{DASHES}");
        let parts = after.split_once(end.as_str());
        let Some((body, after)) = parts.filter(|(body, _)| !body.contains(DASHES)) else {
            let problem = format!("the block has no line `{end}`: is the file truncated?");
            return Err(TlsError::Pem { line, problem });
        };
        let base64 = body.split_ascii_whitespace().collect();
        let label = if label == "X509 CERTIFICATE" { CERTIFICATE } else { label }; // RFC 7468 §5.1
        blocks.push(Block { label: label.to_owned(), body: base64, line });
        line += body.matches('\n').count();
        rest = after;
    }
    let is_binary = file.first() == Some(&DER_SEQUENCE) && str::from_utf8(file).is_err();
    if blocks.is_empty() && is_binary || has_der(file) {
        return Err(TlsError::Binary);
    }
    check_outside(rest, line)?;
    Ok(blocks)
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;
    use rustls::pki_types::CertificateDer;

    use super::*;

    const FIRST: &str = "-----BEGIN CERTIFICATE-----\nAAEC\nAwQF\n-----END CERTIFICATE-----\n";
    const SECOND: &str = "-----BEGIN CERTIFICATE-----\n////\n-----END CERTIFICATE-----\n";

    /// The ways in which people save `pem`, each with a name.
    pub(crate) fn list_variants(pem: &str) -> Vec<(&'static str, Vec<u8>)> {
        let (marked, crlf) = (format!("\u{feff}{pem}"), pem.replace('\n', "\r\n"));
        let encode = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(bytes).collect()
        };
        vec![
            ("unchanged", pem.into()),
            ("byte order mark", marked.as_str().into()),
            ("UTF-16LE", encode(&format!("\u{feff}{crlf}"), u16::to_le_bytes)),
            ("UTF-16BE", encode(&marked, u16::to_be_bytes)),
            ("UTF-16 without a mark", encode(pem, u16::to_le_bytes)),
            ("CRLF", crlf.as_str().into()),
            ("CR", pem.replace('\n', "\r").into()),
            ("no final newline", pem.trim_end().into()),
            ("one line", pem.replace('\n', " ").into()),
            ("escaped newlines", pem.replace('\n', "\\n").into()),
            ("indented", format!("  {}", pem.replace('\n', " \t\n  ")).into()),
            ("no-break spaces", pem.replace('\n', "\u{a0}\n").into()),
            ("DOS end of file", format!("{crlf}\x1a").into()),
            ("notes", [&b"\nsubject=M\xfcller, BEGIN here\n"[..], pem.as_bytes()].concat()),
        ]
    }

    fn read(file: &[u8]) -> Result<Vec<Vec<u8>>, TlsError> {
        let blocks = find_certificates(file)?;
        blocks.iter().map(|block| Ok(block.decode::<CertificateDer<'static>>()?.to_vec())).collect()
    }

    #[test]
    fn reads_any_two_variants_joined() {
        for (first_name, first) in list_variants(FIRST) {
            for (second_name, second) in list_variants(SECOND) {
                let found = read(&[first.as_slice(), second.as_slice()].concat()).unwrap();
                let want: [Vec<u8>; 2] = [vec![0, 1, 2, 3, 4, 5], vec![255; 3]];
                assert_eq!(found, want, "{first_name}, then {second_name}");
            }
        }
    }

    #[test]
    fn skips_blocks_in_comments() {
        let all_lines = format!("# {}", FIRST.trim_end().replace('\n', "\n# "));
        let advice = "# from -----BEGIN CERTIFICATE----- to -----END CERTIFICATE-----".to_owned();
        for disabled in [all_lines, format!(";{FIRST}"), advice] {
            let found = read(format!("{disabled}\n{SECOND}").as_bytes()).unwrap();
            assert_eq!(found, [vec![255_u8; 3]], "{disabled}");
        }
    }

    #[test]
    fn names_the_line_of_a_damaged_block() {
        let rows = [
            (SECOND.replace("-----END CERTIFICATE-----", ""), "the block has no line `-----END"),
            (SECOND.replace("-----END CERTIFICATE-----\n", FIRST), "the block has no line"),
            (SECOND.replace("////", "/?//"), "the CERTIFICATE block is not valid Base64"),
            (SECOND.replace("-----BEGIN", "----BEGIN"), "a BEGIN line must"),
            (SECOND.replace("-----", "\u{2014}\u{2013}"), "a BEGIN line must"),
            (format!("note{SECOND}"), "a BEGIN line must"),
        ];
        for (damaged, want) in rows {
            let error = read(format!("{FIRST}{damaged}").as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with(&format!("line 5: {want}")), "{damaged}: {error}");
        }
    }

    #[test]
    fn skips_no_block_that_may_be_a_certificate() {
        let headless = SECOND.replace("-----BEGIN CERTIFICATE-----\n", "");
        let long = format!("MII{}\n", "A".repeat(LINE_LENGTH));
        let rows = [
            (format!("# the issuer{SECOND}"), "line 7: a block without"),
            (format!("# a{}", SECOND.replace("////", &long).replace('\n', " ")), "line 5: a BEGIN"),
            (headless, "line 6: a block without"),
            (long, "line 5: a block without"),
            (SECOND.to_lowercase(), "line 7: a block without"),
            (SECOND.replace(' ', "\u{a0}"), "line 7: a block without"),
            (SECOND.replace(CERTIFICATE, "TRUSTED CERTIFICATE"), "line 5: a TRUSTED CERTIFICATE"),
            (SECOND.replace(CERTIFICATE, "PKCS7"), "line 5: a PKCS7 block"),
        ];
        for (second, want) in rows {
            let error = read(format!("{FIRST}{second}").as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with(want), "{second}: {error}");
        }
        let der = [FIRST.as_bytes(), &[0x30, 0x82, 3, 9, 0x30, 0x82, 2, 1]].concat();
        assert!(matches!(read(&der), Err(TlsError::Binary)));
        let [old, revoked] =
            ["X509 CERTIFICATE", REVOCATIONS].map(|l| SECOND.replace(CERTIFICATE, l));
        let file = format!("{FIRST}{old}{revoked}");
        assert_eq!(read(file.as_bytes()).unwrap().len(), 2);
        let want = "2 certificates; not used: X509 CRL in line 8";
        assert_eq!(describe_certificates(file.as_bytes()).unwrap(), want);
    }

    proptest! {
        /// Files are joined with notes between them. Either notes lack their line break, or one byte is lost.
        #[test]
        fn a_joined_file_loses_no_certificate_silently(
            parts in prop::collection::vec((any::<Index>(), "((# )?[a-z]{2,9})?\n?"), 2..5),
            lost in prop::option::of(any::<Index>()),
        ) {
            let variants = list_variants(FIRST);
            let join = |(variant, note): &(Index, String)| {
                let end: &[u8] = if lost.is_some() { b"\n" } else { b"" };
                [note.as_bytes(), end, variant.get(&variants).1.as_slice()].concat()
            };
            let mut file: Vec<u8> = parts.iter().flat_map(join).collect();
            if let Some(lost) = lost {
                file.remove(lost.index(file.len()));
            }
            if let Ok(found) = read(&file) {
                prop_assert_eq!(found.len(), parts.len(), "{}", String::from_utf8_lossy(&file));
            }
        }
    }

    #[test]
    fn names_other_formats() {
        let rows: [(Vec<u8>, &str); 4] = [
            (FIRST.replace(CERTIFICATE, "PKCS7").into(), "`BEGIN PKCS7`"),
            (FIRST.replace(CERTIFICATE, "CERTIFICATE REQUEST").into(), "REQUEST`"),
            (vec![0x30, 0x82, 0x01, 0xff], "DER"),
            (Vec::new(), "no certificate"),
        ];
        for (file, want) in rows {
            let error = read(&file).unwrap_err().to_string();
            assert!(error.contains(want), "{want}: {error}");
        }
    }

    #[test]
    fn finds_the_key_among_other_blocks() {
        let key = FIRST.replace(CERTIFICATE, "EC PRIVATE KEY");
        let file = format!("{}{key}{SECOND}", SECOND.replace(CERTIFICATE, "EC PARAMETERS"));
        assert_eq!(find_key(file.as_bytes()).unwrap().to_pem(), key.replace("AAEC\n", "AAEC"));
        assert!(find_key(key.repeat(2).as_bytes()).is_ok());
        let second = find_key(format!("{key}{}", key.replace("AAEC", "BBEC")).as_bytes());
        assert!(matches!(second, Err(TlsError::Pem { line: 5, .. })));
        let encrypted = key.replace("AAEC", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n");
        assert!(matches!(find_key(encrypted.as_bytes()), Err(TlsError::Encrypted)));
    }
}
