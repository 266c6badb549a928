//! Certificates and private keys from PEM files, as `cat`, editors, JSON and copies from a screen leave them.
//!
//! Every certificate of a file counts, or the file is refused. These make no difference: byte-order marks, also within the
//! file; line ends of Windows, or `\n` in their place; a missing line end between two blocks; text between blocks; blanks
//! around lines; `TRUSTED CERTIFICATE`. A block whose lines all begin with `#` is commented out.
//!
//! Errors name the block by its label and line. They never contain its content.

use std::fmt;

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use zeroize::Zeroizing;

use crate::text::{TextError, decode};

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// How certificates stand in a URL.
const BASE64_URL: GeneralPurpose = GeneralPurpose::new(
    &alphabet::URL_SAFE,
    GeneralPurposeConfig::new()
        .with_encode_padding(false)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// What the name of a file with authorities begins with if it holds a certificate itself: the parameter `ca` of a URL
/// follows. So the settings of released clients, which have a path, need no further field.
pub const INLINE_PREFIX: &str = "data:application/pkix-cert;base64url,";

/// A certificate as the parameter `ca` of a URL.
#[must_use]
pub fn to_url(der: &[u8]) -> String {
    BASE64_URL.encode(der)
}

/// The certificate in the parameter `ca` of a URL; none if that is damaged or cut off.
#[must_use]
pub fn from_url(text: &str) -> Option<Certificate> {
    let der = BASE64_URL.decode(text).ok()?;
    let is_whole = element(&der)?.1.is_empty();
    is_whole.then_some(Certificate { line: 1, der })
}

/// A certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The line on which its block begins, from 1.
    pub line: usize,
    /// The certificate in DER.
    pub der: Vec<u8>,
}

impl Certificate {
    /// A clean block of PEM, for libraries that read PEM themselves.
    #[must_use]
    pub fn to_pem(&self) -> String {
        let text = BASE64.encode(&self.der);
        let lines: Vec<_> = text.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
    }
}

/// A private key. `Debug` shows nothing of it.
pub struct PrivateKey {
    /// The line on which its block begins, from 1.
    pub line: usize,
    /// The form of `der`.
    pub form: KeyForm,
    /// The key in DER.
    pub der: Zeroizing<Vec<u8>>,
}

/// The forms of private keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyForm {
    /// `PRIVATE KEY`.
    Pkcs8,
    /// `RSA PRIVATE KEY`.
    Pkcs1,
    /// `EC PRIVATE KEY`.
    Sec1,
}

/// Why a PEM file cannot be used, as the end of a sentence that begins with its path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// It is in an encoding that cannot be read.
    #[error("is not a PEM file: {0}")]
    Text(#[from] TextError),
    /// DER or PKCS #12.
    #[error(
        "is not a PEM file but a binary one: convert it with `openssl x509 -inform DER`, `openssl pkey -inform DER`, or \
         for .p12 and .pfx `openssl pkcs12 -nodes`"
    )]
    Binary,
    /// The end is missing, or belongs to another block.
    #[error(
        "is not a PEM file: the block {0} has no END line of its own, so the file is truncated: copy it \
         again"
    )]
    Cut(BlockName),
    /// The content is no base64.
    #[error("is not a PEM file: the block {0} is not valid base64: copy the file again")]
    Damaged(BlockName),
    /// `openssl x509 -addtrust` or `-addreject`.
    #[error(
        "contains the block {0}, whose trust restrictions are not supported: remove them with `openssl x509 \
         -clrtrust`"
    )]
    TrustSettings(BlockName),
    /// Certificates in a container.
    #[error(
        "contains the block {0}, whose format is not supported: convert it with `openssl pkcs7 -print_certs`"
    )]
    Container(BlockName),
    /// There is no certificate.
    #[error("contains no certificate: expected a BEGIN CERTIFICATE block{}", found(.0.as_deref()))]
    NoCertificate(Option<String>),
    /// There is no private key.
    #[error(
        "contains no private key: expected a BEGIN PRIVATE KEY, RSA PRIVATE KEY or EC PRIVATE KEY block{}",
        found(.0.as_deref())
    )]
    NoKey(Option<String>),
    /// The private key is encrypted with a password.
    #[error("is encrypted: store the private key without a password, readable by its owner only")]
    Encrypted,
    /// A key of SSH, or of DSA.
    #[error(
        "contains the key {0}, whose format is not supported: convert it with `ssh-keygen -p -m PEM`, or \
         generate a new key with `openssl genpkey`"
    )]
    ForeignKey(BlockName),
}

/// A block in messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("BEGIN {label} on line {line}")]
pub struct BlockName {
    label: String,
    line: usize,
}

fn found(label: Option<&str>) -> String {
    label.map_or_else(String::new, |label| format!(", but found BEGIN {label}"))
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrivateKey")
            .field("line", &self.line)
            .field("form", &self.form)
            .finish_non_exhaustive()
    }
}

impl PrivateKey {
    /// The algorithm in words, if it is a well-known one.
    #[must_use]
    pub fn algorithm(&self) -> Option<&'static str> {
        /// Object identifiers in DER: of curves first, as keys on curves name the algorithm too.
        const KNOWN: [(&[u8], &str); 13] = [
            (b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07", "an EC key on the curve P-256"),
            (b"\x06\x05\x2b\x81\x04\x00\x22", "an EC key on the curve P-384"),
            (b"\x06\x05\x2b\x81\x04\x00\x23", "an EC key on the curve P-521"),
            (b"\x06\x05\x2b\x81\x04\x00\x21", "an EC key on the curve P-224"),
            (b"\x06\x05\x2b\x81\x04\x00\x0a", "an EC key on the curve secp256k1"),
            (b"\x06\x09\x2b\x24\x03\x03\x02\x08\x01\x01", "an EC key on a Brainpool curve"),
            (
                b"\x06\x07\x2a\x86\x48\xce\x3d\x01\x01",
                "an EC key with explicit parameters instead of a named curve",
            ),
            (b"\x06\x03\x2b\x65\x70", "an Ed25519 key"),
            (b"\x06\x03\x2b\x65\x71", "an Ed448 key"),
            (b"\x06\x03\x2b\x65\x6e", "an X25519 key, which cannot sign"),
            (b"\x06\x07\x2a\x86\x48\xce\x38\x04\x01", "a DSA key"),
            (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", "an RSA-PSS key"),
            (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01", "an RSA key"),
        ];
        if self.form == KeyForm::Pkcs1 {
            return Some("an RSA key");
        }
        let has = |name: &[u8]| self.der.windows(name.len()).any(|window| window == name);
        KNOWN.iter().find(|(name, _)| has(name)).map(|(_, words)| *words)
    }
}

/// The certificates of a file, of which there is at least one.
///
/// # Errors
/// [`PemError`].
pub fn certificates(bytes: &[u8]) -> Result<Vec<Certificate>, PemError> {
    let text = text(bytes)?;
    let (mut certificates, mut other) = (Vec::new(), None);
    for block in blocks(&text)? {
        match block.name.label.as_str() {
            "CERTIFICATE" | "X509 CERTIFICATE" => {
                certificates.push(Certificate { line: block.name.line, der: block.decode()?.to_vec() });
            }
            "TRUSTED CERTIFICATE" => {
                certificates.push(Certificate { line: block.name.line, der: without_trust(block)? });
            }
            "PKCS7" | "PKCS #7 SIGNED DATA" | "CMS" => return Err(PemError::Container(block.name)),
            _ => other = other.or(Some(block.name.label)),
        }
    }
    if certificates.is_empty() { Err(PemError::NoCertificate(other)) } else { Ok(certificates) }
}

/// The private keys of a file, of which there is at least one.
///
/// # Errors
/// [`PemError`].
pub fn private_keys(bytes: &[u8]) -> Result<Vec<PrivateKey>, PemError> {
    let text = text(bytes)?;
    let (mut keys, mut other) = (Vec::new(), None);
    for block in blocks(&text)? {
        let form = match block.name.label.as_str() {
            "PRIVATE KEY" => KeyForm::Pkcs8,
            "RSA PRIVATE KEY" => KeyForm::Pkcs1,
            "EC PRIVATE KEY" => KeyForm::Sec1,
            "ENCRYPTED PRIVATE KEY" => return Err(PemError::Encrypted),
            label if label.ends_with("PRIVATE KEY") => return Err(PemError::ForeignKey(block.name)),
            _ => {
                other = other.or(Some(block.name.label));
                continue;
            }
        };
        if block.content.contains("Proc-Type") {
            return Err(PemError::Encrypted);
        }
        keys.push(PrivateKey { line: block.name.line, form, der: block.decode()? });
    }
    if keys.is_empty() { Err(PemError::NoKey(other)) } else { Ok(keys) }
}

fn text(bytes: &[u8]) -> Result<Zeroizing<String>, PemError> {
    // A sequence in DER: no text begins so.
    if let [0x30, 0x80..=0x84, ..] = bytes {
        return Err(PemError::Binary);
    }
    match decode(bytes) {
        Ok(text) => Ok(Zeroizing::new(text)),
        // Names between the blocks may be in any code page.
        Err(TextError::NotUtf8 { .. }) => Ok(Zeroizing::new(String::from_utf8_lossy(bytes).into_owned())),
        Err(error) => Err(error.into()),
    }
}

/// What stands between a BEGIN and its END.
struct Block<'a> {
    name: BlockName,
    content: &'a str,
}

fn is_dash(c: char) -> bool {
    matches!(c, '-' | '\u{2010}'..='\u{2015}' | '\u{2212}')
}

/// The label after `BEGIN ` or `END ` at the beginning of `rest`, if dashes stand around it all.
fn label<'a>(before: &str, rest: &'a str) -> Option<&'a str> {
    let end = rest.find(|c: char| !(c.is_ascii_uppercase() || c.is_ascii_digit() || c == ' ' || c == '#'))?;
    let (label, after) = rest.split_at(end);
    let is_framed = before.trim_end_matches(' ').ends_with(is_dash) && after.starts_with(is_dash);
    Some(label.trim()).filter(|label| is_framed && !label.is_empty())
}

/// All blocks, in their order.
fn blocks(text: &str) -> Result<Vec<Block<'_>>, PemError> {
    const BEGIN: &str = "BEGIN ";
    const END: &str = "END ";
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(begin) = text.get(at..).and_then(|rest| rest.find(BEGIN)).map(|start| at + start) {
        let (before, rest) = text.split_at(begin);
        let rest = &rest[BEGIN.len()..];
        at = begin + BEGIN.len();
        let Some(name) = label(before, rest) else { continue };
        if is_commented_out(before, rest) {
            continue;
        }
        let line = before.matches('\n').count() + 1;
        let name = BlockName { label: name.to_owned(), line };
        let content = rest.trim_start_matches(|c| !is_dash(c)).trim_start_matches(is_dash);
        let start = text.len() - content.len();
        // Base64 has no blanks, so the next such word ends the block.
        let end = content
            .match_indices(END)
            .find(|(end, _)| content[..*end].trim_end_matches(' ').ends_with(is_dash));
        let Some((end, _)) = end else { return Err(PemError::Cut(name)) };
        let inner = &content[..end];
        let is_own = label(inner, &content[end + END.len()..]).is_some_and(|ended| ended == name.label);
        if !is_own || inner.contains(BEGIN) {
            return Err(PemError::Cut(name));
        }
        found.push(Block { name, content: inner.trim_end_matches(|c| c == ' ' || is_dash(c)) });
        at = start + end + END.len();
    }
    Ok(found)
}

/// Whether the line of a BEGIN and the one after it are comments. A comment that merely lacks its line end before a block
/// hides nothing.
fn is_commented_out(before: &str, rest: &str) -> bool {
    let line = before.rsplit('\n').next().unwrap_or_default().trim_start();
    let next = rest.split('\n').nth(1).unwrap_or_default().trim_start();
    ["#", ";", "//"].into_iter().any(|mark| line.starts_with(mark) && next.starts_with(mark))
}

impl Block<'_> {
    fn decode(self) -> Result<Zeroizing<Vec<u8>>, PemError> {
        // JSON and variables have \n where lines ended; base64 has no backslash.
        let mut text = Zeroizing::new(String::with_capacity(self.content.len()));
        let mut characters = self.content.chars().peekable();
        while let Some(c) = characters.next() {
            match c {
                '\\' => drop(characters.next_if(|next| matches!(next, 'n' | 'r' | 't'))),
                c if c.is_whitespace() || c == '\u{feff}' => {}
                c => text.push(c),
            }
        }
        match BASE64.decode(text.as_bytes()) {
            Ok(der) if !der.is_empty() => Ok(Zeroizing::new(der)),
            _ => Err(PemError::Damaged(self.name)),
        }
    }
}

/// The certificate in a `TRUSTED CERTIFICATE`, which has further data after it: names at best, or limits of its use.
fn without_trust(block: Block<'_>) -> Result<Vec<u8>, PemError> {
    let name = block.name.clone();
    let der = block.decode()?;
    let Some((_, rest)) = element(&der) else { return Err(PemError::Damaged(name)) };
    match element(rest) {
        Some(([0x30 | 0xa0, ..], _)) => Err(PemError::TrustSettings(name)),
        _ => Ok(der[..der.len() - rest.len()].to_vec()),
    }
}

/// The content of the first element of DER, and what follows it.
fn element(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let [_tag, len, rest @ ..] = der else { return None };
    if *len < 0x80 {
        return rest.split_at_checked((*len).into());
    }
    let (len, rest) = rest.split_at_checked((len & 0x7f).into())?;
    let len = len.iter().try_fold(0_usize, |len, byte| len.checked_mul(256)?.checked_add((*byte).into()))?;
    rest.split_at_checked(len)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An element of DER with this content.
    fn sequence(content: &[u8]) -> Vec<u8> {
        let mut der = vec![0x30, u8::try_from(content.len()).unwrap()];
        der.extend_from_slice(content);
        der
    }

    fn block(label: &str, der: &[u8]) -> String {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(der))
    }

    fn read(text: &str) -> Result<Vec<Vec<u8>>, String> {
        let found = certificates(text.as_bytes()).map_err(|error| error.to_string())?;
        Ok(found.into_iter().map(|certificate| certificate.der).collect())
    }

    #[test]
    fn every_certificate_counts_in_every_form() {
        let (first, second) = (sequence(b"the first one"), sequence(b"the second"));
        let (a, b) = (block("CERTIFICATE", &first), block("CERTIFICATE", &second));
        for text in [
            format!("{a}{b}"),
            format!("{}{b}", a.trim_end()),
            format!("{a}{b}").replace('\n', "\r\n"),
            format!("{a}{b}").replace('\n', "\r"),
            format!("{a}{b}").replace('\n', "\\n"),
            format!("{a}{b}").replace('\n', "\\r\\n"),
            format!("{a}{b}").replace('\n', " "),
            format!("{a}{b}").replace('\n', "\n    "),
            format!("{a}{b}").replace('\n', "\\\n"),
            format!("{a}{b}").replace("-----", "—"),
            format!("{a}{b}").replace("-----", "--"),
            format!("\u{feff}{a}\u{feff}{b}"),
            format!("subject=A\nBEGIN of the list\n{a}\n\nissuer=B{b}the END"),
            format!("{a}# the other one{b}"),
            format!("{}{b}", block("TRUSTED CERTIFICATE", &first)),
            format!("{}{b}", block("TRUSTED CERTIFICATE", &[&first[..], &sequence(b"\x0c\x01a")].concat())),
            format!("{}{b}", block("X509 CERTIFICATE", &first)),
            format!("{a}{}{b}", block("PRIVATE KEY", b"x")),
            format!("{a}{b}# {}", block("CERTIFICATE", b"old").trim_end().replace('\n', "\n# ")),
        ] {
            assert_eq!(read(&text), Ok(vec![first.clone(), second.clone()]), "{text}");
        }
        let utf16: Vec<u8> = format!("\u{feff}{a}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let found = certificates(&utf16).unwrap().remove(0);
        assert_eq!(found.der, first);
        assert_eq!(found.to_pem(), a);
        let latin = [b"friendlyName: Jos\xe9\n", a.as_bytes()].concat();
        assert_eq!(certificates(&latin), Ok(vec![Certificate { line: 2, der: first }]));
    }

    #[test]
    fn what_is_wrong_is_named_by_block_and_line() {
        let a = block("CERTIFICATE", &sequence(b"mark"));
        let secret = a.lines().nth(1).unwrap();
        let limited = [sequence(b"a"), sequence(&sequence(b"x"))].concat();
        for (text, expected) in [
            (String::new(), "contains no certificate"),
            (block("CERTIFICATE REQUEST", b"x"), "but found BEGIN CERTIFICATE REQUEST"),
            (format!("{a}{}", a.replace("-----END", "")), "CERTIFICATE on line 4 has no END line"),
            (format!("{}{a}", &a[..40]), "CERTIFICATE on line 1 has no END line"),
            (a.replace(secret, &format!("{secret}!")), "CERTIFICATE on line 1 is not valid base64"),
            (block("CERTIFICATE", b""), "CERTIFICATE on line 1 is not valid base64"),
            (a.replace("END CERT", "END TRUSTED CERT"), "has no END line of its own"),
            (block("TRUSTED CERTIFICATE", &limited), "-clrtrust"),
            (format!("{a}{}", block("PKCS7", b"x")), "BEGIN PKCS7 on line 4"),
            ("\u{30}\u{82}".to_owned(), "contains no certificate"),
        ] {
            let error = read(&text).unwrap_err();
            assert!(error.contains(expected) && !error.contains(secret), "{text}: {error}");
        }
        assert_eq!(certificates(b"0\x82\x01\x00"), Err(PemError::Binary));
    }

    #[test]
    fn private_keys_are_found_and_never_shown() {
        for (label, form) in [
            ("PRIVATE KEY", KeyForm::Pkcs8),
            ("RSA PRIVATE KEY", KeyForm::Pkcs1),
            ("EC PRIVATE KEY", KeyForm::Sec1),
        ] {
            let text = format!("{}{}", block("EC PARAMETERS", b"p"), block(label, b"mark"));
            for text in [text.clone(), text.replace('\n', "\\n"), text.replace('\n', "\r\n")] {
                let keys = private_keys(text.as_bytes()).unwrap();
                assert_eq!((keys[0].form, &keys[0].der[..]), (form, &b"mark"[..]));
                assert!(!format!("{keys:?}").contains("109"), "{keys:?}");
            }
        }
        for (text, expected) in [
            (block("ENCRYPTED PRIVATE KEY", b"x"), "is encrypted"),
            (
                block("RSA PRIVATE KEY", b"x").replace("KEY-----\n", "KEY-----\nProc-Type: 4,ENCRYPTED\n\n"),
                "is encrypted",
            ),
            (block("OPENSSH PRIVATE KEY", b"x"), "ssh-keygen"),
            (block("CERTIFICATE", b"x"), "but found BEGIN CERTIFICATE"),
        ] {
            let error = private_keys(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
