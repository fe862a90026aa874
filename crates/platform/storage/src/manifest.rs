//! The manifest: identity and format version of a data folder.

use std::{
    fmt,
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::Path,
    str::FromStr,
};

use bifrust_versions::FolderFormat;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{OpenError, folder::sync_folder};

/// The highest format version that this program reads.
pub const FORMAT_VERSION: u64 = FolderFormat::LAST.number;

pub(crate) const MANIFEST_FILE: &str = "manifest.json";
const MANIFEST_TMP_FILE: &str = "manifest.json.tmp";

/// Identity and format version of a data folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Format version of all other files in the folder.
    pub format_version: u64,
    /// The cluster of the node; zero if it has not joined one.
    pub cluster_id: Id,
    /// The id of the node. It belongs to the folder, whatever the node's address.
    pub node_id: Id,
    /// Number of starts of the node, beginning with 1.
    pub incarnation: u64,
    /// The cluster version of the program that has created the folder; `None` for releases up to 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<u16>,
}

/// A random 128-bit id, written as 32 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Id(pub u128);

impl Id {
    /// A new id from the random source of the operating system.
    pub fn random() -> io::Result<Self> {
        let mut bytes = [0; 16];
        File::open("/dev/urandom")?.read_exact(&mut bytes)?;
        Ok(Self(u128::from_be_bytes(bytes)))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for Id {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err("an id must have 32 hex digits");
        }
        u128::from_str_radix(text, 16)
            .map(Self)
            .map_err(|_| "an id must have 32 hex digits")
    }
}

impl Serialize for Id {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// The cluster of a new data folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FreshCluster {
    /// A new cluster with this node alone.
    #[default]
    Own,
    /// No cluster until the node has joined or formed one; see [`crate::Store::name_cluster`].
    NoneYet,
}

/// Only the version, which distinguishes a newer manifest from a damaged one.
#[derive(Deserialize)]
struct Version {
    format_version: u64,
}

impl Manifest {
    /// Loads the manifest for another start of the node, or creates it for a new folder. `has_data`
    /// says whether the folder contains an engine.
    pub(crate) fn advance(
        folder: &Path,
        has_data: bool,
        cluster: FreshCluster,
    ) -> Result<Self, OpenError> {
        let path = folder.join(MANIFEST_FILE);
        let manifest = match fs::read(&path) {
            Ok(text) => {
                let mut manifest = Self::parse(&text)?;
                manifest.incarnation = manifest.incarnation.checked_add(1).ok_or_else(|| {
                    damaged("its incarnation, the number of starts, is at its maximum")
                })?;
                manifest
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound && has_data => {
                return Err(damaged("it is missing beside existing data"));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Self::fresh(cluster).map_err(|error| OpenError::from_io("/dev/urandom", error))?
            }
            Err(error) => return Err(OpenError::from_io(path, error)),
        };
        manifest
            .store(folder)
            .map_err(|error| OpenError::from_io(path, error))?;
        Ok(manifest)
    }

    /// The manifest of a store in memory.
    #[cfg(feature = "testing")]
    pub(crate) fn ephemeral() -> Self {
        Self {
            format_version: FolderFormat::FIRST.number,
            cluster_id: Id(0),
            node_id: Id(0),
            incarnation: 1,
            created_by: Some(bifrust_versions::CURRENT),
        }
    }

    /// Whether other nodes have replicas of the ranges in the folder, or may have.
    pub fn is_replicated(&self) -> bool {
        self.format().is_replicated
    }

    /// The cluster version of the data in a folder, which may be in use. 0 stands for the releases that stored no
    /// version. `None` if the folder has no valid manifest.
    pub fn version_of(folder: &Path) -> Option<u16> {
        let manifest = Self::parse(&fs::read(folder.join(MANIFEST_FILE)).ok()?).ok()?;
        // A new folder has an earlier format until its first start has succeeded.
        let version = manifest.format().version.max(manifest.created_by);
        Some(version.unwrap_or_default())
    }

    pub(crate) fn format(&self) -> FolderFormat {
        // `parse` refuses unknown numbers.
        FolderFormat::of(self.format_version).unwrap_or(FolderFormat::FIRST)
    }

    /// Reads the manifest of an open folder and changes it.
    pub(crate) fn update(folder: &Path, change: impl FnOnce(&mut Self)) -> io::Result<()> {
        // Several threads change the manifest, and none may undo the change of another.
        static UPDATING: Mutex<()> = Mutex::new(());
        let _updating = UPDATING.lock();
        let text = fs::read(folder.join(MANIFEST_FILE))?;
        let mut manifest = Self::parse(&text).map_err(io::Error::other)?;
        change(&mut manifest);
        manifest.store(folder)
    }

    fn fresh(cluster: FreshCluster) -> io::Result<Self> {
        Ok(Self {
            format_version: FolderFormat::FIRST.number,
            cluster_id: match cluster {
                FreshCluster::Own => Id::random()?,
                FreshCluster::NoneYet => Id(0),
            },
            node_id: Id::random()?,
            incarnation: 1,
            created_by: Some(bifrust_versions::CURRENT),
        })
    }

    pub(crate) fn parse(text: &[u8]) -> Result<Self, OpenError> {
        let version: Version =
            serde_json::from_slice(text).map_err(|error| damaged(&error.to_string()))?;
        if version.format_version > FORMAT_VERSION {
            return Err(OpenError::NewerFormat {
                found: version.format_version,
                supported: FORMAT_VERSION,
            });
        }
        if version.format_version == 0 {
            return Err(damaged("format version 0 does not exist"));
        }
        serde_json::from_slice(text).map_err(|error| damaged(&error.to_string()))
    }

    /// Replaces the manifest atomically: after a crash, either the old or the new one exists.
    pub(crate) fn store(&self, folder: &Path) -> io::Result<()> {
        let tmp = folder.join(MANIFEST_TMP_FILE);
        let mut file = crate::folder::create_private(&tmp)?;
        serde_json::to_writer_pretty(&mut file, self)?;
        file.write_all(b"\n")?;
        file.sync_all()?;
        fs::rename(&tmp, folder.join(MANIFEST_FILE))?;
        sync_folder(folder)
    }
}

fn damaged(what: &str) -> OpenError {
    OpenError::Damaged {
        what: format!("{MANIFEST_FILE}: {what}"),
        mend: format!(
            "restore {MANIFEST_FILE} from a backup, or move the folder away to start empty"
        ),
    }
}
