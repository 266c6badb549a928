//! Decides how the generated Secret changes. Keys are added, and never changed or removed.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Map, Value, json};

/// These give 32 and 48 characters.
const PASSWORD_BYTES: usize = 24;
const CLUSTER_SECRET_BYTES: usize = 36;

/// What the Secret must contain, apart from a password.
pub(super) struct Contents<'a> {
    pub(super) user: &'a str,
    /// The nodes sign with the first.
    pub(super) cluster_secret_keys: &'a [String],
}

impl Contents<'_> {
    /// The key that the nodes sign with, if the Secret lacks it. Only a new cluster can do with a new one.
    pub(super) fn missing_signing_key(&self, secret: &Value) -> Option<&String> {
        self.cluster_secret_keys.first().filter(|key| secret["data"][key].is_null())
    }

    pub(super) fn are_in(&self, secret: &Value) -> bool {
        let cluster_secret_keys = self.cluster_secret_keys.iter().map(String::as_str);
        ["user", "password"].into_iter().chain(cluster_secret_keys).all(|key| !secret["data"][key].is_null())
    }

    /// The merge patch that completes the Secret, and protects it from pruning.
    pub(super) fn patch(&self, secret: &Value) -> Result<Value, getrandom::Error> {
        let mut values = vec![("user", self.user.to_owned()), ("password", random(PASSWORD_BYTES)?)];
        for key in self.cluster_secret_keys {
            values.push((key, random(CLUSTER_SECRET_BYTES)?));
        }
        let data: Map<_, _> = values
            .into_iter()
            .filter(|(key, _)| secret["data"][key].is_null())
            .map(|(key, value)| (key.to_owned(), STANDARD.encode(value).into()))
            .collect();
        Ok(json!({
            "metadata": {
                // Kubernetes refuses the patch if another Job has added a key meanwhile.
                "resourceVersion": secret["metadata"]["resourceVersion"],
                // Earlier charts rendered the Secret. kubectl prunes only objects with one of the two marks removed here.
                "labels": { "applyset.kubernetes.io/part-of": null },
                "annotations": {
                    "kubectl.kubernetes.io/last-applied-configuration": null,
                    "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
                    "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
                    "kustomize.toolkit.fluxcd.io/prune": "disabled",
                    "helm.sh/resource-policy": "keep",
                },
            },
            "data": data,
        }))
    }
}

/// Letters and digits only, so that the text is safe in a URL and on a command line.
fn random(byte_count: usize) -> Result<String, getrandom::Error> {
    let mut bytes = vec![0; byte_count];
    loop {
        getrandom::fill(&mut bytes)?;
        let text = URL_SAFE_NO_PAD.encode(&bytes);
        if text.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Ok(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_keys_are_generated() {
        let keys = ["old".to_owned(), "new".to_owned()];
        let contents = Contents { user: "ops", cluster_secret_keys: &keys };
        let secret = json!({
            "metadata": { "resourceVersion": "7" },
            "data": { "user": "YQ==", "password": "", "old": "Yg==" },
        });
        let patch = contents.patch(&secret).unwrap();
        assert_eq!(patch["data"].as_object().unwrap().keys().collect::<Vec<_>>(), ["new"]);
        assert_eq!(patch["metadata"]["resourceVersion"], "7");
        assert!(!contents.are_in(&secret));
        assert_eq!(contents.missing_signing_key(&secret), None);
        assert_eq!(contents.missing_signing_key(&Value::Null), Some(&keys[0]));

        let data = &contents.patch(&Value::Null).unwrap()["data"];
        let text = |key: &str| STANDARD.decode(data[key].as_str().unwrap()).unwrap();
        assert_eq!(text("user"), b"ops");
        assert_eq!([text("password").len(), text("old").len()], [32, 48]);
        assert_ne!(text("old"), text("new"));
    }
}
