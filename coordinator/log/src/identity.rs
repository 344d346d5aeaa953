//! The `IDENTITY` file, which records who owns the data directory and is written last during the
//! first start.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::config::{ClusterId, LogConfig};
use crate::error::OpenError;
use crate::fs::{self, Fs};
use crate::wal::format::{NUMBER_LIMIT, u32_at, u64_at};

/// Name of the file.
pub(crate) const NAME: &str = "IDENTITY";
const MAGIC: &[u8; 8] = b"ACCDIDN\n";
/// Size of an `IDENTITY` file of version 1, which holds only the cluster id. That version is still
/// written for the first node of a cluster.
const BYTES: usize = 32;
/// Version 2 adds a [`NodeIdentity`].
const VERSION_WITH_NODE: u32 = 2;
const BYTES_WITH_NODE: usize = 48;
/// Version 3 has the layout of version 2, and marks a retired directory. The mark is a version so
/// that releases which do not know it refuse the directory too.
const VERSION_RETIRED: u32 = 3;

/// Why a retired directory is refused.
pub(crate) const RETIRED: &str = "it was retired by `accede backup --final`; use the store or data \
    directory into which that backup was restored. To go back, restore the newest final backup \
    into an empty directory. Repeat `accede backup --final` to get this directory's backup again";

/// The contents of the `IDENTITY` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) cluster: ClusterId,
    /// `None` if this node bootstrapped the cluster.
    pub(crate) node_identity: Option<NodeIdentity>,
    /// Whether a final backup was taken. A retired directory always has a `node_identity`.
    pub(crate) is_retired: bool,
}

/// A node's id, and the id of its log's history (lineage). Both are stored on the same disk as the
/// node's log and vote, so a node that loses its disk becomes a new node and cannot vote twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeIdentity {
    pub(crate) node: u64,
    /// The id of the log's history. It changes when a cluster is restored from a backup or
    /// recovered without its quorum. Logs of different lineages are incompatible.
    pub(crate) lineage: u64,
}

impl Identity {
    pub(crate) fn node_identity(&self, config: &LogConfig) -> NodeIdentity {
        self.node_identity.unwrap_or(NodeIdentity {
            node: config.node_id,
            lineage: 0,
        })
    }
}

/// Reads a directory's identity, or returns `None` if the directory was never used.
pub(crate) fn read(fs: &dyn Fs, dir: &Path) -> Result<Option<Identity>, OpenError> {
    let path = dir.join(NAME);
    let content = match fs::read_file(fs, &path) {
        Ok(content) => content,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(OpenError::io("read", &path)(e)),
    };
    let damaged = |what: &str| OpenError::DamagedMiddle {
        file: path.clone(),
        offset: 0,
        what: what.to_owned(),
    };
    if content.len() < BYTES || &content[..8] != MAGIC {
        return Err(damaged("this is not an identity file"));
    }
    let version = u32_at(&content, 8);
    if version > VERSION_RETIRED {
        return Err(OpenError::NewerVersion {
            file: path,
            found: version,
            supported: VERSION_RETIRED,
        });
    }
    let has_node = version >= VERSION_WITH_NODE;
    let end = if has_node { BYTES_WITH_NODE } else { BYTES };
    if content.get(16..end).map(crc32fast::hash) != Some(u32_at(&content, 12)) {
        return Err(damaged("the checksum does not match"));
    }
    let mut id = [0; 16];
    id.copy_from_slice(&content[16..BYTES]);
    Ok(Some(Identity {
        cluster: ClusterId(u128::from_le_bytes(id)),
        node_identity: has_node.then(|| NodeIdentity {
            node: u64_at(&content, 32),
            lineage: u64_at(&content, 40),
        }),
        is_retired: version == VERSION_RETIRED,
    }))
}

/// Returns whether `dir` is a data directory with a valid identity.
pub(crate) fn is_in(fs: &dyn Fs, dir: &Path) -> bool {
    matches!(read(fs, dir), Ok(Some(_)))
}

/// Writes the identity file durably.
pub(crate) fn write(fs: &dyn Fs, dir: &Path, identity: Identity) -> Result<(), OpenError> {
    let mut ids = identity.cluster.0.to_le_bytes().to_vec();
    if let Some(node_identity) = identity.node_identity {
        ids.extend_from_slice(&node_identity.node.to_le_bytes());
        ids.extend_from_slice(&node_identity.lineage.to_le_bytes());
    }
    let version = match (identity.node_identity, identity.is_retired) {
        (None, false) => 1,
        (Some(_), false) => VERSION_WITH_NODE,
        (Some(_), true) => VERSION_RETIRED,
        (None, true) => unreachable!("a retired directory has a node identity"),
    };
    let mut content = MAGIC.to_vec();
    content.extend_from_slice(&version.to_le_bytes());
    content.extend_from_slice(&crc32fast::hash(&ids).to_le_bytes());
    content.extend_from_slice(&ids);
    fs::write_file(fs, dir, NAME, &[&content]).map_err(OpenError::io("write", &dir.join(NAME)))
}

/// Rejects a file that belongs to another cluster.
pub(crate) fn same(file: &Path, expected: ClusterId, found: ClusterId) -> Result<(), OpenError> {
    if expected == found {
        return Ok(());
    }
    Err(OpenError::OtherCluster {
        file: file.to_path_buf(),
        expected,
        found,
    })
}

pub(crate) fn new_cluster() -> Result<ClusterId, OpenError> {
    random().map(|id| ClusterId(u128::from_le_bytes(id)))
}

/// Returns a random id that is small enough for the node field of a vote record.
pub(crate) fn random_id() -> Result<u64, OpenError> {
    random().map(|bytes| u64::from_le_bytes(bytes) % NUMBER_LIMIT)
}

fn random<const N: usize>() -> Result<[u8; N], OpenError> {
    let (source, mut bytes) = (Path::new("/dev/urandom"), [0; N]);
    let read = File::open(source).and_then(|mut file| file.read_exact(&mut bytes));
    read.map(|()| bytes).map_err(OpenError::io("read", source))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::RealFs;

    #[test]
    fn every_identity_version_matches_its_golden_file() {
        let node = NodeIdentity {
            node: 7,
            lineage: 9,
        };
        for (folder, node_identity, is_retired) in [
            ("v1", None, false),
            ("identity-v2", Some(node), false),
            ("identity-v3", Some(node), true),
        ] {
            let golden = Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("tests/golden")
                .join(folder);
            let cluster = ClusterId(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);
            let identity = Identity {
                cluster,
                node_identity,
                is_retired,
            };
            assert_eq!(read(&RealFs, &golden).unwrap(), Some(identity));
            let dir = tempfile::tempdir().unwrap();
            write(&RealFs, dir.path(), identity).unwrap();
            let bytes = |dir: &Path| std::fs::read(dir.join(NAME)).unwrap();
            assert_eq!(bytes(dir.path()), bytes(&golden));
        }
    }
}
