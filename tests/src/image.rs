//! Test images: OCI layouts with Debian's static busybox, pushed to a local registry.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::agent::free_port;
use crate::wait::wait_until;

/// Debian's `docker-registry` on a loopback port, serving the images that tests push.
pub struct Registry {
    child: Child,
    /// `HOST:PORT`.
    pub address: String,
    directory: tempfile::TempDir,
    /// The network namespace that it runs in, if not this machine's.
    netns: Option<PathBuf>,
}

impl Registry {
    /// Starts a registry and waits until it responds.
    pub async fn start() -> Self {
        Self::start_at(format!("127.0.0.1:{}", free_port()), None).await
    }

    /// Starts a registry in the network namespace of a lab host (a machine emulated with Linux namespaces), for the
    /// agents there.
    pub async fn start_in(netns: PathBuf) -> Self {
        Self::start_at("127.0.0.1:5000".to_owned(), Some(netns)).await
    }

    async fn start_at(address: String, netns: Option<PathBuf>) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let config = directory.path().join("registry.yml");
        let storage = directory.path().join("registry");
        let text = format!(
            "version: 0.1\nlog:\n  level: error\nstorage:\n  filesystem:\n    rootdirectory: {}\nhttp:\n  addr: {address}\n",
            storage.display()
        );
        std::fs::write(&config, text).expect("the configuration is written");
        let mut command = command_in_netns("docker-registry", netns.as_deref());
        command.arg("serve").arg(&config).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().expect("docker-registry (packaging/install-deps) starts");
        let registry = Self { child, address, directory, netns };
        let url = format!("http://{}/v2/", registry.address);
        wait_until("the registry responds", || async { registry.run("curl", &["-sSf", &url]) }).await;
        registry
    }

    /// Runs a program in the registry's network namespace.
    fn run(&self, program: &str, arguments: &[&str]) -> Result<(), String> {
        run_command(command_in_netns(program, self.netns.as_deref()).args(arguments))
    }

    /// Builds an image from busybox plus the files that `script` adds to its root, applies `config` (arguments of
    /// `umoci config`), pushes it as `NAME:TAG`, and returns its reference.
    pub fn push(&self, name: &str, script: &str, config: &[&str]) -> String {
        self.push_with_docker_extensions(name, script, config, &Value::Null)
    }

    /// Like [`Self::push`], with Docker's extensions to the OCI configuration, such as `{"Healthcheck": …}`.
    pub fn push_with_docker_extensions(&self, name: &str, script: &str, config: &[&str], extensions: &Value) -> String {
        let layout = self.build_layout(name, script, config);
        if let Value::Object(extensions) = extensions {
            extend_config(&layout, extensions);
        }
        let reference = format!("{}/{name}", self.address);
        let from = format!("oci:{}:1", layout.display());
        let to = format!("docker://{reference}");
        let arguments = ["copy", "-q", "--insecure-policy", "--dest-tls-verify=false", &from, &to];
        self.run("skopeo", &arguments).expect("the image is pushed");
        reference
    }

    /// Corrupts the layer that is unique to this image, directly in the registry's storage.
    pub fn corrupt_layer(&self, name: &str, corrupt: impl FnOnce(&mut Vec<u8>)) {
        let storage = self.directory.path().join("registry/docker/registry/v2");
        let layers = std::fs::read_dir(storage.join("repositories").join(name).join("_layers/sha256"));
        // The blobs include the image configuration.
        let blobs = layers.expect("the image was pushed").flatten().map(|entry| {
            let digest = entry.file_name().to_string_lossy().into_owned();
            storage.join("blobs/sha256").join(&digest[..2]).join(digest).join("data")
        });
        let largest = blobs.max_by_key(|path| path.metadata().map_or(0, |metadata| metadata.len()));
        let path = largest.expect("the image has a layer");
        let mut layer = std::fs::read(&path).expect("the layer is readable");
        corrupt(&mut layer);
        std::fs::write(path, layer).expect("the layer is writable");
    }

    /// Builds an image as an archive for the docker driver's `load` option.
    pub fn save_archive(&self, name: &str, script: &str, to: &Path) {
        let layout = self.build_layout(name, script, &[]);
        let (from, to) = (format!("oci:{}:1", layout.display()), format!("docker-archive:{}:{name}", to.display()));
        run("skopeo", &["copy", "-q", "--insecure-policy", &from, &to]);
    }

    fn build_layout(&self, name: &str, script: &str, config: &[&str]) -> PathBuf {
        let file_name = name.replace(['/', ':'], "-");
        let (layout, bundle) =
            (self.directory.path().join(format!("{file_name}.layout")), self.directory.path().join(&file_name));
        let (image, bundle_path) = (format!("{}:1", layout.display()), bundle.display().to_string());
        // An earlier image may have had the same name.
        [&layout, &bundle].into_iter().for_each(|old| drop(std::fs::remove_dir_all(old)));
        run("umoci", &["init", "--layout", &layout.display().to_string()]);
        run("umoci", &["new", "--image", &image]);
        run("umoci", &["unpack", "--image", &image, &bundle_path]);
        let base_script =
            "set -e; mkdir -p bin etc tmp root; chmod 1777 tmp; cp /bin/busybox bin/; ./bin/busybox --install -s bin
            for file in bin/*; do [ -L $file ] && ln -sf busybox $file; done
            echo 'root:x:0:0:root:/root:/bin/sh' > etc/passwd; echo 'web:x:33:34:web:/srv:/bin/sh' >> etc/passwd
            echo 'root:x:0:' > etc/group; echo 'web:x:34:' >> etc/group; echo 'logs:x:50:web' >> etc/group";
        let status = Command::new("sh")
            .args(["-c", &format!("{base_script}\n{script}")])
            .current_dir(bundle.join("rootfs"))
            .status()
            .expect("a shell runs");
        assert!(status.success(), "the script of the image {name} fails");
        run("umoci", &["repack", "--image", &image, &bundle_path]);
        let base_args = ["config", "--image", &image, "--config.env", "PATH=/bin"];
        run("umoci", &[&base_args[..], config].concat());
        layout
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        // The registry has no state worth a graceful stop.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Adds keys to the container configuration of a layout's only image.
fn extend_config(layout: &Path, extensions: &serde_json::Map<String, Value>) {
    let read_json = |path: &Path| -> Value {
        let text = std::fs::read(path).expect("the layout file is readable");
        serde_json::from_slice(&text).expect("valid JSON")
    };
    let blob_path = |descriptor: &Value| {
        let digest = descriptor["digest"].as_str().and_then(|digest| digest.strip_prefix("sha256:"));
        layout.join("blobs/sha256").join(digest.expect("a digest"))
    };
    let write_blob = |descriptor: &mut Value, value: &Value| {
        let text = serde_json::to_vec(value).expect("valid JSON");
        let temp_path = layout.join("blobs/sha256/new");
        std::fs::write(&temp_path, &text).expect("the layout is writable");
        let sum = Command::new("sha256sum").arg(&temp_path).output().expect("sha256sum runs");
        let sum = String::from_utf8_lossy(&sum.stdout[..64]).into_owned();
        std::fs::rename(&temp_path, temp_path.with_file_name(&sum)).expect("the layout is writable");
        (descriptor["digest"], descriptor["size"]) = (format!("sha256:{sum}").into(), text.len().into());
    };
    let path = layout.join("index.json");
    let mut index = read_json(&path);
    let mut manifest = read_json(&blob_path(&index["manifests"][0]));
    let mut config = read_json(&blob_path(&manifest["config"]));
    config["config"].as_object_mut().expect("a configuration").extend(extensions.clone());
    write_blob(&mut manifest["config"], &config);
    write_blob(&mut index["manifests"][0], &manifest);
    std::fs::write(path, index.to_string()).expect("the layout is writable");
}

/// A command in the network namespace of a lab host, or in this machine's.
fn command_in_netns(program: &str, netns: Option<&Path>) -> Command {
    let Some(netns) = netns else { return Command::new(program) };
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", netns.display())).arg(program);
    command
}

fn run(program: &str, arguments: &[&str]) {
    run_command(Command::new(program).args(arguments))
        .expect("the tool (installed by packaging/install-deps) succeeds");
}

fn run_command(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    let text = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{command:?}: {text}")) }
}
