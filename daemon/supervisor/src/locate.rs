//! Where the helper binaries are: the executor named by the operator or beside this program, the launcher beside the executor.

use std::path::{Path, PathBuf};
use std::{env, fs};

use nomadd_executor::LAUNCHER_NAME;
use nomadd_runtime::program;

/// Finds the executor, or says where it was looked for.
pub fn find(configured: Option<&Path>) -> Result<PathBuf, Vec<PathBuf>> {
    let named = configured.map(Path::to_owned).or_else(|| env::var_os("NOMADD_EXECUTOR").map(PathBuf::from));
    program::find("nomadd-executor", named)
}

/// Finds the launcher that this executor will run, or says where it was looked for.
pub fn launcher(executor: &Path) -> Result<PathBuf, Vec<PathBuf>> {
    let executor = fs::canonicalize(executor).unwrap_or_else(|_| executor.to_owned());
    program::find(LAUNCHER_NAME, Some(executor.with_file_name(LAUNCHER_NAME)))
}
