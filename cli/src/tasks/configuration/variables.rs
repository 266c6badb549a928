//! Keys as environment variables.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;

use clap::Args;

use super::keys::Values;

/// What Linux accepts for one variable, with its name, `=` and the final NUL.
const VARIABLE_BYTES_MAX: usize = 128 * 1024;

/// Half of what Linux accepts by default for all variables and arguments, with a pointer to each.
const TOTAL_BYTES_MAX: usize = 1024 * 1024;

/// The variables that say how the client logs in.
const CREDENTIALS: [&str; 7] = [
    "VAYLIX_URL",
    "VAYLIX_USER",
    "VAYLIX_PASSWORD",
    "VAYLIX_PASSWORD_FILE",
    "VAYLIX_TLS_CLIENT_CERT",
    "VAYLIX_TLS_CLIENT_KEY",
    "VAYLIX_CONTEXT",
];

/// The options that turn the names of keys into those of variables.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct Naming {
    /// Preserve lower-case letters in variable names, such as http_proxy
    #[arg(long)]
    keep_case: bool,
    /// Prefix to add to every variable name, such as SHOP_
    #[arg(long, value_name = "TEXT", value_parser = name_prefix)]
    name_prefix: Option<String>,
    /// Skip the key with this name, relative to its prefix; a trailing * is a wildcard, as in 'tls/*'
    #[arg(long = "exclude", value_name = "NAME", value_parser = exclusion)]
    exclusions: Vec<String>,
}

fn name_prefix(text: &str) -> Result<String, &'static str> {
    if !text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return Err("a variable name can contain only letters, digits and _");
    }
    Ok(text.to_owned())
}

fn exclusion(text: &str) -> Result<String, &'static str> {
    if text.strip_suffix('*').unwrap_or(text).contains(['*', '?']) {
        return Err("the only supported wildcard is a trailing *");
    }
    Ok(text.to_owned())
}

fn matches(exclusion: &str, name: &str) -> bool {
    exclusion.strip_suffix('*').map_or(name == exclusion, |start| name.starts_with(start))
}

impl Naming {
    pub(super) fn excludes(&self, key_name: &str) -> bool {
        self.exclusions.iter().any(|exclusion| matches(exclusion, key_name))
    }

    /// Refuses an exclusion that names a key in another form, and so would let the program have it.
    fn check_exclusions(&self, layers: &[(&str, &Values)]) -> Result<(), String> {
        let keys =
            || layers.iter().flat_map(|(prefix, values)| values.keys().map(move |name| (prefix, name)));
        for exclusion in self.exclusions.iter().filter(|own| !keys().any(|(_, name)| matches(own, name))) {
            let is_meant = |(prefix, name): &(&&str, &String)| {
                matches(exclusion, &format!("{prefix}{name}"))
                    || matches(exclusion, &self.variable(name))
                    || exclusion.ends_with('/') && name.starts_with(exclusion)
            };
            if let Some((_, name)) = keys().filter(|(_, name)| !self.excludes(name)).find(is_meant) {
                return Err(format!(
                    "--exclude {exclusion} matches no key: specify a name relative to the prefix, such as \
                     {name:?}, or a pattern that ends in *"
                ));
            }
        }
        Ok(())
    }

    /// `DB_HOST` for `db/host`.
    fn variable(&self, key_name: &str) -> String {
        let mut name = key_name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        if !self.keep_case {
            name.make_ascii_uppercase();
        }
        format!("{}{name}", self.name_prefix.as_deref().unwrap_or_default())
    }
}

/// What a program gets in addition to the environment of the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Variables(BTreeMap<String, OsString>);

impl Variables {
    /// The variables for the keys of these prefixes, without those for which `is_kept` is true.
    ///
    /// # Errors
    /// Names a key that cannot be a variable, and never its value.
    pub(super) fn new(
        layers: &[(&str, &Values)],
        naming: &Naming,
        is_kept: impl Fn(&str) -> bool,
    ) -> Result<Self, String> {
        naming.check_exclusions(layers)?;
        let mut variables = BTreeMap::new();
        for (prefix, values) in layers {
            let mut keys = BTreeMap::new();
            for (name, value) in values.iter().filter(|(name, _)| !naming.excludes(name)) {
                let key = format!("{prefix}{name}");
                let value = value.clone().into_bytes();
                let name = checked_name(name, &value, naming)
                    .map_err(|reason| format!("the key {key:?} {reason}"))?;
                if let Some(other) = keys.insert(name.clone(), key.clone()) {
                    return Err(format!("the keys {other:?} and {key:?} both map to the variable {name}"));
                }
                if !is_kept(&name) {
                    variables.insert(name, OsStr::from_bytes(&value).to_owned());
                }
            }
        }
        let sizes = variables.iter().map(|(name, value)| size(name, value.len()) + size_of::<usize>());
        match sizes.sum() {
            0..=TOTAL_BYTES_MAX => Ok(Self(variables)),
            total => Err(format!("the variables total {total} bytes, and the limit is {TOTAL_BYTES_MAX}")),
        }
    }

    /// Gives a program these variables, and none of the client's credentials.
    pub(super) fn give_to(&self, program: &mut Command) {
        hide_credentials(program);
        program.envs(&self.0);
    }

    /// The names that the environment has with another value.
    pub(super) fn contested(&self) -> Vec<&str> {
        let differs =
            |name: &str, value| is_inherited(name) && std::env::var_os(name).as_ref() != Some(value);
        self.0.iter().filter(|(name, value)| differs(name, *value)).map(|(name, _)| &**name).collect()
    }
}

/// Keeps the client's login from a program.
pub(super) fn hide_credentials(program: &mut Command) {
    for (name, _) in std::env::vars_os().filter(|(name, value)| is_credential(name, value)) {
        program.env_remove(name);
    }
}

/// Keeps programs of the same user from reading the client's login in /proc.
pub(super) fn hide_own_environment() -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
    Ok(())
}

/// Whether a program gets this variable from the environment of the client.
pub(super) fn is_inherited(name: &str) -> bool {
    std::env::var_os(name).is_some_and(|value| !is_credential(name.as_ref(), &value))
}

pub(super) fn is_credential(name: &OsStr, value: &OsStr) -> bool {
    // The host can be a URL with a login.
    CREDENTIALS.iter().any(|known| name == *known)
        || name == "VAYLIX_HOST" && value.as_bytes().contains(&b'@')
}

fn size(name: &str, value_len: usize) -> usize {
    name.len() + value_len + "=\0".len()
}

/// The name of the variable for a key. The error completes "the key …".
fn checked_name(key_name: &str, value: &[u8], naming: &Naming) -> Result<String, String> {
    if key_name.is_empty() {
        return Err("has no name after the prefix".to_owned());
    }
    if !key_name.chars().all(|c| c == ' ' || c.is_ascii_graphic()) {
        return Err("has a character that is not allowed in a variable name".to_owned());
    }
    let name = naming.variable(key_name);
    let loads_code = ["PATH", "BASH_ENV", "GCONV_PATH"].contains(&&*name)
        || ["LD_", "DYLD_"].iter().any(|start| name.starts_with(start));
    if loads_code {
        Err(format!(
            "would set the variable {name}, which controls what code a program runs; use --exclude to skip \
             the key"
        ))
    } else if value.contains(&0) {
        Err("has a NUL byte in its value, which is not allowed in an environment variable".to_owned())
    } else if size(&name, value.len()) > VARIABLE_BYTES_MAX {
        Err(format!("is too long: a variable is limited to {VARIABLE_BYTES_MAX} bytes, including its name"))
    } else {
        Ok(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(layers: &[&[(&str, &str)]]) -> Result<Vec<String>, String> {
        named(layers, &Naming::default())
    }

    fn named(layers: &[&[(&str, &str)]], naming: &Naming) -> Result<Vec<String>, String> {
        let values =
            |keys: &&[(&str, &str)]| keys.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        let layers: Vec<Values> = layers.iter().map(values).collect();
        let layers: Vec<_> = layers.iter().map(|values| ("app/", values)).collect();
        let Variables(variables) = Variables::new(&layers, naming, |name| name == "KEPT")?;
        Ok(variables.iter().map(|(name, value)| format!("{name}={}", value.display())).collect())
    }

    #[test]
    fn names_are_in_capitals_and_the_later_prefix_wins() {
        let first =
            [("db/host", "a"), ("log-level.app", " $x\n"), ("kept", "no"), ("a=b", ""), ("ldap", "l")];
        assert_eq!(
            variables(&[&first, &[("DB_HOST", "b")]]).unwrap(),
            ["A_B=", "DB_HOST=b", "LDAP=l", "LOG_LEVEL_APP= $x\n"]
        );
    }

    #[test]
    fn names_can_keep_their_case_get_a_prefix_or_be_left_out() {
        let keys = [("no_proxy", "a"), ("NO_PROXY", "b"), ("path", "c"), ("tls/Key", "d")];
        let keep_case = Naming { keep_case: true, ..Naming::default() };
        assert_eq!(named(&[&keys], &keep_case).unwrap(), ["NO_PROXY=b", "no_proxy=a", "path=c", "tls_Key=d"]);
        assert!(named(&[&[("PATH", "x")]], &keep_case).unwrap_err().contains("the variable PATH"));
        let exclusions = ["no_proxy", "tls/*", "pat"].map(str::to_owned).into();
        let prefixed = Naming { keep_case: false, name_prefix: Some("A_".to_owned()), exclusions };
        assert_eq!(named(&[&keys], &prefixed).unwrap(), ["A_NO_PROXY=b", "A_PATH=c"]);
        let loader = Naming { name_prefix: Some("LD_".to_owned()), ..Naming::default() };
        assert!(named(&[&[("preload", "x")]], &loader).unwrap_err().contains("LD_PRELOAD"));
    }

    #[test]
    fn an_exclusion_in_another_form_is_refused() {
        for exclusion in ["app/tls/*", "app/tls/key", "TLS_KEY", "tls/"] {
            let naming = Naming { exclusions: vec![exclusion.to_owned()], ..Naming::default() };
            assert!(
                named(&[&[("tls/key", "x")]], &naming).unwrap_err().contains("\"tls/key\""),
                "{exclusion}"
            );
            assert_eq!(named(&[&[("host", "x")]], &naming).unwrap(), ["HOST=x"]);
        }
    }

    #[test]
    fn what_cannot_be_a_variable_is_refused_without_its_value() {
        let long = "mark".repeat(VARIABLE_BYTES_MAX / 4);
        for (keys, reason) in [
            (&[("db/host", "mark"), ("db_host", "mark")][..], r#""app/db/host" and "app/db_host""#),
            (&[("path", "mark")], "the variable PATH"),
            (&[("ld/preload", "mark")], "the variable LD_PRELOAD"),
            (&[("bash-env", "mark")], "the variable BASH_ENV"),
            (&[("a", "mark\0")], "NUL"),
            (&[("", "mark")], "no name"),
            (&[("größe", "mark")], "a character"),
            (&[("a", &long)], "too long"),
        ] {
            let message = variables(&[keys]).unwrap_err();
            assert!(message.contains(reason) && !message.contains("mark"), "{message}");
        }
        let many = ["a", "b", "c", "d", "e", "f", "g", "h", "i"].map(|name| (name, &long[3..]));
        assert_eq!(variables(&[&many[..7]]).unwrap().len(), 7);
        assert!(variables(&[&many]).unwrap_err().contains("the limit is 1048576"));
    }
}
