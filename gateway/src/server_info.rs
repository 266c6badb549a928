//! Settings of other components that INFO and the status commands report.
//!
//! The gateway does not depend on sockets, TLS or files; the server passes these values in. All values that change
//! while the server runs come from the node or from the counters.

use std::path::{Path, PathBuf};
use std::time::Duration;

/// How the server was set up, for INFO, SHOW CLUSTER, SHOW REPLICATION and MAINTENANCE STATUS.
#[derive(Clone, Debug)]
pub struct ServerInfo {
    /// `server.version`: the release of the protocol's reference server that this one is compatible with
    /// (clients compare it with `0.4.0` and later).
    pub version: String,
    /// Revision the server was built from, 40 hexadecimal digits, or `unknown`.
    pub git_sha: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The directory of server-side backup files.
    pub backup_dir: PathBuf,
    /// The configured name of this node; without one, its id is shown.
    pub node_id: Option<String>,
    /// Name of the replication group.
    pub group_id: String,
    /// Which nodes a write waits for: `local`, `majority` or `all`. In a cluster of one they are the same.
    pub write_ack_mode: String,
    /// `host:port` that clients and peers reach this node at.
    pub advertise_addr: String,
    /// Whether all reads are answered from this node's state, on the leader too, without confirmation by other nodes.
    pub local_reads: bool,
    /// Time since the last contact after which SHOW REPLICATION calls a follower stale.
    pub stale_after: Duration,
    /// Log durability: `sync`, `flush` or `buffered`.
    pub wal_sync_policy: String,
    /// Size at which a log segment is closed, in bytes.
    pub wal_segment_size_bytes: u64,
    /// Closed log segments kept behind a snapshot.
    pub wal_retain_segments: usize,
    /// Period of snapshots, when they are taken by time.
    pub snapshot_interval: Option<Duration>,
    /// Bytes of log after which a snapshot is taken, when they are taken by size.
    pub snapshot_log_bytes: Option<u64>,
    /// Age at which a storage key is replaced; none if keys are not replaced by age.
    pub key_age_max: Option<Duration>,
    /// Period of the expiry sweeper, when it runs.
    pub expiration_sweep_interval: Option<Duration>,
    /// How long a connection may be idle, when that is limited.
    pub idle_timeout: Option<Duration>,
    /// Most sessions at once.
    pub sessions_max: usize,
    /// Time within which a connection must send its hello.
    pub hello_timeout: Duration,
    /// Whether the listener speaks TLS.
    pub tls: bool,
    /// Whether clients must present a certificate.
    pub mtls: bool,
    /// Whether zstd may be negotiated.
    pub compression: bool,
    /// Body size from which frames are compressed, in bytes.
    pub compression_threshold_bytes: usize,
    /// Largest frame, in bytes.
    pub frame_len_max: usize,
}

impl ServerInfo {
    /// The default settings of a standalone server in `dir`, for tests of the gateway and of listeners.
    #[must_use]
    pub fn example(dir: &Path) -> Self {
        Self {
            version: "0.9.0".into(),
            git_sha: "unknown".into(),
            data_dir: dir.into(),
            backup_dir: dir.join("backups"),
            node_id: None,
            group_id: "default".into(),
            write_ack_mode: "majority".into(),
            advertise_addr: "127.0.0.1:9173".into(),
            local_reads: false,
            stale_after: Duration::from_secs(15),
            wal_sync_policy: "sync".into(),
            wal_segment_size_bytes: 67_108_864,
            wal_retain_segments: 128,
            snapshot_interval: None,
            snapshot_log_bytes: Some(268_435_456),
            key_age_max: None,
            expiration_sweep_interval: None,
            idle_timeout: None,
            sessions_max: 256,
            hello_timeout: Duration::from_secs(5),
            tls: false,
            mtls: false,
            compression: true,
            compression_threshold_bytes: 1024,
            frame_len_max: 8_388_608,
        }
    }
}
