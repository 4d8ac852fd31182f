//! Finds the `nomadd-image` helper, the separate process that pulls and unpacks images: the file that `NOMADD_IMAGE`
//! names, one installed with this binary, or this binary.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

const NAME: &str = "nomadd-image";

static IS_BUILT_IN: AtomicBool = AtomicBool::new(false);

/// Declares that this binary acts as the helper when its `argv[0]` is `nomadd-image`.
pub fn declare_built_in() {
    IS_BUILT_IN.store(true, Ordering::Relaxed);
}

/// Returns the helper's path, or the paths that were searched.
pub fn find_helper() -> Result<PathBuf, Vec<PathBuf>> {
    let configured = env::var_os("NOMADD_IMAGE").map(PathBuf::from);
    let may_fall_back = configured.is_none() && IS_BUILT_IN.load(Ordering::Relaxed);
    nomadd_runtime::helper_binary::find(NAME, configured)
        .or_else(|searched| may_fall_back.then(|| "/proc/self/exe".into()).ok_or(searched))
}

/// Builds a command that runs `helper`, with the `argv[0]` that selects the helper in a multi-call binary.
pub fn helper_command(helper: &Path) -> Command {
    let mut command = Command::new(helper);
    command.arg0(NAME);
    command
}
