//! Downloads HTTP artifacts with the real helper program, `nomadd-image`: files, archives, checksums, limits and
//! cleanup after a failure.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nomadd_oci::Digest;
use nomadd_oci::artifact::{Artifact, ArtifactConfig, ArtifactError, fetch_with_helper};

use crate::build::{LayerBuilder, gzip};
use crate::http_server::{HttpServer, reply};
use crate::support::{TIMEOUT, describe_tree, run};

pub const HELPER: &str = env!("CARGO_BIN_EXE_nomadd-image");

/// A fixture: an allocation directory with the task `t`.
pub struct TestAlloc {
    pub temp_dir: tempfile::TempDir,
    pub config: ArtifactConfig,
    pub helper: PathBuf,
}

impl TestAlloc {
    pub fn new() -> Self {
        let temp_dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(temp_dir.path().join("alloc/t/local")).unwrap();
        Self { temp_dir, config: ArtifactConfig::default(), helper: HELPER.into() }
    }

    pub fn local_path(&self, path: &str) -> PathBuf {
        self.temp_dir.path().join("alloc/t/local").join(path)
    }

    pub fn read(&self, path: &str) -> String {
        fs::read_to_string(self.local_path(path))
            .unwrap_or_else(|error| panic!("{path}: {error}: {:#?}", describe_tree(self.temp_dir.path())))
    }

    /// Builds an artifact whose destination is below the task's `local` directory.
    pub fn artifact(&self, source: &str, destination: &str, options: &[(&str, &str)]) -> Artifact {
        Artifact {
            source: source.to_owned(),
            options: options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            root: self.temp_dir.path().join("alloc"),
            destination: Path::new("t/local").join(destination),
            ..Artifact::default()
        }
    }

    pub async fn fetch(&self, artifact: &Artifact) -> Result<(), ArtifactError> {
        fetch_with_helper(&self.helper, artifact, &self.config, |_| ()).await
    }

    pub async fn fetch_ok(&self, source: &str, destination: &str, options: &[(&str, &str)]) {
        self.fetch(&self.artifact(source, destination, options)).await.unwrap();
        assert!(!self.has_staging_dir());
    }

    /// Asserts that the artifact fails with `reason`, leaks no secret and leaves no files.
    pub async fn assert_rejects(&self, artifact: &Artifact, reason: &str) {
        let before = describe_tree(self.temp_dir.path());
        let error = self.fetch(artifact).await.expect_err(reason).to_string();
        assert!(error.contains(reason) && !error.contains("hunter2"), "{error}");
        assert_eq!(describe_tree(self.temp_dir.path()), before, "{error}");
    }

    fn has_staging_dir(&self) -> bool {
        fs::read_dir(self.temp_dir.path().join("alloc")).unwrap().count() > 1
    }
}

#[tokio::test]
async fn file_is_placed_according_to_mode_and_options() {
    let (allocation, server) = (TestAlloc::new(), HttpServer::with_files([("/a%20b.txt", b"text".to_vec())]));
    let url = server.url("/a%20b.txt");
    allocation.fetch_ok(&format!("{url}?sig=%2f&filename=named"), "", &[("v", "1 2")]).await;
    assert_eq!((allocation.read("named"), server.requests()[0].query.as_str()), ("text".to_owned(), "sig=%2f&v=1%202"));
    allocation.fetch_ok(&url, "deep/er", &[]).await;
    assert_eq!(fs::metadata(allocation.local_path("deep/er/a b.txt")).unwrap().mode() & 0o777, 0o644);
    let file = Artifact { mode: "file".into(), owner: Some((33, 34)), ..allocation.artifact(&url, "own/file", &[]) };
    allocation.fetch(&file).await.unwrap();
    let owners = ["own/file", "own", ""].map(|path| {
        fs::metadata(allocation.local_path(path)).map(|metadata| (metadata.uid(), metadata.gid())).unwrap()
    });
    assert_eq!(owners, [(33, 34), (33, 34), (0, 0)]);
    allocation
        .assert_rejects(&Artifact { destination: "t/local/deep".into(), ..file }, "the destination names the file")
        .await;
    allocation
        .assert_rejects(&allocation.artifact(&server.url("/none?token=hunter2"), "x", &[]), "bad response code: 404")
        .await;
}

#[tokio::test]
async fn unpacks_common_archive_formats_with_modes_times_and_links() {
    let allocation = TestAlloc::new();
    let source_dir = tempfile::tempdir().unwrap();
    let script = "set -e; cd $0; mkdir -p app-1/bin app-1/empty; echo tool > app-1/bin/tool; chmod 4755 app-1/bin/tool
        touch -d @1000000000 app-1/bin/tool; ln -s ../bin/tool app-1/bin/alias; ln app-1/bin/tool app-1/hard; echo x > 'app-1/grüß e'
        tar cf a.tar app-1; tar czf a.tgz ./app-1; tar cjf a.tar.bz2 app-1; tar cJf a.tar.xz app-1; tar --zstd -cf a.tar.zst app-1
        TZ=UTC zip -qry a.zip app-1; echo one > one; for tool in gzip bzip2 xz 'zstd -q'; do $tool -k one; done; tar cf one.tar one";
    run("sh", &["-c", script, source_dir.path().to_str().unwrap()]);
    let served_dir = source_dir.path().to_owned();
    let server =
        HttpServer::new(move |request, stream| reply(stream, 200, "", &fs::read(served_dir.join(&request.path[1..]))?));
    for name in ["a.tar", "a.tgz", "a.tar.bz2", "a.tar.xz", "a.tar.zst", "a.zip"] {
        allocation.fetch_ok(&server.url(&format!("/{name}//app-*")), name, &[]).await;
        let tool = fs::metadata(allocation.local_path(name).join("bin/tool")).unwrap();
        assert_eq!((tool.mode() & 0o7777, tool.mtime()), (0o755, 1_000_000_000), "{name}");
        let contents = ["bin/alias", "hard", "grüß e"].map(|path| allocation.read(&format!("{name}/{path}")));
        assert_eq!(contents, ["tool\n", "tool\n", "x\n"]);
        assert!(
            allocation.local_path(name).join("empty").is_dir()
                && allocation.local_path(name).join("bin/alias").is_symlink()
        );
    }
    for name in ["one.gz", "one.bz2", "one.xz", "one.zst"] {
        allocation.fetch_ok(&server.url(&format!("/{name}")), name, &[]).await;
        assert_eq!(allocation.read(&format!("{name}/one")), "one\n");
    }
    allocation.fetch_ok(&server.url("/a.zip"), "", &[("archive", "false"), ("filename", "kept.zip")]).await;
    assert_eq!(
        fs::read(allocation.local_path("kept.zip")).unwrap(),
        fs::read(source_dir.path().join("a.zip")).unwrap()
    );
    let as_file =
        |name: &str| Artifact { mode: "file".into(), ..allocation.artifact(&server.url(name), "single", &[]) };
    allocation.assert_rejects(&as_file("/a.tar"), "exactly one file").await;
    allocation.fetch(&as_file("/one.tar")).await.unwrap();
    assert_eq!(allocation.read("single"), "one\n");
    allocation
        .assert_rejects(&allocation.artifact(&server.url("/a.tar//nothing"), "x", &[]), "subdir \"nothing\" not found")
        .await;
    allocation
        .assert_rejects(&allocation.artifact(&server.url("/one"), "x", &[("archive", "zip")]), "cannot be unpacked")
        .await;
}

#[tokio::test]
async fn archive_is_merged_into_its_destination_even_across_file_systems() {
    let allocation = TestAlloc::new();
    let archive = LayerBuilder::new()
        .file("d/new", b"new")
        .file("d/old", b"replaced")
        .symlink("d/link", "new")
        .file("e/f", b"f")
        .gzip();
    let server = HttpServer::with_files([
        ("/a.tgz", archive),
        ("/clash.tgz", LayerBuilder::new().file("a", b"x").file("d", b"x").gzip()),
    ]);
    let tmpfs_dir = allocation.local_path("memory");
    fs::create_dir(&tmpfs_dir).unwrap();
    rustix::mount::mount("tmpfs", &tmpfs_dir, "tmpfs", rustix::mount::MountFlags::empty(), None).unwrap();
    let mut results = Vec::new();
    for destination in ["disk", "memory"] {
        fs::create_dir_all(allocation.local_path(destination).join("d")).unwrap();
        ["d/old", "d/kept"]
            .iter()
            .for_each(|path| fs::write(allocation.local_path(destination).join(path), "kept").unwrap());
        let result = allocation.fetch(&allocation.artifact(&server.url("/a.tgz"), destination, &[])).await;
        let read = |path| fs::read_to_string(allocation.local_path(destination).join(path)).unwrap_or_default();
        results.push((result, ["d/link", "d/old", "d/kept", "e/f"].map(read).join(" ")));
    }
    rustix::mount::unmount(&tmpfs_dir, rustix::mount::UnmountFlags::DETACH).unwrap();
    assert_eq!(results, vec![(Ok(()), "new replaced kept f".to_owned()); 2]);
    allocation
        .assert_rejects(&allocation.artifact(&server.url("/clash.tgz"), "disk", &[]), "where there is a directory")
        .await;
}

#[tokio::test]
async fn verifies_checksums() {
    let allocation = TestAlloc::new();
    let sum = Digest::compute(b"abc").hex();
    let server = HttpServer::with_files([
        ("/f", b"abc".to_vec()),
        ("/SUMS", format!("{}  g\r\n{sum}  f\r\n", "0".repeat(64)).into_bytes()),
        ("/g", b"abc".to_vec()),
    ]);
    let (sha256, checksum_file) = (format!("sha256:{}", sum.to_uppercase()), format!("file:{}", server.url("/SUMS")));
    for checksum in [
        &sha256,
        &sum,
        &checksum_file,
        "md5:900150983cd24fb0d6963f7d28e17f72",
        "sha1:a9993e364706816aba3e25717850c26c9cd0d89d",
    ] {
        allocation.fetch_ok(&server.url("/f"), "", &[("checksum", checksum)]).await;
    }
    for checksum in [format!("sha512:{}", "0".repeat(128)), checksum_file] {
        allocation
            .assert_rejects(
                &allocation.artifact(&server.url("/g"), "new", &[("checksum", &checksum)]),
                "checksums did not match",
            )
            .await;
    }
}

#[tokio::test]
async fn headers_and_passwords_are_sent_only_to_the_source_origin() {
    let (allocation, other_server) = (TestAlloc::new(), HttpServer::with_files([("/f", b"there".to_vec())]));
    let target = other_server.url("/f");
    let server = HttpServer::new(move |request, stream| match request.path.as_str() {
        "/f" => reply(stream, 302, "Location: /next\r\n", b""),
        "/next" => reply(stream, 307, &format!("Location: {target}\r\n"), b""),
        _ => reply(stream, 302, "Location: /loop\r\n", b""),
    });
    let mut artifact = allocation.artifact(&format!("http://me:hunter2@{}/f?key=hunter2", server.address), "", &[]);
    artifact.headers.insert("X-Token".into(), "hunter2\n".into());
    allocation.fetch(&artifact).await.unwrap();
    assert_eq!((allocation.read("f"), server.requests().len()), ("there".to_owned(), 2));
    for request in server.requests() {
        assert_eq!((request.header("x-token"), request.header("authorization")), ("hunter2", "Basic bWU6aHVudGVyMg=="));
    }
    let other_requests = format!("{:?}", other_server.requests());
    assert!(!other_requests.contains("hunter2") && !other_requests.contains("authorization"), "{other_requests}");
    artifact.source = artifact.source.replace("/f?", "/loop?");
    allocation.assert_rejects(&artifact, "stopped after 10 redirects").await;
    artifact.headers.insert("X-Token".into(), "hunter2\r\nOther: x".into());
    allocation.assert_rejects(&artifact, "characters that HTTP does not allow").await;
}

/// `/endless` never ends, `/cut` ends early, `/huge` announces a terabyte, and all others hang.
fn misbehaving_server() -> HttpServer {
    HttpServer::new(|request, stream| match request.path.as_str() {
        "/endless" => {
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
            loop {
                stream.write_all(&[0; 1 << 16])?;
            }
        }
        "/cut" => stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nshort"),
        path => {
            let length = if path == "/huge" { 1_u64 << 40 } else { 100 };
            write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\nsome")?;
            stream.read(&mut [0]).map(drop)
        }
    })
}

#[tokio::test]
async fn stalled_endless_or_truncated_download_fails_and_leaves_no_files() {
    let (mut allocation, server) = (TestAlloc::new(), misbehaving_server());
    allocation.config.http_max_size = 1 << 20;
    for (path, reason) in
        [("/endless", "larger than 1048576 bytes"), ("/huge", "http_max_size"), ("/cut", "the connection was lost")]
    {
        allocation.assert_rejects(&allocation.artifact(&server.url(path), "new", &[]), reason).await;
    }
    (allocation.config.http_read_timeout, allocation.config.git_timeout) =
        (Duration::from_millis(300), Duration::from_millis(300));
    allocation
        .assert_rejects(
            &allocation.artifact(&server.url("/hang"), "new", &[]),
            "within 300ms (client.artifact.http_read_timeout)",
        )
        .await;
    allocation
        .assert_rejects(&allocation.artifact(&format!("git::{}", server.url("/hang")), "new", &[]), "git_timeout")
        .await;
}

#[tokio::test]
async fn slow_download_reports_progress_and_cleans_up_when_cancelled() {
    let allocation = TestAlloc::new();
    let server = HttpServer::new(|_, stream| {
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 5000000\r\n\r\n")?;
        loop {
            stream.write_all(&[0; 10])?;
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    let (sender, mut reports) = tokio::sync::mpsc::channel(8);
    let artifact = allocation.artifact(&server.url("/slow"), "new", &[]);
    tokio::select! {
        result = fetch_with_helper(HELPER.as_ref(), &artifact, &allocation.config, |progress| sender.try_send(progress).unwrap()) => panic!("{result:?}"),
        report = reports.recv() => assert_eq!(report.unwrap().to_string(), "0.0 of 5.0 MB"),
    }
    let staging_removed = async {
        while allocation.has_staging_dir() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, staging_removed).await.unwrap();
    assert!(!allocation.local_path("new").exists());
}

#[tokio::test]
async fn rejects_decompression_bombs_and_escaping_archives() {
    let mut allocation = TestAlloc::new();
    (allocation.config.decompression_size_limit, allocation.config.decompression_file_count_limit) = (1 << 20, 5);
    let outside = allocation.temp_dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    let zeros = vec![0; 4 << 20];
    let mut zip = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    zip.start_file("..\\outside\\x", zip::write::SimpleFileOptions::default()).unwrap();
    let through_symlink = LayerBuilder::new().symlink("a", outside.to_str().unwrap()).file("a/x", b"x");
    for (name, bytes, reason) in [
        ("/a.tgz", LayerBuilder::new().file("big", &zeros).gzip(), "decompression_size_limit"),
        ("/a.gz", gzip(&zeros), "decompression_size_limit"),
        (
            "/a.tgz",
            gzip(&[LayerBuilder::new().file("a", b"x").tar(), zeros.clone()].concat()),
            "decompression_size_limit",
        ),
        ("/a.tgz", LayerBuilder::new().file("a/b/c/d/e/f", b"x").gzip(), "too many files: 6 > 5"),
        ("/a.tgz", LayerBuilder::new().file("../x", b"x").gzip(), "escapes the artifact"),
        ("/a.zip", zip.finish().unwrap().into_inner(), "escapes the artifact"),
        ("/a.tgz", LayerBuilder::new().symlink("a", "/etc").gzip(), "resolves outside of sandbox"),
        ("/a.tgz", LayerBuilder::new().symlink("d/a", "../..").gzip(), "resolves outside of sandbox"),
        (
            "/a.tgz",
            LayerBuilder::new().symlink("d/up", "..").symlink("a", "d/up/..").gzip(),
            "resolves outside of sandbox",
        ),
        ("/a.tgz", through_symlink.gzip(), "its parent is a symbolic link"),
        (
            "/a.tgz",
            LayerBuilder::new().hard_link("a", "/etc/passwd").gzip(),
            "hard link to something other than a file in the archive",
        ),
        ("/a.tgz", LayerBuilder::new().device("null", 1, 3).gzip(), "a device or a pipe"),
        ("/a.tgz", LayerBuilder::new().file("a", b"x").gzip().split_last().unwrap().1.to_vec(), "cannot be unpacked"),
    ] {
        allocation
            .assert_rejects(
                &allocation.artifact(&HttpServer::with_files([(name, bytes)]).url(name), "new", &[]),
                reason,
            )
            .await;
    }
}

#[tokio::test]
async fn destination_cannot_escape_the_allocation_through_symlinks() {
    let (allocation, server) = (TestAlloc::new(), HttpServer::with_files([("/f", b"x".to_vec())]));
    let outside = allocation.temp_dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    symlink(&outside, allocation.local_path("absolute")).unwrap();
    symlink("../../../outside", allocation.local_path("relative")).unwrap();
    symlink("../..", allocation.local_path("around")).unwrap();
    for destination in ["absolute", "around", "relative/below", "../../../outside", outside.to_str().unwrap()] {
        allocation
            .assert_rejects(&allocation.artifact(&server.url("/f"), destination, &[]), "escapes alloc directory")
            .await;
    }
    symlink(outside.join("f"), allocation.local_path("f")).unwrap();
    allocation.fetch_ok(&server.url("/f"), "", &[]).await;
    assert!(!allocation.local_path("f").is_symlink() && !outside.join("f").exists());
}
