//! `kubernetes-setup`: the Job of the Helm chart, and the setup pod of Kustomize. It decides what manifests cannot.
//!
//! It adds missing keys to the Secret of the release. Once a pod is ready, it adds a key to the ConfigMap
//! `RELEASE-bootstrapped`, and exits. The chart renders that ConfigMap empty, so a sync keeps the key. The pods mount it
//! next to the bootstrap file, which it disables.
//!
//! A sync applies objects in any order, and an operator may have to restore a Secret. So the Job logs each obstacle and
//! tries again. Every step can be repeated, also by several Jobs at once.

mod api;
mod secret;

use std::io::{self, Write as _};
use std::time::Duration;

use serde_json::json;

use self::api::Object;
use self::secret::Contents;

/// The first argument of `vaylix-init` that selects this command.
pub(crate) const COMMAND: &str = "kubernetes-setup";

/// The name of the chart's bootstrap file, with the suffix that disables it.
const BOOTSTRAPPED_KEY: &str = "new-cluster.done";
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Generates the Secret of a Helm release, and records the end of its bootstrap.
#[derive(clap::Parser)]
#[command(name = COMMAND)]
pub(crate) struct Setup {
    /// The name of the release, its StatefulSet and its Secret.
    release: String,
    /// The ConfigMap that records the end of the bootstrap, if its name is not RELEASE-bootstrapped.
    #[arg(long)]
    record: Option<String>,
    /// The administrator's name in a new Secret. Without this option, the Secret is not accessed.
    #[arg(long, requires = "cluster_secret_keys")]
    user: Option<String>,
    /// The keys of the Secret that hold cluster secrets.
    #[arg(long, value_delimiter = ',', requires = "user")]
    cluster_secret_keys: Vec<String>,
}

/// Why the Job has not finished yet.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(transparent)]
    Api(#[from] api::Error),
    #[error("cannot generate a secret: {0}")]
    Randomness(#[from] getrandom::Error),
    #[error(
        "the Secret {name} lacks {key}, and generating a new value would split the cluster. Restore that Secret. To \
         rotate the cluster secret, list the new key last in clusterSecretKeys. To generate new secrets, \
         uninstall and reinstall the release"
    )]
    LostSecret { name: String, key: String },
    #[error("the Secret {0} was not created by this chart, and lacks keys. Add them, or set existingSecret")]
    ForeignSecret(String),
    #[error("cannot write the log: {0}")]
    Log(#[from] io::Error),
    #[error("waiting for the first ready pod")]
    NoReadyPod,
}

impl Setup {
    /// Returns once the Secret is complete and the cluster is bootstrapped.
    pub(crate) fn run(&self) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut logged = String::new();
        while let Err(obstacle) = runtime.block_on(self.attempt()) {
            let line = obstacle.to_string();
            if line != logged {
                writeln!(io::stdout(), "{line}")?;
                logged = line;
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
        writeln!(io::stdout(), "the cluster is bootstrapped")
    }

    async fn attempt(&self) -> Result<(), Obstacle> {
        let is_bootstrapped = self.record_bootstrap().await?;
        if let Some(user) = &self.user {
            let contents = Contents { user, cluster_secret_keys: &self.cluster_secret_keys };
            self.complete_secret(&contents, is_bootstrapped).await?;
        }
        if is_bootstrapped { Ok(()) } else { Err(Obstacle::NoReadyPod) }
    }

    /// Whether a pod is ready, or has ever been seen ready.
    async fn record_bootstrap(&self) -> Result<bool, api::Error> {
        let name = self.record.clone().unwrap_or_else(|| format!("{}-bootstrapped", self.release));
        let record = Object { group: "api/v1", resource: "configmaps", name: &name };
        if !record.get().await?["data"][BOOTSTRAPPED_KEY].is_null() {
            return Ok(true);
        }
        let pods = Object { group: "apis/apps/v1", resource: "statefulsets", name: &self.release };
        let has_ready_pod = pods.get().await?["status"]["readyReplicas"].as_u64().unwrap_or(0) > 0;
        if has_ready_pod {
            record.merge(&json!({ "data": { BOOTSTRAPPED_KEY: "" } })).await?;
        }
        Ok(has_ready_pod)
    }

    async fn complete_secret(&self, contents: &Contents<'_>, is_bootstrapped: bool) -> Result<(), Obstacle> {
        let name = &self.release;
        let object = Object { group: "api/v1", resource: "secrets", name };
        let mut secret = object.get().await?;
        if is_bootstrapped && let Some(key) = contents.missing_signing_key(&secret) {
            return Err(Obstacle::LostSecret { name: name.clone(), key: key.clone() });
        }
        if secret.is_null() {
            // Without data, because an apply would overwrite the keys of a Secret that has appeared meanwhile.
            let labels =
                json!({ "app.kubernetes.io/name": "vaylix", "app.kubernetes.io/managed-by": "Helm" });
            let metadata = json!({ "name": name, "labels": labels });
            secret =
                object.apply(&json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata })).await?;
        }
        if secret["metadata"]["labels"]["app.kubernetes.io/name"] != "vaylix" {
            return if contents.are_in(&secret) {
                Ok(())
            } else {
                Err(Obstacle::ForeignSecret(name.clone()))
            };
        }
        object.merge(&contents.patch(&secret)?).await?;
        if let Some(key) = contents.missing_signing_key(&secret) {
            writeln!(
                io::stdout(),
                "generated {key} in the Secret {name}: back it up. If you reuse earlier volumes, restore their \
                 Secret instead, or application URLs with the automatic CA will stop working"
            )?;
        }
        Ok(())
    }
}
