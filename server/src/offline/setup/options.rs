//! The arguments of `vaylix init`, `invite` and `join`.

use std::path::PathBuf;

use clap::Args;
use vaylix_archive::Location;
use vaylix_settings::{Address, INSTALLED_DIR};

use crate::value_parser::{certificate_name, path, text};

/// The files of a node.
#[derive(Args)]
pub(crate) struct Place {
    /// Directory of the settings and secrets.
    #[arg(long, default_value = INSTALLED_DIR, value_parser = path())]
    pub(crate) dir: PathBuf,
}

/// The founders of a cluster, and what all nodes will share.
#[derive(Args)]
#[command(after_help = "Example: vaylix init db-1.example.com db-2.example.com db-3.example.com")]
pub(crate) struct Init {
    /// The hosts of the cluster, this one first. With HOST:PORT, the control plane gets the next port.
    #[arg(value_name = "HOST", required = true, value_parser = host)]
    pub(crate) hosts: Vec<Address>,

    #[command(flatten)]
    pub(crate) place: Place,

    /// Further name in the certificates, such as that of a load balancer; may be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = certificate_name)]
    pub(crate) tls_name: Vec<String>,

    /// File with the key that protects the data key; generated if missing. Each node gets its own, at this path.
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(crate) kek_file: Option<PathBuf>,

    /// `host:port` of a listener for probes and /metrics without a login, such as :9176.
    #[arg(long, value_name = "ADDRESS", value_parser = |text: &str| Ok::<_, String>(vaylix_settings::with_host(text, "[::]")))]
    pub(crate) metrics_bind: Option<String>,

    /// Location of the continuous archive: s3://BUCKET/PATH, or file:///DIRECTORY.
    #[arg(long, value_name = "LOCATION", value_parser = Location::parse)]
    pub(crate) archive: Option<Location>,

    /// File with the key of an existing archive [default: a new key].
    #[arg(long, value_name = "FILE", requires = "archive", value_parser = path())]
    pub(crate) archive_key_file: Option<PathBuf>,

    /// File with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=….
    #[arg(long, value_name = "FILE", requires = "archive", value_parser = path())]
    pub(crate) archive_credentials_file: Option<PathBuf>,

    /// URL of the S3 server [default: AWS].
    #[arg(long, value_name = "URL", requires = "archive", value_parser = text)]
    pub(crate) archive_endpoint: Option<String>,

    /// Region of the bucket [default: us-east-1].
    #[arg(long, value_name = "REGION", requires = "archive", value_parser = text)]
    pub(crate) archive_region: Option<String>,
}

/// Where the invitation goes.
#[derive(Args)]
#[command(after_help = "Example: vaylix invite | ssh db-2.example.com vaylix join db-2.example.com")]
pub(crate) struct Invite {
    #[command(flatten)]
    pub(crate) place: Place,

    /// Print the invitation also at a terminal. It gives full access to the cluster.
    #[arg(long)]
    pub(crate) show: bool,
}

/// The node that joins.
#[derive(Args)]
#[command(after_help = "Example: vaylix invite | ssh db-2.example.com vaylix join db-2.example.com")]
pub(crate) struct Join {
    /// This host, as other nodes and clients reach it. With HOST:PORT, the control plane gets the next port.
    #[arg(value_parser = host)]
    pub(crate) host: Address,

    #[command(flatten)]
    pub(crate) place: Place,

    /// Take the name and the place of this member, which is gone for good.
    #[arg(long, value_name = "NAME", value_parser = text)]
    pub(crate) replace: Option<String>,
}

/// A host that others can connect to, in lower case, and perhaps a port.
fn host(text: &str) -> Result<Address, String> {
    let Address { host, port } = Address::parse(text).map_err(|error| error.to_string())?;
    let is_everywhere = host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_unspecified());
    if is_everywhere || host.starts_with('*') || !vaylix_tls::is_host_name(&host) {
        return Err("expected the name or the address under which others reach the host".to_owned());
    }
    if matches!(port, Some(0 | u16::MAX)) {
        return Err("expected a port from 1 to 65534".to_owned());
    }
    Ok(Address { host: host.to_ascii_lowercase(), port })
}
