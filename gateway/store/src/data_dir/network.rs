//! Detects databases on network file systems, whose locks and memory maps are unreliable for SQLite.

use std::{fs, path::Path};

/// How to fix it.
pub const ADVICE: &str =
    "keep the database on a local disk (--data-dir names another data directory)";

/// Returns a warning if the database is on a network file system.
pub fn find(data_dir: &Path) -> Option<String> {
    // A missing directory will be created in its closest existing parent.
    let directory = data_dir.ancestors().find(|path| path.exists()).map(Path::to_owned);
    // SQLite creates its other files beside the real database, not beside a link to it.
    let database = fs::canonicalize(data_dir.join("gateway.db")).ok();
    let mut places = [directory, database].into_iter().flatten();
    let (name, place) = places.find_map(|place| Some((name(&place)?, place)))?;
    Some(format!(
        "{} is on a network file system ({name}), where SQLite's locks and memory maps are not reliable",
        place.display()
    ))
}

/// Also used by virtiofs.
#[cfg(any(target_os = "linux", target_os = "android"))]
const FUSE: u32 = 0x6573_5546;

/// Magic numbers of statfs(2), from linux/magic.h and the sources of those that are not in it.
#[cfg(any(target_os = "linux", target_os = "android"))]
const NETWORK: [(u32, &str); 18] = [
    (0x6969, "NFS"),
    (0x517b, "SMB"),
    (0xff53_4d42, "SMB"),
    (0xfe53_4d42, "SMB"),
    (0x0102_1997, "9p"),
    (FUSE, "FUSE"),
    (0x00c3_6400, "Ceph"),
    (0x5346_414f, "AFS"),
    (0x6b41_4653, "AFS"),
    (0x7375_7245, "Coda"),
    (0x564c, "NCP"),
    (0x0bd0_0bd0, "Lustre"),
    (0x4750_4653, "GPFS"),
    (0x2003_0528, "OrangeFS"),
    (0x1983_0326, "BeeGFS"),
    (0x786f_4256, "VirtualBox shared folder"),
    (0xbacb_acbc, "VMware shared folder"),
    (0x7c7c_6673, "Parallels shared folder"),
];

#[cfg(any(target_os = "linux", target_os = "android"))]
fn name(path: &Path) -> Option<&'static str> {
    use std::os::unix::fs::MetadataExt;
    // The size of the field depends on the architecture.
    let magic = rustix::fs::statfs(path).ok()?.f_type as u32;
    // NTFS and exFAT disks can also be mounted with FUSE, but only those have a block device.
    let is_disk = || fs::metadata(path).is_ok_and(|found| rustix::fs::major(found.dev()) != 0);
    known(magic).filter(|_| magic != FUSE || !is_disk())
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn known(magic: u32) -> Option<&'static str> {
    NETWORK.iter().find(|(known, _)| *known == magic).map(|(_, name)| *name)
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn name(_path: &Path) -> Option<&'static str> {
    None
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_file_systems_are_known_by_their_numbers() {
        assert_eq!(known(0x6969), Some("NFS"));
        assert_eq!(known(0xff53_4d42), Some("SMB"));
        assert_eq!(known(0x6573_5546), Some("FUSE"));
        for local in [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994, 0x794c_7630] {
            assert_eq!(known(local), None, "ext4, XFS, Btrfs, tmpfs, overlayfs");
        }
        assert_eq!(name(Path::new("/proc")), None);
        assert_eq!(name(Path::new("/nowhere")), None);
    }
}
