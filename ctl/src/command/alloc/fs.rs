//! `alloc fs`: lists directories and prints files of an allocation.

use nomadd_api::{ApiError, Request};
use nomadd_model::{AllocFileInfo, ClientStatus};

use super::select::{self, AllocationSelector, SelectedAllocation};
use super::stream::{self, Destination, StreamOptions, StreamRange};
use crate::context::Context;
use crate::failure::{CommandResult, Failure, format_error_chain};
use crate::output::OutputFlags;
use crate::table::Table;
use crate::text::{self, IdLength};

/// Arguments of `alloc fs`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Allocation ID or prefix (with -job, a job ID), optionally followed by a path
    #[arg(value_name = "ALLOCATION [PATH]")]
    positionals: Vec<String>,
    /// Show the file's metadata instead of its content
    #[arg(long)]
    stat: bool,
    /// Show sizes in bytes
    #[arg(short = 'H')]
    raw_bytes: bool,
    /// Follow the file, and wait for it if the allocation is still pending
    #[arg(short = 'f')]
    follow: bool,
    /// Show only the end: the last 10 lines, or as set by -n or -c
    #[arg(long)]
    tail: bool,
    /// Show the last LINES lines
    #[arg(short = 'n', value_name = "LINES")]
    lines: Option<usize>,
    /// Show the last BYTES bytes
    #[arg(short = 'c', value_name = "BYTES")]
    bytes: Option<u64>,
    /// With -job, select only among allocations of this group
    #[arg(long, value_name = "GROUP", default_value = "", hide_default_value = true)]
    group: String,
    /// Treat the argument as a job ID and use its newest running allocation
    #[arg(long)]
    job: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let (prefix, path) = match args.positionals.as_slice() {
        [prefix] => (prefix, "/"),
        [prefix, path] => (prefix, path.as_str()),
        [] if args.job => return Err(Failure::usage("A job ID is required", "alloc fs")),
        [] => return Err(Failure::usage("An allocation ID is required", "alloc fs")),
        _ => return Err(Failure::usage("This command takes one or two arguments: <allocation> <path>", "alloc fs")),
    };
    let range =
        stream::parse_range(args.tail, args.lines, args.bytes).map_err(|text| Failure::usage(text, "alloc fs"))?;
    let selector = AllocationSelector { prefix, by_job: args.job, group: &args.group, task: "", wait: args.follow };
    let selected = select::select(&context, selector, IdLength::from_verbose(args.verbose)).await?;
    let file = file_info(&selected, path, args.follow).await?;
    if args.stat {
        return print(&args.output, &file, || format_stat(&file, args.raw_bytes));
    }
    if file.is_dir {
        let files: Option<Vec<AllocFileInfo>> = fs_query(&selected, "ls", path).await?;
        let files = files.unwrap_or_default();
        return print(&args.output, &files, || format_listing(&files, args.raw_bytes));
    }
    if range == StreamRange::All && !args.follow {
        return cat(&selected, path).await;
    }
    let request = Request::get(format!("/v1/client/fs/stream/{}", selected.id)).query("path", path);
    let options = StreamOptions { range, follow: args.follow, destination: Destination::Stdout };
    tokio::select! {
        result = stream::print_stream(&selected.client, request, options) => {
            result.map_err(|error| Failure::new(format!("error reading file: {}", format_error_chain(&error))))?.map(|()| 0)
        }
        _ = tokio::signal::ctrl_c() => Ok(0),
    }
}

/// Reads a file's metadata. With `follow` it waits for the file while the allocation is pending.
async fn file_info(selected: &SelectedAllocation, path: &str, follow: bool) -> Result<AllocFileInfo, Failure> {
    let request = Request::get(format!("/v1/client/fs/stat/{}", selected.id)).query("path", path);
    let (mut may_appear, mut printed_wait_notice) = (follow, false);
    loop {
        let error = match selected.client.call(request.clone()).await {
            Ok(response) => return Ok(response.value),
            Err(error) => error,
        };
        // Like Nomad, the agent reports a missing file with one of several status codes.
        if !may_appear || !matches!(error.status(), Some(400 | 404 | 500)) {
            return Err(selected.append_not_running_reason("", Failure::new(format_error_chain(&error))).await);
        }
        may_appear = selected.fetch_state().await?.client_status == ClientStatus::Pending;
        if may_appear && !std::mem::replace(&mut printed_wait_notice, true) {
            eprintln!("Waiting for {path:?}: the allocation is pending");
        }
        tokio::time::sleep(stream::START_POLL_INTERVAL).await;
    }
}

/// Prints a response in the requested output format, or by default with `format_text`.
fn print<T: serde::Serialize>(
    output: &OutputFlags,
    response: &T,
    format_text: impl FnOnce() -> String,
) -> CommandResult {
    let value =
        serde_json::to_value(response).map_err(|error| Failure::new(format!("Error formatting the data: {error}")))?;
    match output.render(&value)? {
        Some(rendered) => print!("{rendered}"),
        None => println!("{}", format_text()),
    }
    Ok(0)
}

async fn fs_query<T: serde::de::DeserializeOwned>(
    selected: &SelectedAllocation,
    operation: &str,
    path: &str,
) -> Result<T, Failure> {
    let request = Request::get(format!("/v1/client/fs/{operation}/{}", selected.id)).query("path", path);
    let response = selected.client.call(request).await;
    response.map(|response| response.value).map_err(|error| Failure::new(format_error_chain(&error)))
}

/// Prints a whole file unchanged.
async fn cat(selected: &SelectedAllocation, path: &str) -> CommandResult {
    let to_failure = |error: ApiError| Failure::new(format!("Error reading file: {}", format_error_chain(&error)));
    let request = Request::get(format!("/v1/client/fs/cat/{}", selected.id)).query("path", path);
    let mut body = selected.client.lines(request).await.map_err(to_failure)?;
    while let Some(chunk) = body.chunk().await.map_err(to_failure)? {
        stream::write_output(Destination::Stdout, &chunk)?;
    }
    Ok(0)
}

fn format_size(file: &AllocFileInfo, raw_bytes: bool) -> String {
    let bytes = u64::try_from(file.size).unwrap_or_default();
    if raw_bytes { bytes.to_string() } else { text::byte_size(bytes) }
}

fn display_name(file: &AllocFileInfo) -> String {
    if file.is_dir { format!("{}/", file.name) } else { file.name.clone() }
}

fn format_listing(files: &[AllocFileInfo], raw_bytes: bool) -> String {
    let mut table = Table::new(&["Mode", "Size", "Modified Time", "Name"]);
    for file in files {
        table.add_row([
            file.file_mode.clone(),
            format_size(file, raw_bytes),
            text::local_time(file.mod_time),
            display_name(file),
        ]);
    }
    table.render()
}

fn format_stat(file: &AllocFileInfo, raw_bytes: bool) -> String {
    let mut table = Table::new(&["Mode", "Size", "Modified Time", "Content Type", "Name"]);
    table.add_row([
        file.file_mode.clone(),
        format_size(file, raw_bytes),
        text::local_time(file.mod_time),
        file.content_type.clone(),
        display_name(file),
    ]);
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_names_end_with_a_slash() {
        let file = |name: &str, mode: &str, size, is_dir| AllocFileInfo {
            name: name.into(),
            file_mode: mode.into(),
            size,
            is_dir,
            ..AllocFileInfo::default()
        };
        let files = [file("alloc", "drwxrwxrwx", 4096, true), file("x.log", "-rw-r--r--", 67, false)];
        let expected = "Mode        Size     Modified Time  Name\n\
                        drwxrwxrwx  4.0 KiB  N/A            alloc/\n\
                        -rw-r--r--  67 B     N/A            x.log";
        assert_eq!(format_listing(&files, false), expected);
        assert!(format_listing(&files, true).contains("4096  N/A"));
    }
}
