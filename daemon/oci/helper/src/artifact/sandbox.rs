//! Sandboxes the process that downloads an artifact. It loses all capabilities, and Landlock limits it to the staging
//! directory and the files that TLS, the resolver, git and ssh need. Without Landlock, only the capabilities are
//! dropped.

use std::path::{Path, PathBuf};

use caps::CapSet;
use landlock::{
    ABI, Access as _, AccessFs, AccessNet, BitFlags, PathBeneath, PathFd, Ruleset, RulesetAttr as _,
    RulesetCreatedAttr as _, RulesetError, Scope,
};
use nomadd_oci::artifact::ArtifactConfig;

use crate::process::Failure;

/// The newest Landlock ABI whose access rights are used.
const LANDLOCK_ABI: ABI = ABI::V6;
/// Binaries, libraries and their configuration. Private keys below `/etc/ssl`, `/etc/pki` and `/etc/ssh` are excluded.
const SYSTEM_PATHS: [&str; 32] = [
    "/bin",
    "/lib",
    "/lib64",
    "/usr",
    "/nix/store",
    "/dev/urandom",
    "/etc/ca-certificates",
    "/etc/crypto-policies",
    "/etc/gai.conf",
    "/etc/gitattributes",
    "/etc/gitconfig",
    "/etc/gnutls",
    "/etc/group",
    "/etc/host.conf",
    "/etc/hosts",
    "/etc/ld.so.cache",
    "/etc/localtime",
    "/etc/nsswitch.conf",
    "/etc/passwd",
    "/etc/pki/ca-trust",
    "/etc/pki/tls/certs",
    "/etc/pki/tls/openssl.cnf",
    "/etc/resolv.conf",
    "/etc/services",
    "/etc/ssh/ssh_config",
    "/etc/ssh/ssh_config.d",
    "/etc/ssh/ssh_known_hosts",
    "/etc/ssl/cert.pem",
    "/etc/ssl/certs",
    "/etc/ssl/openssl.cnf",
    "/var/lib/ca-certificates",
    "/var/lib/sss/mc",
];
/// The readable paths in the agent's home directory.
const HOME_PATHS: [&str; 6] = [".aws/credentials", ".config/git", ".git-credentials", ".gitconfig", ".netrc", ".ssh"];
/// Environment variables that name files to read.
const PATH_ENV_VARS: [&str; 4] = ["SSL_CERT_FILE", "SSL_CERT_DIR", "GIT_SSL_CAINFO", "AWS_SHARED_CREDENTIALS_FILE"];

type Rule = (PathBuf, BitFlags<AccessFs>);

/// Sandboxes this thread, and the threads and processes that it starts, for the download.
pub fn restrict_for_download(config: &ArtifactConfig) -> Result<(), Failure> {
    let read = AccessFs::from_read(LANDLOCK_ABI);
    let mut rules =
        vec![staging_rule(), ("/dev/null".into(), AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::Truncate)];
    let home = std::env::var_os("HOME").into_iter().flat_map(|home| HOME_PATHS.map(|name| Path::new(&home).join(name)));
    let env_paths = PATH_ENV_VARS.into_iter().filter_map(std::env::var_os).map(PathBuf::from);
    rules.extend(SYSTEM_PATHS.map(PathBuf::from).into_iter().chain(home).chain(env_paths).map(|path| (path, read)));
    for text in &config.filesystem_isolation_extra_paths {
        let invalid_reason = || {
            format!(
                "client.artifact.filesystem_isolation_extra_paths contains {text:?}, which is not of the form \
                 \"d:r:/path\""
            )
        };
        rules.push(parse_extra_path(text).ok_or_else(|| Failure::recoverable(invalid_reason()))?);
    }
    if !config.disable_filesystem_isolation {
        restrict(Ruleset::default(), rules).map_err(sandbox_failure)?;
    }
    // Landlock has set no_new_privs, so a binary executed as root does not regain the capabilities.
    for set in [CapSet::Effective, CapSet::Permitted, CapSet::Inheritable] {
        caps::clear(None, set).map_err(sandbox_failure)?;
    }
    Ok(())
}

/// Restricts the process to the staging directory and denies TCP, before it parses an archive.
pub fn restrict_for_extraction(config: &ArtifactConfig) -> Result<(), Failure> {
    if config.disable_filesystem_isolation {
        return Ok(());
    }
    let offline = Ruleset::default().handle_access(AccessNet::from_all(LANDLOCK_ABI));
    offline.and_then(|ruleset| restrict(ruleset, vec![staging_rule()])).map_err(sandbox_failure)
}

fn staging_rule() -> Rule {
    (".".into(), AccessFs::from_all(LANDLOCK_ABI) & !(AccessFs::MakeChar | AccessFs::MakeBlock | AccessFs::Execute))
}

fn restrict(ruleset: Ruleset, rules: Vec<Rule>) -> Result<(), RulesetError> {
    let mut ruleset = ruleset.handle_access(AccessFs::from_all(LANDLOCK_ABI))?.scope(Scope::Signal)?.create()?;
    for (path, access) in rules {
        // Hosts differ in which of the paths they have.
        let Ok(path_fd) = PathFd::new(&path) else { continue };
        let access = if path.is_dir() { access } else { access & AccessFs::from_file(LANDLOCK_ABI) };
        if !access.is_empty() {
            ruleset = ruleset.add_rule(PathBeneath::new(path_fd, access))?;
        }
    }
    ruleset.restrict_self().map(drop)
}

/// Parses `KIND:PERMISSIONS:PATH`, where the kind is `d` or `f` and the permissions are a subset of `rwxc`.
fn parse_extra_path(text: &str) -> Option<Rule> {
    let (permissions, path) = text.strip_prefix(['d', 'f'])?.strip_prefix(':')?.split_once(':')?;
    let mut access = BitFlags::empty();
    for permission in permissions.chars() {
        access |= match permission {
            'r' => AccessFs::ReadFile | AccessFs::ReadDir,
            'w' => AccessFs::WriteFile | AccessFs::Truncate,
            'x' => AccessFs::Execute.into(),
            'c' => {
                AccessFs::MakeReg
                    | AccessFs::MakeDir
                    | AccessFs::MakeSym
                    | AccessFs::RemoveFile
                    | AccessFs::RemoveDir
                    | AccessFs::Refer
            }
            _ => return None,
        };
    }
    path.starts_with('/').then(|| (path.into(), access))
}

fn sandbox_failure(error: impl std::fmt::Display) -> Failure {
    Failure::recoverable(format!("the download cannot be sandboxed: {error}"))
}
