//! Connection URLs: `vaylix://user:password@host:port,host:port/?name=value&…`.
//!
//! Every part but the scheme may be missing. More servers of the same cluster may follow the first. Path and fragment are
//! ignored. User and password are percent-decoded, parameters are form-encoded (`+` is a blank).
//!
//! # Passwords
//! A `#`, `/` or `?` ends the part of a URL that holds the password, so a password that contains one as it is would be cut:
//! a piece of it would be looked up as a host, and shown. An `@` behind that place gives it away, and the URL is refused.
//! No message repeats anything of a login.
//!
//! # TLS
//! A URL that asks for TLS gets it or is refused, in whatever words it asks: `ssl=true`, `tls=1`, `sslmode=require`,
//! `secure`, `vaylixs://`. Names are compared without regard to case, `-` and `_`.

use std::fmt;
use std::net::Ipv6Addr;

use vaylix_settings::pem::INLINE_PREFIX;

/// How many servers a URL may name.
const SERVERS_MAX: usize = 64;

/// The parts of a connection URL. Its `Debug` form hides the password.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ConnectionUrl {
    /// The scheme, in lower case.
    pub scheme: String,
    /// User name; an empty one counts as not given.
    pub user: Option<String>,
    /// Password; `user:@host` gives an empty one.
    pub password: Option<String>,
    /// Host, without brackets, and port of each server. The host is missing at most when there is one server.
    pub servers: Vec<(Option<String>, Option<u16>)>,
    /// Whether to use TLS.
    pub tls: Option<bool>,
    /// The file with the authorities to trust; or [`INLINE_PREFIX`] and the parameter `ca`, which is a certificate.
    pub ca_cert: Option<String>,
    /// The file with the client's certificate.
    pub client_cert: Option<String>,
    /// The file with its key.
    pub client_key: Option<String>,
    /// Other parameters and their values.
    pub others: Vec<(String, String)>,
}

impl fmt::Debug for ConnectionUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionUrl")
            .field("scheme", &self.scheme)
            .field("user", &self.user)
            .field("servers", &self.servers)
            .field("tls", &self.tls)
            .finish_non_exhaustive()
    }
}

/// Why a text is no connection URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub enum UrlError {
    /// No `://`.
    NoScheme,
    /// A `#`, `/` or `?` in the login.
    SpecialCharacter,
    /// Escapes that are no UTF-8.
    Escapes,
    /// One of several servers has no host.
    NoHost,
    /// Too many servers.
    TooManyServers,
    /// A blank or a control character in a host.
    Blank,
    /// An IPv6 address without brackets and perhaps with a port, or brackets around something else.
    Brackets,
    /// Something else than a port behind the colon.
    Port,
    /// A parameter about TLS that is neither yes nor no.
    Tls,
    /// One part asks for TLS, another one for none.
    TlsAndNone,
}

impl UrlError {
    /// What is wrong, and what to write instead. Contains nothing of the URL.
    #[must_use]
    pub const fn message(self) -> &'static str {
        match self {
            Self::NoScheme => "the URL must begin with vaylix://, as in vaylix://user:password@host:9173",
            Self::SpecialCharacter => {
                "the user name or password in the URL contains an unescaped special character: write # \
                 as %23, / as %2F, ? as %3F, @ as %40 and % as %25"
            }
            Self::Escapes => "the percent escapes in the URL are not UTF-8",
            Self::NoHost => "one of the servers in the URL has no host",
            Self::TooManyServers => "the URL lists more than 64 servers",
            Self::Blank => "the host in the URL contains a space or a control character",
            Self::Brackets => "an IPv6 address in a URL must be in brackets, as in vaylix://[::1]:9173",
            Self::Port => "the port in the URL is not a number from 0 to 65535",
            Self::Tls => {
                "the URL has an unrecognized TLS option: use ssl=true, or ssl=false for a connection without TLS"
            }
            Self::TlsAndNone => "the URL both enables and disables TLS: remove one of the two options",
        }
    }
}

impl ConnectionUrl {
    /// Parses a URL of any scheme.
    ///
    /// # Errors
    /// [`UrlError`].
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let (scheme, rest) = text.trim().split_once("://").ok_or(UrlError::NoScheme)?;
        let (before_fragment, fragment) = rest.split_once('#').unwrap_or((rest, ""));
        let (location, query) = before_fragment.split_once('?').unwrap_or((before_fragment, ""));
        let (authority, path) = location.split_once('/').unwrap_or((location, ""));
        if path.contains('@') || fragment.contains('@') {
            return Err(UrlError::SpecialCharacter);
        }

        let mut url = Self { scheme: scheme.to_ascii_lowercase(), ..Self::default() };
        // Parameters first: a login that was cut by a ? looks like a host.
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            url.read_parameter(pair)?;
        }
        if matches!(url.scheme.as_str(), "vaylixs" | "https") {
            url.set_tls(true)?;
        }
        // A password may hold a bare `@`, a host may not.
        let servers = match authority.rsplit_once('@') {
            Some((login, servers)) => {
                let (user, password) = match login.split_once(':') {
                    Some((user, password)) => (user, Some(password)),
                    None => (login, None),
                };
                url.user = Some(percent_decoded(user)?).filter(|user| !user.is_empty());
                url.password = password.map(percent_decoded).transpose()?;
                servers
            }
            None => authority,
        };
        url.servers = servers.split(',').map(server).collect::<Result<_, _>>()?;
        match url.servers.len() {
            1 => Ok(url),
            _ if url.servers.iter().any(|(host, _)| host.is_none()) => Err(UrlError::NoHost),
            SERVERS_MAX.. if url.servers.len() > SERVERS_MAX => Err(UrlError::TooManyServers),
            _ => Ok(url),
        }
    }

    fn read_parameter(&mut self, pair: &str) -> Result<(), UrlError> {
        let (name, value) = match pair.split_once('=') {
            Some((name, value)) => (form_decoded(name)?, Some(form_decoded(value)?)),
            None => (form_decoded(pair)?, None),
        };
        // No parameter has such a name: it is the rest of a login that was cut by a ?.
        if name.contains('@') {
            return Err(UrlError::SpecialCharacter);
        }
        let plain: String = name.chars().filter(|c| !matches!(c, '-' | '_')).collect();
        let file = match plain.to_ascii_lowercase().as_str() {
            // Every certificate begins like this. Earlier releases have ignored other values with a warning.
            "ca" if self.ca_cert.is_none() && value.as_ref().is_some_and(|value| value.starts_with("MI")) => {
                self.ca_cert = value.map(|value| format!("{INLINE_PREFIX}{value}"));
                return Ok(());
            }
            "cacert" | "tlscacert" | "sslrootcert" | "sslca" | "tlsca" => &mut self.ca_cert,
            "clientcert" | "tlsclientcert" | "tlscert" | "sslcert" => &mut self.client_cert,
            "clientkey" | "tlsclientkey" | "tlskey" | "sslkey" => &mut self.client_key,
            "ssl" | "tls" | "usessl" | "usetls" | "sslmode" | "tlsmode" | "sslenabled" | "tlsenabled"
            | "secure" | "encrypt" | "encrypted" | "encryption" => {
                return self.set_tls(asks_for_tls(value.as_deref())?);
            }
            // Such as tls_version: a user who writes that expects TLS.
            plain if ["ssl", "tls", "secure", "encrypt"].into_iter().any(|word| plain.contains(word)) => {
                return Err(UrlError::Tls);
            }
            _ if !matches!(name.as_str(), "auth" | "output" | "compression") && pair.contains('@') => {
                return Err(UrlError::SpecialCharacter);
            }
            _ => {
                self.others.push((name, value.unwrap_or_default()));
                return Ok(());
            }
        };
        let value = value.filter(|value| !value.is_empty());
        if file.is_some() || value.is_none() {
            self.others.push((name, value.unwrap_or_default()));
        } else {
            *file = value;
        }
        Ok(())
    }

    /// Removes the parameter `password_file` from [`others`](Self::others), and returns its value.
    pub fn take_password_file(&mut self) -> Option<String> {
        let at = self.others.iter().position(|(name, value)| name == "password_file" && !value.is_empty())?;
        Some(self.others.remove(at).1)
    }

    fn set_tls(&mut self, tls: bool) -> Result<(), UrlError> {
        if self.tls.replace(tls).is_some_and(|before| before != tls) {
            Err(UrlError::TlsAndNone)
        } else {
            Ok(())
        }
    }
}

/// The meaning of a parameter about TLS. A name alone asks for it.
fn asks_for_tls(value: Option<&str>) -> Result<bool, UrlError> {
    let Some(value) = value else { return Ok(true) };
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" | "t" | "y" | "require" | "required" | "verify-ca" | "verify-full"
        | "verify_ca" | "verify_identity" | "strict" => Ok(true),
        "false" | "no" | "off" | "0" | "f" | "n" | "disable" | "disabled" | "none" => Ok(false),
        _ => Err(UrlError::Tls),
    }
}

/// Host and port of one server.
fn server(text: &str) -> Result<(Option<String>, Option<u16>), UrlError> {
    if text.chars().any(|c| c.is_control() || c.is_whitespace()) {
        return Err(UrlError::Blank);
    }
    let is_ipv6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
    let (host, port) = if let Some(rest) = text.strip_prefix('[') {
        let (host, after) =
            rest.split_once(']').filter(|(host, _)| is_ipv6(host)).ok_or(UrlError::Brackets)?;
        match after.strip_prefix(':') {
            None if !after.is_empty() => return Err(UrlError::Port),
            port => (host, port),
        }
    } else if text.matches(':').count() > 1 {
        // In `::1:9173` the end may be a port or a part of the address.
        let may_end_with_port = text.rsplit_once(':').is_some_and(|(host, _)| is_ipv6(host));
        if !is_ipv6(text) || may_end_with_port {
            return Err(UrlError::Brackets);
        }
        (text, None)
    } else {
        text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port)))
    };
    let port = match port.filter(|port| !port.is_empty()) {
        Some(digits) if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
            Some(digits.parse().map_err(|_| UrlError::Port)?)
        }
        Some(_) => return Err(UrlError::Port),
        None => None,
    };
    Ok((Some(percent_decoded(host)?).filter(|host| !host.is_empty()), port))
}

fn form_decoded(text: &str) -> Result<String, UrlError> {
    percent_decoded(&text.replace('+', " "))
}

/// Decodes `%XX`; a percent sign that starts no escape stands for itself.
fn percent_decoded(text: &str) -> Result<String, UrlError> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, tail)) = rest.split_first() {
        rest = tail;
        let escaped = match tail {
            [high, low, after @ ..] if byte == b'%' => {
                hex_digit(*high).zip(hex_digit(*low)).map(|(high, low)| ((high << 4) | low, after))
            }
            _ => None,
        };
        let (value, after) = escaped.unwrap_or((byte, rest));
        decoded.push(value);
        rest = after;
    }
    String::from_utf8(decoded).map_err(|_| UrlError::Escapes)
}

fn hex_digit(byte: u8) -> Option<u8> {
    char::from(byte).to_digit(16)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> ConnectionUrl {
        ConnectionUrl::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[track_caller]
    fn check_server(text: &str, host: Option<&str>, port: Option<u16>) {
        assert_eq!(url(text).servers, [(host.map(str::to_owned), port)], "{text}");
    }

    #[test]
    fn finds_the_server() {
        check_server("vaylix://", None, None);
        check_server("VAYLIX://db.Example", Some("db.Example"), None);
        check_server("vaylix://10.0.0.1:9999/0?ssl=true", Some("10.0.0.1"), Some(9999));
        check_server("vaylix://:7000", None, Some(7000));
        check_server("vaylix://db:", Some("db"), None);
        check_server("vaylix://[::1]:9174", Some("::1"), Some(9174));
        check_server("vaylix://[fe80::1]", Some("fe80::1"), None);
        check_server("vaylix://u:p@::1", Some("::1"), None);
        check_server("vaylix://2001:db8::7/", Some("2001:db8::7"), None);
        check_server("vaylix://u:p@h:1#fragment?ssl=true", Some("h"), Some(1));
        check_server("vaylix://h?ca_cert=/a/b", Some("h"), None);
        check_server("vaylix://h?ca_cert=/a@b", Some("h"), None);
    }

    #[test]
    fn a_special_character_in_a_login_is_named_and_nothing_of_the_login() {
        for login in [
            "ops:pre@mark/mark",
            "ops:mark#mark",
            "ops:mark/",
            "ops:12?34mark",
            "ops:12/34mark",
            "ops:7#",
            "o/mark:mark",
            "ops:a?mark=mark",
        ] {
            for rest in ["127.0.0.1", "db:9173/?ssl=true", "a,b"] {
                let error = ConnectionUrl::parse(&format!("vaylix://{login}@{rest}")).unwrap_err();
                assert_eq!(error, UrlError::SpecialCharacter, "{login}@{rest}");
                assert!(!error.to_string().contains("mark"));
            }
        }
        for (login, password) in [
            ("ops:pre@mark", "pre@mark"),
            ("ops:p%23%2F%3f%40%25", "p#/?@%"),
            ("ops:a:b,c+d", "a:b,c+d"),
            ("ops:100%", "100%"),
            ("ops:%zz%4", "%zz%4"),
            ("ops:", ""),
        ] {
            let url = url(&format!("vaylix://{login}@h"));
            assert_eq!(
                (url.user.as_deref(), url.password.as_deref()),
                (Some("ops"), Some(password)),
                "{login}"
            );
            assert!(password.is_empty() || !format!("{url:?}").contains(password));
        }
    }

    #[test]
    fn a_url_that_asks_for_tls_gets_it_or_an_error() {
        for asked in [
            "ssl=true",
            "ssl=yes",
            "SSL=1",
            "ssl=On",
            "ssl",
            "tls=true",
            "tls",
            "use_tls=yes",
            "sslmode=require",
            "ssl-mode=REQUIRED",
            "sslmode=verify-full",
            "secure=true",
            "ssl=%74rue",
        ] {
            assert_eq!(url(&format!("vaylix://h?{asked}")).tls, Some(true), "{asked}");
            assert_eq!(url(&format!("vaylix://h?output=json&{asked}")).tls, Some(true), "{asked}");
        }
        assert_eq!((url("vaylixs://h").tls, url("HTTPS://h").tls), (Some(true), Some(true)));
        for asked in
            ["ssl=maybe", "ssl=", "sslmode=prefer", "tls=1.3", "tls_version=1.2", "tls_insecure=false"]
        {
            assert_eq!(ConnectionUrl::parse(&format!("vaylix://h?{asked}")), Err(UrlError::Tls), "{asked}");
        }
        for text in ["vaylix://h?ssl=false&ssl=true", "vaylixs://h?ssl=false", "vaylix://h?tls=1&ssl=0"] {
            assert_eq!(ConnectionUrl::parse(text), Err(UrlError::TlsAndNone), "{text}");
        }
        for text in ["vaylix://h?ssl=false", "vaylix://h?SSL=No", "vaylix://h?sslmode=disable"] {
            assert_eq!(url(text).tls, Some(false), "{text}");
        }
        assert_eq!(url("vaylix://h").tls, None);
    }

    #[test]
    fn what_is_no_url_is_explained() {
        let check = |text: &str, error| assert_eq!(ConnectionUrl::parse(text), Err(error), "{text}");
        check("localhost:9173", UrlError::NoScheme);
        check("vaylix://h:65536", UrlError::Port);
        check("vaylix://h:+1", UrlError::Port);
        check("vaylix://[::1]9173", UrlError::Port);
        check("vaylix://[::1", UrlError::Brackets);
        check("vaylix://[nope]", UrlError::Brackets);
        check("vaylix://::1:9173", UrlError::Brackets);
        check("vaylix://db:1:2", UrlError::Brackets);
        check("vaylix://a b", UrlError::Blank);
        check("vaylix://%ff@h", UrlError::Escapes);
        check("vaylix://a,,b", UrlError::NoHost);
        check("vaylix://a,:1", UrlError::NoHost);
        check(&format!("vaylix://a{}", ",b".repeat(SERVERS_MAX)), UrlError::TooManyServers);
        assert_eq!(url(&format!("vaylix://a{}", ",b".repeat(SERVERS_MAX - 1))).servers.len(), SERVERS_MAX);
        assert!(UrlError::TooManyServers.message().contains(&SERVERS_MAX.to_string()));
    }
}
