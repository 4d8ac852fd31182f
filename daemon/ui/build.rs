//! Bundles `web/` with Node.js inside `OUT_DIR` and writes the table of compressed files that the crate embeds.

use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

use flate2::Compression;
use flate2::write::GzEncoder;

/// If this variable is 1, the build fails when it cannot bundle the UI.
const REQUIRE_UI_ENV: &str = "NOMADD_REQUIRE_UI";
/// The files that npm reads. The lock file is last: its copy marks a complete installation.
const MANIFESTS: [&str; 3] = [".npmrc", "package.json", "package-lock.json"];
const INDEX_FILE: &str = "index.html";
const PLACEHOLDER_HTML: &str = "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>nomadd</title>\
    <h1>This build of nomadd has no web UI</h1><p>Node.js or its packages were not available when it was built. Install \
    Node.js 18 or newer and npm, then build again. The API and <code>nomadctl</code> work without the UI.</p></html>";

fn main() -> ExitCode {
    match build() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cannot build the web UI: {error}");
            ExitCode::FAILURE
        }
    }
}

fn build() -> io::Result<()> {
    println!("cargo::rerun-if-env-changed={REQUIRE_UI_ENV}");
    for input in MANIFESTS.iter().chain(&["bundle.mjs", "tsconfig.json", "web"]) {
        println!("cargo::rerun-if-changed={input}");
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?);
    let (packages, dist) = (out.join("packages"), out.join("dist"));
    if dist.exists() {
        fs::remove_dir_all(&dist)?;
    }
    fs::create_dir_all(&dist)?;
    match install(&packages) {
        Ok(()) => {
            // Node.js resolves esbuild relative to the script.
            fs::write(packages.join("bundle.mjs"), fs::read("bundle.mjs")?)?;
            run(Command::new("node").arg(packages.join("bundle.mjs")).arg(env::current_dir()?).arg(&dist))?;
        }
        Err(error) if env::var_os(REQUIRE_UI_ENV).is_some_and(|value| value == "1") => {
            return Err(io::Error::other(format!("{error}; install Node.js 18 or newer and npm")));
        }
        Err(error) => {
            let reason = error.to_string().replace('\n', " ");
            println!("cargo::warning=building WITHOUT the web UI, which needs Node.js 18 or newer and npm: {reason}");
            // A path that does not exist makes the next build try again, when Node.js may be installed.
            println!("cargo::rerun-if-changed={}", out.join("missing").display());
            fs::write(dist.join(INDEX_FILE), PLACEHOLDER_HTML)?;
        }
    }
    fs::write(out.join("assets.rs"), compress(&dist)?)
}

/// Installs the locked packages, unless they were already installed from the same lock file.
fn install(packages: &Path) -> io::Result<()> {
    run(Command::new("node").args(["-e", "process.exit(parseInt(process.versions.node) >= 18 ? 0 : 1)"]))?;
    let (lock, installed) = (fs::read("package-lock.json")?, packages.join("node_modules/installed-lock.json"));
    if fs::read(&installed).is_ok_and(|installed_lock| installed_lock == lock) {
        return Ok(());
    }
    fs::create_dir_all(packages)?;
    for name in MANIFESTS {
        fs::write(packages.join(name), fs::read(name)?)?;
    }
    run(Command::new("npm").args(["ci", "--ignore-scripts", "--omit=dev", "--prefer-offline"]).current_dir(packages))?;
    fs::write(installed, lock)
}

fn run(command: &mut Command) -> io::Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(|error| io::Error::other(format!("cannot run {program}: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{program} failed ({}): {}", output.status, stderr.trim())))
}

/// Compresses every file in `dist` and returns the Rust source that embeds the results.
fn compress(dist: &Path) -> io::Result<String> {
    let mut paths = fs::read_dir(dist)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    let (mut index, mut assets) = (String::new(), String::new());
    for path in paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let content_type = match name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            Some("txt") => "text/plain; charset=utf-8",
            _ => return Err(io::Error::other(format!("the content type of {name} is unknown"))),
        };
        let content = fs::read(&path)?;
        let mut hasher = DefaultHasher::new();
        content.hash(&mut hasher);
        let etag = format!("\"{:016x}\"", hasher.finish());
        let compressed = dist.join(format!("{name}.gz"));
        let mut encoder = GzEncoder::new(fs::File::create(&compressed)?, Compression::best());
        encoder.write_all(&content)?;
        encoder.finish()?;
        let immutable = name != INDEX_FILE;
        let url_path = if immutable { format!("assets/{name}") } else { INDEX_FILE.to_owned() };
        let asset = format!(
            "Asset {{ path: {url_path:?}, content_type: {content_type:?}, gzip: include_bytes!({compressed:?}), \
             etag: {etag:?}, immutable: {immutable} }}"
        );
        if immutable {
            writeln!(assets, "    {asset},").map_err(io::Error::other)?;
        } else {
            index = asset;
        }
    }
    Ok(format!("static INDEX: Asset = {index};\nstatic ASSETS: &[Asset] = &[\n{assets}];\n"))
}
