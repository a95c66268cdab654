//! Reads PEM files (RFC 7468) as editors, shells and `cat` leave them.
//!
//! Accepted: byte order marks, UTF-16, any line ends, indentation, literal `\n`, blocks joined without
//! a newline, and text between blocks. Lines that start with `#` or `;` are comments.
//!
//! # Invariants
//! - A damaged block is an error, never skipped: a chain or a list of CAs would silently lose an entry.
//! - Errors contain line numbers and labels, never the content of a block.

use rustls::pki_types::pem::PemObject;

use crate::error::TlsError;

const DASHES: &str = "-----";
const CERTIFICATE: &str = "CERTIFICATE";
/// The labels of private keys: PKCS #8, PKCS #1 and SEC 1.
const KEYS: [&str; 3] = ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"];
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
    if !certificates.is_empty() {
        return Ok(certificates);
    }
    Err(explain_missing("certificate", others).unwrap_or(TlsError::NoCertificate))
}

/// The first private key in a file.
pub(crate) fn find_key(file: &[u8]) -> Result<Block, TlsError> {
    let mut blocks = split_blocks(file)?;
    if blocks.iter().any(Block::is_encrypted) {
        return Err(TlsError::Encrypted);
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

/// Converts a file to ASCII with LF line ends, and blanks its comment lines. Line numbers stay the
/// same.
fn clean_text(file: &[u8]) -> String {
    let text = extract_ascii(file).replace("\r\n", "\n");
    let lines = text.split(['\n', '\r']).map(str::trim);
    let lines: Vec<&str> =
        lines.map(|line| if line.starts_with(['#', ';']) { "" } else { line }).collect();
    lines.join("\n").replace("\\r", " ").replace("\\n", " ") // copied from JSON or a variable
}

fn split_blocks(file: &[u8]) -> Result<Vec<Block>, TlsError> {
    let text = clean_text(file);
    let mut blocks = Vec::new();
    let mut rest = text.as_str();
    let mut line = 1;
    while let Some((before, after)) = rest.split_once("BEGIN ") {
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
        blocks.push(Block { label: label.to_owned(), body: base64, line });
        line += body.matches('\n').count();
        rest = after;
    }
    if blocks.is_empty() && file.first() == Some(&DER_SEQUENCE) && str::from_utf8(file).is_err() {
        return Err(TlsError::Binary);
    }
    Ok(blocks)
}

#[cfg(test)]
pub(crate) mod tests {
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
        for disabled in [all_lines, format!(";{FIRST}")] {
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
        let encrypted = key.replace("AAEC", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n");
        assert!(matches!(find_key(encrypted.as_bytes()), Err(TlsError::Encrypted)));
    }
}
