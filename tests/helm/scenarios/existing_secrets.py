"""A second release takes existing Secrets. Only the server's check of its settings covers S3."""

from issuer import issue
from kubectl import NAMESPACE, S3_CREDENTIALS, create_secret, get
from release import Release


def main() -> None:
    Release("first").try_upgrade().succeeded()
    create_secret("own", "password", "cluster-secret", user="ops")
    tls = issue([f"*.other-nodes.{NAMESPACE}.svc", f"other.{NAMESPACE}.svc"])
    create_secret("own-tls", **tls)
    create_secret("s3", "a", "b", ca=tls["ca.crt"], credentials=S3_CREDENTIALS)
    archive = {"location": "s3://bucket/path", "endpoint": "https://127.0.0.1:9", "region": "here"}
    release = Release("other")
    release.upgrade(
        existingSecret="own",
        tls={"mode": "secret", "secret": "own-tls"},
        archive=archive | {"secret": "s3", "keys": ["a", "b"], "caKey": "ca"},
        settings={"archive-shared": True},
    )
    assert not get("secret other"), "a Secret was generated"
    release.exec("vaylixctl whoami", "ops")
    labels = release.pods()[0]["metadata"]["labels"]
    selector = get("service first")["spec"]["selector"]
    assert not selector.items() <= labels.items(), "the service selects another release"
    Release("s3").try_upgrade().refused("the Secret s3 was not created by this chart")
