//! Locates the helper binaries. The executor, which monitors a task, is at the configured path or in this binary's
//! directory. The launcher, which creates containers, is in the executor's directory.

use std::path::{Path, PathBuf};
use std::{env, fs};

use nomadd_executor::LAUNCHER_NAME;
use nomadd_runtime::helper_binary;

/// Returns the executor's path, or the paths that were searched.
pub fn find_executor(configured: Option<&Path>) -> Result<PathBuf, Vec<PathBuf>> {
    let explicit_path = configured.map(Path::to_owned).or_else(|| env::var_os("NOMADD_EXECUTOR").map(PathBuf::from));
    helper_binary::find("nomadd-executor", explicit_path)
}

/// Returns the path of this executor's launcher, or the paths that were searched.
pub fn find_launcher(executor: &Path) -> Result<PathBuf, Vec<PathBuf>> {
    let executor = fs::canonicalize(executor).unwrap_or_else(|_| executor.to_owned());
    helper_binary::find(LAUNCHER_NAME, Some(executor.with_file_name(LAUNCHER_NAME)))
}
