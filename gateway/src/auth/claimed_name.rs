//! The name of a login as the audit log may show it. People put secrets where the name belongs.

use vaylix_proto::Text;

use crate::Gateway;
use crate::settings::are_default_credentials;

/// Stands for what may be a secret.
const HIDDEN: &str = "…";

/// An alphanumeric run of this length with a digit may be a token or a generated password. The public id of
/// an API token is shorter.
const SECRET_CHARS_MIN: usize = 20;

/// Returns the name of an existing user unchanged. In any other name, hides what may be a secret.
pub(crate) fn for_audit(gateway: &Gateway, name: &str, password: &str) -> Text {
    let policy = gateway.policy().ok();
    let is_user = |text: &str| policy.as_ref().is_some_and(|policy| policy.users.contains_key(text));
    if is_user(name) {
        return name.into();
    }
    // Clients send the default password when they have none, and that is the name of a user too.
    let is_swapped = is_user(password) && !are_default_credentials(password, password);
    if is_swapped { HIDDEN.into() } else { without_secrets(name).into() }
}

fn without_secrets(name: &str) -> String {
    let mut shown = String::new();
    for part in name.split_inclusive(|next: char| !next.is_ascii_alphanumeric()) {
        let word = part.trim_end_matches(|last: char| !last.is_ascii_alphanumeric());
        let is_secret = word.len() >= SECRET_CHARS_MIN && word.bytes().any(|byte| byte.is_ascii_digit());
        shown.push_str(if is_secret { HIDDEN } else { word });
        shown.push_str(&part[word.len()..]);
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_words_with_digits_are_hidden_and_names_stay() {
        let secret = "7e".repeat(32);
        assert_eq!(without_secrets(&secret), "…");
        assert_eq!(without_secrets(&format!("xt_0123456789abcdef_{secret} é")), "xt_0123456789abcdef_… é");
        for name in ["", "kube-apiserver-etcd-client", "theadministratorofbilling", "jürgen.2@example.com"] {
            assert_eq!(without_secrets(name), name);
        }
    }
}
