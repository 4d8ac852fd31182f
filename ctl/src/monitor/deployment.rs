//! Monitors a deployment. It prints a status block at each change, or on a terminal redraws a spinner and the latest
//! block.

use std::io::Write as _;
use std::time::{Duration, Instant};

use nomadd_api::{ApiError, ApiResponse, Request};
use nomadd_model::{AllocationListStub, Deployment, DeploymentStatus};

use super::retry;
use crate::context::Context;
use crate::failure::{Failure, suggested_command};
use crate::show::{allocations, deployment};
use crate::text::{self, IdLength};

const SPINNER_FRAMES: &[char] = &['⠋', '⠙', '⠹', '⠸', '⠼', '⠴', '⠦', '⠧', '⠇', '⠏'];
/// The interval between spinner frames.
const FRAME_INTERVAL: Duration = Duration::from_millis(100);
/// The time to wait for the servers to start a rollback.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(1);
/// The time to wait if the failed deployment announces a rollback.
const ANNOUNCED_ROLLBACK_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeploymentOutcome {
    /// The final status of the deployment itself.
    pub status: DeploymentStatus,
    /// The status of the last deployment that rolled it back, if one did.
    pub rollback_status: Option<DeploymentStatus>,
}

/// Monitors a deployment until it finishes, and then its rollback if there is one. `indent` is printed on the line
/// before each block.
pub async fn follow_deployment(
    context: &Context,
    id: &str,
    id_length: IdLength,
    indent: &str,
) -> Result<DeploymentOutcome, Failure> {
    let mut id = id.to_owned();
    let mut previous: Option<DeploymentOutcome> = None;
    loop {
        let last = watch_one(context, &id, id_length, indent).await?;
        let outcome = match previous {
            None => DeploymentOutcome { status: last.status, rollback_status: None },
            Some(outcome) => DeploymentOutcome { rollback_status: Some(last.status), ..outcome },
        };
        previous = Some(outcome);
        let Some(next) = find_rollback(context, &last).await? else { return Ok(outcome) };
        println!();
        id = next.id.to_string();
    }
}

/// The deployment that rolls a failed one back. The servers create it a moment after the failure.
async fn find_rollback(context: &Context, failed: &Deployment) -> Result<Option<Deployment>, Failure> {
    if failed.status != DeploymentStatus::Failed || !failed.task_groups.values().any(|group| group.auto_revert) {
        return Ok(None);
    }
    // Without a stable version there is no rollback, and the description says so.
    let announced = failed.status_description.contains("- rolling back");
    let deadline = Instant::now() + if announced { ANNOUNCED_ROLLBACK_TIMEOUT } else { ROLLBACK_TIMEOUT };
    let request = Request::get(format!("/v1/job/{}/deployment", nomadd_api::encode_path_segment(&failed.job_id)));
    let read_failure = |error: &ApiError| Failure::from_api_error("reading deployment", error);
    while Instant::now() < deadline {
        tokio::time::sleep(FRAME_INTERVAL).await;
        let newest = retry::call::<Option<Deployment>>(context, request.clone(), read_failure).await?.value;
        if let Some(newest) = newest.filter(|newest| newest.id != failed.id) {
            return Ok(Some(newest));
        }
    }
    Ok(None)
}

/// Monitors one deployment until it finishes, and returns its final state.
async fn watch_one(context: &Context, id: &str, id_length: IdLength, indent: &str) -> Result<Deployment, Failure> {
    let mut live = LiveView { drawn_lines: 0, frame: 0 };
    let mut index = 0;
    let mut newest: Option<Deployment> = None;
    loop {
        let mut query = std::pin::pin!(context.client.call::<Option<Deployment>>(deployment_request(id, index)));
        let result = loop {
            tokio::select! {
                response = &mut query => break response,
                () = tokio::time::sleep(FRAME_INTERVAL), if live.drawn_lines > 0 => live.tick(id, id_length),
            }
        };
        let response = match result {
            Ok(response) => response,
            Err(error) => {
                if live.drawn_lines > 0 {
                    // The retry messages move the cursor, so the block is drawn again below them.
                    (live.drawn_lines, newest) = (0, None);
                }
                retry::retry_after_error(context, deployment_request(id, index), error, fetch_failure).await?
            }
        };
        let (current, response_index) = require_deployment(id, response)?;
        let changed = newest.as_ref().is_none_or(|newest| newest.modify_index != current.modify_index);
        if changed {
            let mut block = deployment::format_with_timestamp(&current, id_length, context, text::now());
            if id_length == IdLength::Full {
                let table = allocation_table(context, id).await?;
                block.push_str(&format!("\n\n{}\n{table}", context.bold("Allocations")));
            }
            if awaits_promotion(&current) {
                let promote = suggested_command("job promote", &current.namespace, &text::shell_quote(&current.job_id));
                block.push_str(&format!("\n\nThe canaries are healthy. To continue, run: {promote}"));
            }
            if context.stdout_is_terminal && fits_terminal(&block) {
                live.redraw(id, id_length, &current, &block);
            } else {
                live.drawn_lines = 0;
                println!("{indent}\n{block}");
            }
        }
        if !is_in_progress(current.status) {
            return Ok(current);
        }
        if response_index == 0 {
            tokio::time::sleep(FRAME_INTERVAL).await;
        }
        index = response_index;
        newest = Some(current);
    }
}

/// Whether a deployment is in progress and has not placed anything yet.
pub async fn has_no_placements(context: &Context, id: &str) -> Result<bool, Failure> {
    let (deployment, _) =
        require_deployment(id, retry::call(context, deployment_request(id, 0), fetch_failure).await?)?;
    Ok(is_in_progress(deployment.status) && deployment.task_groups.values().all(|group| group.placed_allocs == 0))
}

fn awaits_promotion(deployment: &Deployment) -> bool {
    let waiting = || deployment.task_groups.values().filter(|group| group.desired_canaries > 0 && !group.promoted);
    deployment.status == DeploymentStatus::Running
        && waiting().any(|group| !group.auto_promote)
        && waiting().all(|group| group.healthy_allocs >= group.desired_canaries)
}

fn is_in_progress(status: DeploymentStatus) -> bool {
    status.is_active() && status != DeploymentStatus::Blocked
}

/// Builds a blocking query for a deployment. Index 0 does not block.
fn deployment_request(id: &str, index: u64) -> Request {
    let request = Request::get(format!("/v1/deployment/{}", nomadd_api::encode_path_segment(id)));
    if index > 0 { request.query("index", index).query("wait", "1m") } else { request }
}

fn fetch_failure(error: &ApiError) -> Failure {
    Failure::from_api_error("fetching deployment", error)
}

/// Returns the deployment and the index of a response.
fn require_deployment(id: &str, response: ApiResponse<Option<Deployment>>) -> Result<(Deployment, u64), Failure> {
    let found =
        response.value.ok_or_else(|| Failure::new(format!("Error fetching deployment: no deployment {id:?}")))?;
    Ok((found, response.meta.index))
}

async fn allocation_table(context: &Context, id: &str) -> Result<String, Failure> {
    let request = Request::get(format!("/v1/deployment/allocations/{}", nomadd_api::encode_path_segment(id)));
    let to_failure = |error: &ApiError| Failure::from_api_error("fetching allocations", error);
    let stubs = retry::call::<Option<Vec<AllocationListStub>>>(context, request, to_failure).await?;
    let mut stubs = stubs.value.unwrap_or_default();
    allocations::sort_newest_first(&mut stubs);
    Ok(allocations::table(&stubs, true, text::now()))
}

/// Whether a block fits the terminal. One that scrolls or wraps cannot be redrawn in place.
fn fits_terminal(block: &str) -> bool {
    let Ok(size) = rustix::termios::tcgetwinsize(std::io::stdout()) else { return false };
    let (rows, columns) = (usize::from(size.ws_row), usize::from(size.ws_col));
    // A pseudo-terminal without a configured size reports 0.
    let fits_height = rows == 0 || block.lines().count() + 3 <= rows;
    fits_height && (columns == 0 || block.lines().all(|line| line.chars().count() + 4 <= columns))
}

/// The spinner and block that are currently on the terminal.
struct LiveView {
    /// The number of lines below the spinner.
    drawn_lines: usize,
    frame: usize,
}

impl LiveView {
    /// Advances the spinner. The cursor is below the block before and after.
    fn tick(&mut self, id: &str, id_length: IdLength) {
        self.frame = (self.frame + 1) % SPINNER_FRAMES.len();
        let up = self.drawn_lines + 1;
        let line = self.spinner_line(id, id_length);
        print!("\u{1b}[{up}A\u{1b}[0G\u{1b}[2K{line}\u{1b}[{up}B\u{1b}[0G");
        let _ = std::io::stdout().flush();
    }

    fn spinner_line(&self, id: &str, id_length: IdLength) -> String {
        let frame = SPINNER_FRAMES.get(self.frame).copied().unwrap_or('*');
        format!("  {frame} Deployment {:?} in progress...", id_length.format(id))
    }

    /// Redraws the spinner and the block.
    fn redraw(&mut self, id: &str, id_length: IdLength, deployment: &Deployment, block: &str) {
        if self.drawn_lines > 0 {
            print!("\u{1b}[{}A\u{1b}[0G\u{1b}[J", self.drawn_lines + 1);
        }
        let display_id = id_length.format(id);
        match deployment.status {
            DeploymentStatus::Successful => println!("  ✓ Deployment {display_id:?} successful"),
            status if is_in_progress(status) => println!("{}", self.spinner_line(id, id_length)),
            status => println!("  ! Deployment {display_id:?} {status}"),
        }
        println!("    ");
        self.drawn_lines = 1;
        for line in block.lines() {
            println!("    {line}");
            self.drawn_lines += 1;
        }
        let _ = std::io::stdout().flush();
    }
}
