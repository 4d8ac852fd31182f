//! Round trips of archives, and rejection of hostile ones without writing outside the target.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use super::*;
use crate::testing::TempDir;

fn tasks() -> Vec<String> {
    vec!["web".to_owned(), "db".to_owned()]
}

fn new_directory(test_dir: &TempDir, name: &str) -> PathBuf {
    let path = test_dir.path().join(name);
    fs::create_dir(&path).unwrap();
    path
}

/// Builds an archive from entries without validating them.
fn raw_archive(entries: &[(EntryType, &str, &str, &[u8])]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (kind, name, target, content) in entries {
        let mut header = Header::new_gnu();
        // The library would reject these names.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(0o4755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(content.len() as u64);
        header.set_cksum();
        builder.append(&header, *content).unwrap();
    }
    builder.into_inner().unwrap()
}

#[test]
fn only_files_directories_and_symlinks_are_migrated() {
    let test_dir = TempDir::new("archive");
    let (old, new) = (new_directory(&test_dir, "old"), new_directory(&test_dir, "new"));
    for path in ["alloc/data/deep/er", "alloc/logs", "web/local", "web/secrets"] {
        fs::create_dir_all(old.join(path)).unwrap();
    }
    let long_name = "n".repeat(200);
    for path in ["alloc/data/kept", "alloc/data/deep/er/x", "alloc/logs/l", "web/local/mine", "web/secrets/s"] {
        fs::write(old.join(path), path).unwrap();
    }
    fs::write(old.join("alloc/data").join(&long_name), "long").unwrap();
    fs::set_permissions(old.join("web/local/mine"), fs::Permissions::from_mode(0o640)).unwrap();
    symlink("../local/mine", old.join("web/local/link")).unwrap();
    symlink("/var/lib/mine", old.join("web/local/absolute")).unwrap();
    symlink("/etc", old.join("db")).unwrap();
    rustix::fs::mknodat(CWD, old.join("alloc/data/pipe"), FileType::Fifo, Mode::from_raw_mode(0o600), 0).unwrap();
    let mut bytes = Vec::new();
    pack(&old, &tasks(), &mut bytes).unwrap();
    unpack(bytes.as_slice(), &new, &tasks(), 1 << 20).unwrap();
    for path in ["alloc/data/kept", "alloc/data/deep/er/x", "web/local/mine"] {
        assert_eq!(fs::read_to_string(new.join(path)).unwrap(), path);
    }
    assert_eq!(fs::read_to_string(new.join("alloc/data").join(&long_name)).unwrap(), "long");
    assert_eq!(fs::metadata(new.join("web/local/mine")).unwrap().permissions().mode() & 0o7777, 0o640);
    assert_eq!(fs::read_link(new.join("web/local/link")).unwrap(), Path::new("../local/mine"));
    assert_eq!(fs::read_link(new.join("web/local/absolute")).unwrap(), Path::new("/var/lib/mine"));
    for path in ["alloc/data/pipe", "alloc/logs", "web/secrets", "db"] {
        assert!(!new.join(path).exists(), "{path}");
    }
    for length in (0..bytes.len() - 1024).step_by(97) {
        let new = new_directory(&test_dir, &format!("cut{length}"));
        let truncated = bytes[..length].chain(FailingReader);
        assert!(unpack(truncated, &new, &tasks(), 1 << 20).is_err(), "truncated at {length}");
        fs::remove_dir_all(new).unwrap();
    }
}

/// A writer that runs a closure once it has received a number of bytes.
struct InterferingWriter<F>(usize, Option<F>);
impl<F: FnOnce()> Write for InterferingWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self.0.saturating_sub(bytes.len());
        if self.0 == 0
            && let Some(interfere) = self.1.take()
        {
            interfere();
        }
        Ok(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_file_deleted_during_packing_fails_the_stream() {
    const HEADER: usize = 512;
    let test_dir = TempDir::new("vanishing");
    let create_data_dir = |name: &str| {
        let data_dir = new_directory(&test_dir, name).join("alloc/data");
        fs::create_dir_all(&data_dir).unwrap();
        for file in ["a", "b"] {
            fs::write(data_dir.join(file), file).unwrap();
        }
        data_dir
    };
    let (removed_directory, removed_files) = (create_data_dir("whole"), create_data_dir("parts"));
    let writer = InterferingWriter(HEADER, Some(|| fs::remove_dir_all(&removed_directory).unwrap()));
    assert!(pack(&test_dir.path().join("whole"), &tasks(), writer).is_err());
    // The first file is already open by then.
    let remove_files = || ["a", "b"].into_iter().for_each(|file| fs::remove_file(removed_files.join(file)).unwrap());
    let writer = InterferingWriter(2 * HEADER, Some(remove_files));
    assert!(pack(&test_dir.path().join("parts"), &tasks(), writer).is_err());
}

/// A reader that fails like an interrupted connection.
struct FailingReader;
impl Read for FailingReader {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::ConnectionReset.into())
    }
}

#[test]
fn escaping_entries_are_rejected_and_write_nothing_outside() {
    use EntryType as Kind;
    let test_dir = TempDir::new("hostile");
    let outside = new_directory(&test_dir, "outside");
    let absolute = outside.join("x").display().to_string();
    let cases: Vec<(Vec<u8>, &str)> = vec![
        (raw_archive(&[(Kind::Regular, &absolute, "", b"x")]), "not beneath"),
        (raw_archive(&[(Kind::Regular, "../outside/x", "", b"x")]), "not beneath"),
        (raw_archive(&[(Kind::Regular, "alloc/data/../../../outside/x", "", b"x")]), "not beneath"),
        (raw_archive(&[(Kind::Regular, "alloc/data/./../x", "", b"x")]), "not beneath"),
        (raw_archive(&[(Kind::Regular, "web/secrets/x", "", b"x")]), "not beneath"),
        (raw_archive(&[(Kind::Regular, "other/local/x", "", b"x")]), "not beneath"),
        (raw_archive(&[(Kind::Symlink, "web/local", "/etc", b"")]), "is a symbolic link"),
        // A symlink inside the directory, and a file written through it.
        (
            raw_archive(&[(Kind::Symlink, "alloc/data/l", "..", b""), (Kind::Regular, "alloc/data/l/x", "", b"x")]),
            "cannot open",
        ),
        (
            raw_archive(&[(Kind::Symlink, "alloc/data/l", "deep", b""), (Kind::Regular, "alloc/data/l", "", b"x")]),
            "cannot create",
        ),
        (
            raw_archive(&[(Kind::Symlink, "alloc/data/l", "/tmp", b""), (Kind::Regular, "alloc/data/l/x", "", b"x")]),
            "cannot open",
        ),
        (raw_archive(&[(Kind::Link, "alloc/data/l", "alloc/data/k", b"")]), "not a regular file"),
        (raw_archive(&[(Kind::Char, "alloc/data/null", "", b"")]), "not a regular file"),
        (raw_archive(&[(Kind::XHeader, "alloc/data/pax", "", b"x")]), "not a regular file"),
        (raw_archive(&[(Kind::GNULongName, "alloc/data/n", "", &[b'a'; 5000])]), "4096"),
        (raw_archive(&[(Kind::Regular, "alloc/data/big", "", &[0; 70_000])]), "65536 bytes"),
        (b"not a tar file at all, but long enough to look at".repeat(20), "truncated or invalid"),
    ];
    for (index, (bytes, expected)) in cases.into_iter().enumerate() {
        let new = new_directory(&test_dir, &format!("new{index}"));
        let error = unpack(bytes.as_slice(), &new, &tasks(), 65_536).unwrap_err().to_string();
        assert!(error.contains(expected), "case {index}: {error}");
    }
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
}

#[test]
fn setuid_bits_are_dropped_and_an_endless_stream_is_rejected() {
    let test_dir = TempDir::new("modes");
    let new = new_directory(&test_dir, "new");
    let bytes = raw_archive(&[(EntryType::Regular, "alloc/data/tool", "", b"#!")]);
    unpack(bytes.as_slice(), &new, &tasks(), 1 << 20).unwrap();
    assert_eq!(fs::metadata(new.join("alloc/data/tool")).unwrap().permissions().mode() & 0o7777, 0o755);
    let endless = bytes[..1024].chain(io::repeat(0));
    let result = unpack(endless, &new_directory(&test_dir, "endless"), &tasks(), 1 << 20);
    assert!(result.is_err());
}
