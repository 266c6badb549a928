//! Tells a failure to get credentials from a failure of the bucket. `object_store` reports both alike.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::HeaderValue;
use object_store::CredentialProvider;
use object_store::aws::{AwsCredential, AwsCredentialProvider};

/// A provider of credentials whose errors contain a [`SourceError`].
#[derive(Debug)]
pub(super) struct Source {
    pub(super) name: &'static str,
    pub(super) provider: AwsCredentialProvider,
    /// The file that the provider sends to the container's agent as a header.
    pub(super) token_file: Option<String>,
}

/// The source of this name has returned no credentials.
#[derive(Debug, thiserror::Error)]
#[error("{source}")]
pub(super) struct SourceError {
    pub(super) name: &'static str,
    source: Cause,
}

type Cause = Box<dyn std::error::Error + Send + Sync>;

impl Source {
    async fn fetch(&self) -> Result<Arc<AwsCredential>, Cause> {
        // `object_store` reports an unreadable file, but panics if its content is not a valid header. The file is
        // replaced while the server runs, so a check at startup is not enough.
        if let Some(path) = &self.token_file
            && std::fs::read(path).is_ok_and(|token| HeaderValue::from_bytes(&token).is_err())
        {
            let problem = "contains a newline or another control character";
            return Err(format!("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE {path} {problem}").into());
        }

        Ok(self.provider.get_credential().await?)
    }
}

impl CredentialProvider for Source {
    type Credential = AwsCredential;

    fn get_credential<'source: 'call, 'call>(
        &'source self,
    ) -> BoxFuture<'call, object_store::Result<Arc<AwsCredential>>> {
        Box::pin(async move {
            self.fetch().await.map_err(|source| object_store::Error::Generic {
                store: "S3",
                source: Box::new(SourceError { name: self.name, source }),
            })
        })
    }
}
