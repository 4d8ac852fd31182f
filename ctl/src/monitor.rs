//! Monitors an evaluation and the deployment that it starts, and prints each change.
//!
//! `follow_evaluation` follows the chain of evaluations and then the deployment, and returns the exit code.
//! `follow_deployment` is also used on its own.

mod deployment;
pub mod retry;

use std::collections::BTreeMap;
use std::time::Duration;

use nomadd_api::{ApiError, Request};
use nomadd_model::{
    AllocationId, AllocationListStub, ClientStatus, DeploymentStatus, DesiredStatus, Evaluation, EvaluationStatus,
};

pub use deployment::{DeploymentOutcome, follow_deployment};

use crate::command::{find, job};
use crate::context::Context;
use crate::failure::{CommandResult, Failure, suggested_command};
use crate::show::{dependencies, placement};
use crate::text::{self, IdLength};

/// The result of monitoring an evaluation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MonitorResult {
    /// Whether some allocations could not be placed.
    pub has_unplaced_allocations: bool,
    /// The result of its deployment, if it had one.
    pub deployment: Option<DeploymentOutcome>,
}

impl MonitorResult {
    /// Returns the exit code: 1 if the deployment did not succeed, and without a deployment 2 if placement failed.
    pub fn exit_code(self) -> u8 {
        match self.deployment.map(|outcome| outcome.status) {
            Some(DeploymentStatus::Successful) => 0,
            Some(_) => 1,
            None if self.has_unplaced_allocations => 2,
            None => 0,
        }
    }
}

/// Monitors an evaluation and its deployment until they finish.
pub async fn follow_evaluation(context: &Context, id: &str, id_length: IdLength) -> CommandResult {
    follow_evaluation_with_result(context, id, id_length).await.map(MonitorResult::exit_code)
}

/// Like [`follow_evaluation`], but returns the detailed result. Also prints the unmet `depends_on` blocks of groups
/// that wait for a dependency or whose dependency has failed.
pub async fn follow_evaluation_with_result(
    context: &Context,
    id: &str,
    id_length: IdLength,
) -> Result<MonitorResult, Failure> {
    let mut id = id.to_owned();
    loop {
        print_heading(context, &format!("Monitoring evaluation {:?}", id_length.format(&id)));
        let (evaluation, has_unplaced_allocations) = follow_one_evaluation(context, &id, id_length).await?;
        if !evaluation.waiting_groups.is_empty() || !evaluation.failed_groups.is_empty() {
            let client = &find::with_namespace(context, &evaluation.namespace).client;
            let unmet =
                dependencies::unmet_messages(&job::requests::fetch_dependencies(client, &evaluation.job_id).await?);
            unmet.iter().for_each(|message| print_detail(message));
        }
        if evaluation.next_eval.is_some() {
            if evaluation.wait.0 > 0 {
                let next = id_length.format(evaluation.next_eval);
                print_heading(context, &format!("Monitoring next evaluation {next:?} in {}", evaluation.wait));
                tokio::time::sleep(evaluation.wait.to_std()).await;
            }
            id = evaluation.next_eval.to_string();
            continue;
        }
        if evaluation.deployment_id.is_none() {
            return Ok(MonitorResult { has_unplaced_allocations, deployment: None });
        }
        let deployment_id = evaluation.deployment_id.to_string();
        // Nomad would monitor forever here, because a deployment without placements has no progress deadline.
        if has_unplaced_allocations && deployment::has_no_placements(context, &deployment_id).await? {
            print_heading(context, "Nothing could be placed: the job waits for capacity");
            let why_command =
                suggested_command("job why", &evaluation.namespace, &text::shell_quote(&evaluation.job_id));
            print_detail(&format!("See what would help: {why_command}"));
            return Ok(MonitorResult { has_unplaced_allocations, deployment: None });
        }
        print_heading(context, &format!("Monitoring deployment {:?}", id_length.format(&deployment_id)));
        let outcome = follow_deployment(context, &deployment_id, id_length, "    ").await?;
        return Ok(MonitorResult { has_unplaced_allocations, deployment: Some(outcome) });
    }
}

/// Monitors one evaluation until it is terminal. Returns it, and whether some allocations could not be placed.
async fn follow_one_evaluation(
    context: &Context,
    id: &str,
    id_length: IdLength,
) -> Result<(Evaluation, bool), Failure> {
    let mut printed = PrintedState::default();
    let mut index = 0;
    loop {
        let path = format!("/v1/evaluation/{}", nomadd_api::encode_path_segment(id));
        let mut request = Request::get(&path);
        if index > 0 {
            request = request.query("index", index).query("wait", "1s");
        }
        let response = retry::call::<Evaluation>(context, request, |error| evaluation_failure(id, error)).await?;
        index = response.meta.index;
        let request = Request::get(format!("{path}/allocations"));
        let to_failure = |error: &ApiError| Failure::from_api_error("reading allocations", error);
        let allocations = retry::call::<Option<Vec<AllocationListStub>>>(context, request, to_failure).await?;
        for line in printed.update(&response.value, &allocations.value.unwrap_or_default(), id_length) {
            print_detail(&line);
        }
        if response.value.status.is_terminal() {
            print_final_status(context, &response.value, id_length);
            let unplaced = !response.value.failed_tg_allocs.is_empty() || !response.value.failed_groups.is_empty();
            return Ok((response.value, unplaced));
        }
        if index == 0 {
            // A blocking query needs an index, so poll instead.
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

fn evaluation_failure(id: &str, error: &ApiError) -> Failure {
    if error.is_not_found() {
        return Failure::new(format!("No evaluation with id {id:?} found"));
    }
    Failure::from_api_error("reading evaluation", error)
}

/// Prints the final status of an evaluation and its placement failures.
fn print_final_status(context: &Context, evaluation: &Evaluation, id_length: IdLength) {
    let mut line = format!(
        "Evaluation {:?} finished with status {:?}",
        id_length.format(evaluation.id),
        evaluation.status.as_str()
    );
    if evaluation.failed_tg_allocs.is_empty() {
        return print_heading(context, &line);
    }
    line.push_str(" but failed to place all allocations:");
    print_heading(context, &line);
    for (group, metric) in &evaluation.failed_tg_allocs {
        print_detail(&placement::summary_line(group, metric));
        for reason in placement::failure_reasons(metric, "      ") {
            println!("{reason}");
        }
    }
    if evaluation.blocked_eval.is_some() {
        print_detail(&format!(
            "Evaluation {:?} waiting for additional capacity to place remainder",
            id_length.format(evaluation.blocked_eval)
        ));
    }
}

/// Prints a heading with `==> ` and the time.
pub fn print_heading(context: &Context, text: &str) {
    println!("{}", context.bold(&format!("==> {}: {}", text::local_time(text::now()), text::printable(text))));
}

/// Prints an indented line with the time.
pub fn print_detail(text: &str) {
    println!("    {}: {}", text::local_time(text::now()), text::printable(text));
}

/// The state that has already been printed.
#[derive(Debug, Default)]
struct PrintedState {
    node_line_printed: bool,
    job_line_printed: bool,
    deployment_line_printed: bool,
    status: EvaluationStatus,
    allocations: BTreeMap<AllocationId, ClientStatus>,
}

impl PrintedState {
    /// Returns the lines for the changes since the previous call.
    fn update(
        &mut self,
        evaluation: &Evaluation,
        allocations: &[AllocationListStub],
        id_length: IdLength,
    ) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.node_line_printed && evaluation.node_id.is_some() {
            self.node_line_printed = true;
            lines.push(format!("Evaluation triggered by node {:?}", id_length.format(evaluation.node_id)));
        }
        if !self.job_line_printed && !evaluation.job_id.is_empty() {
            self.job_line_printed = true;
            lines.push(format!("Evaluation triggered by job {:?}", &*evaluation.job_id));
        }
        if !self.deployment_line_printed && evaluation.deployment_id.is_some() {
            self.deployment_line_printed = true;
            lines.push(format!("Evaluation within deployment: {:?}", id_length.format(evaluation.deployment_id)));
        }
        for allocation in allocations {
            let id = id_length.format(allocation.id);
            let placement =
                || format!("node {:?}, group {:?}", id_length.format(allocation.node_id), &*allocation.task_group);
            match self.allocations.insert(allocation.id, allocation.client_status) {
                None if allocation.create_index < evaluation.create_index => {
                    lines.push(format!("Allocation {id:?} modified: {}", placement()));
                }
                None if allocation.desired_status == DesiredStatus::Run => {
                    lines.push(format!("Allocation {id:?} created: {}", placement()));
                }
                Some(previous) if previous != allocation.client_status => {
                    let description = match allocation.client_description.as_str() {
                        "" => String::new(),
                        text => format!(" ({text})"),
                    };
                    let current = allocation.client_status.as_str();
                    lines.push(format!(
                        "Allocation {id:?} status changed: {:?} -> {current:?}{description}",
                        previous.as_str()
                    ));
                }
                _ => {}
            }
        }
        if self.status != evaluation.status && evaluation.status != EvaluationStatus::Pending {
            let (previous, current) = (self.status.as_str(), evaluation.status.as_str());
            lines.push(format!("Evaluation status changed: {previous:?} -> {current:?}"));
        }
        self.status = evaluation.status;
        lines
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn evaluation(status: &str, deployment: &str) -> Evaluation {
        serde_json::from_value(json!({"ID": "774ec9a0-0000-0000-0000-000000000000", "JobID": "web", "Status": status,
            "CreateIndex": 10, "DeploymentID": deployment}))
        .unwrap()
    }

    fn allocation(id: &str, index: u64, status: &str, description: &str) -> AllocationListStub {
        serde_json::from_value(json!({"ID": format!("{id}-0000-0000-0000-000000000000"), "TaskGroup": "app",
            "NodeID": "cffa1cd8-0000-0000-0000-000000000000", "DesiredStatus": "run", "ClientStatus": status,
            "ClientDescription": description, "CreateIndex": index}))
        .unwrap()
    }

    #[test]
    fn each_change_is_reported_once_in_nomad_format() {
        let mut printed = PrintedState::default();
        let short = IdLength::Short;
        let updates =
            [allocation("01d10cc4", 11, "pending", ""), allocation("9404ea8f", 5, "running", "Tasks are running")];
        let lines = printed.update(&evaluation("pending", ""), &updates, short);
        assert_eq!(
            lines,
            [
                "Evaluation triggered by job \"web\"",
                "Allocation \"01d10cc4\" created: node \"cffa1cd8\", group \"app\"",
                "Allocation \"9404ea8f\" modified: node \"cffa1cd8\", group \"app\"",
            ]
        );
        let updates = [allocation("01d10cc4", 11, "running", "Tasks are running"), updates[1].clone()];
        let done = evaluation("complete", "042095bf-0000-0000-0000-000000000000");
        assert_eq!(
            printed.update(&done, &updates, short),
            [
                "Evaluation within deployment: \"042095bf\"",
                "Allocation \"01d10cc4\" status changed: \"pending\" -> \"running\" (Tasks are running)",
                "Evaluation status changed: \"pending\" -> \"complete\"",
            ]
        );
        assert!(printed.update(&done, &updates, short).is_empty());
    }

    #[test]
    fn deployment_status_takes_precedence_in_the_exit_code() {
        let code = |has_unplaced_allocations, deployment: Option<DeploymentStatus>| {
            MonitorResult {
                has_unplaced_allocations,
                deployment: deployment.map(|status| DeploymentOutcome { status, rollback_status: None }),
            }
            .exit_code()
        };
        assert_eq!(code(true, None), 2);
        assert_eq!(code(false, None), 0);
        assert_eq!(code(true, Some(DeploymentStatus::Successful)), 0);
        assert_eq!(code(false, Some(DeploymentStatus::Cancelled)), 1);
    }
}
