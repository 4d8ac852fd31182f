//! Selects the allocation and task that a command acts on, and explains why a task is not running.

use nomadd_api::{Client, Request};
use nomadd_model::{AllocationListStub, ClientStatus, Job, JobStatus, TaskStatus};
use serde_json::Value;

use crate::command::{find, job};
use crate::context::Context;
use crate::failure::{Failure, suggested_command};
use crate::text::{self, IdLength};

/// How often a command that waits checks for a new allocation.
const PLACEMENT_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);

/// An allocation, with an API client for its namespace.
#[derive(Debug)]
pub struct SelectedAllocation {
    /// The full allocation ID.
    pub id: String,
    /// An API client for the allocation's namespace.
    pub client: Client,
}

/// Selects an allocation by ID or prefix.
pub async fn allocation(context: &Context, prefix: &str, id_length: IdLength) -> Result<SelectedAllocation, Failure> {
    let stub = find::allocation(context, prefix, id_length).await?;
    let client = find::with_namespace(context, &stub.namespace).client;
    Ok(SelectedAllocation { id: stub.id.to_string(), client })
}

/// The flags and arguments that select an allocation.
#[derive(Clone, Copy, Debug, Default)]
pub struct AllocationSelector<'a> {
    /// An allocation ID or prefix; with `by_job`, a job ID or prefix.
    pub prefix: &'a str,
    /// Whether `-job` is set.
    pub by_job: bool,
    /// The required task group, or "" for any.
    pub group: &'a str,
    /// The required task, or "" for any.
    pub task: &'a str,
    /// Whether to wait for a matching allocation to be placed.
    pub wait: bool,
}

/// Selects an allocation by its ID, or with `-job` the best match among those of a job.
pub async fn select(
    context: &Context,
    selector: AllocationSelector<'_>,
    id_length: IdLength,
) -> Result<SelectedAllocation, Failure> {
    if selector.by_job {
        return select_in_job(context, selector).await;
    }
    if !selector.group.is_empty() {
        eprintln!("Warning: -group has no effect without -job");
    }
    allocation(context, selector.prefix, id_length).await
}

/// Selects among the allocations of a job that have the group and the task: the newest in which the task runs, else
/// the newest running one, else the newest.
pub async fn select_in_job(context: &Context, selector: AllocationSelector<'_>) -> Result<SelectedAllocation, Failure> {
    let AllocationSelector { prefix, group, task, wait, by_job: _ } = selector;
    let (resolved, context) = job::requests::resolve_job(prefix, context).await?;
    let mut printed_wait_notice = false;
    loop {
        let allocations = job::requests::fetch_allocations(&resolved, &context, false).await?;
        if task.is_empty()
            && let Some(id) = best_match(&allocations, None, group, task)
        {
            return Ok(SelectedAllocation { id, client: resolved.client });
        }
        let job: Job = job::requests::call(&context, Request::get(resolved.api_path("")), "querying job").await?;
        if let Some(id) = best_match(&allocations, Some(&job), group, task) {
            return Ok(SelectedAllocation { id, client: resolved.client });
        }
        job::group_task_flags::validate(&job, &allocations, &[group], &[task])?;
        let command_hint = |name| suggested_command(name, &resolved.client.namespace, &text::shell_quote(&resolved.id));
        if job.periodic.is_some() || job::status::header::is_parameterized(&job) {
            return Err(Failure::new(format!(
                "Job {:?} has no allocations of its own: name one of the child jobs that '{}' lists",
                resolved.id,
                command_hint("job status")
            )));
        }
        let mut message = format!("Job {:?} has no allocations", resolved.id);
        message.extend((!group.is_empty()).then(|| format!(" in group {group:?}")));
        message.extend((!task.is_empty()).then(|| format!(" with task {task:?}")));
        if !wait || job.stop || job.status == JobStatus::Dead {
            return Err(Failure::new(format!("{message}: '{}' shows why", command_hint("job why"))));
        }
        if !std::mem::replace(&mut printed_wait_notice, true) {
            eprintln!("{message} yet; waiting for one ('{}' shows why)", command_hint("job why"));
        }
        tokio::time::sleep(PLACEMENT_POLL_INTERVAL).await;
    }
}

/// Returns the ID of the best match. An allocation that has not started reports no tasks, so the job supplies them.
fn best_match(allocations: &[AllocationListStub], job: Option<&Job>, group: &str, task: &str) -> Option<String> {
    let has_task = |allocation: &AllocationListStub| {
        if !allocation.task_states.is_empty() {
            return allocation.task_states.contains_key(task);
        }
        let groups = job.iter().flat_map(|job| &job.task_groups).filter(|group| *group.name == *allocation.task_group);
        groups.flat_map(|group| &group.tasks).any(|candidate| *candidate.name == *task)
    };
    let matching = allocations.iter().filter(|allocation| {
        (group.is_empty() || *allocation.task_group == *group) && (task.is_empty() || has_task(allocation))
    });
    let best = matching.max_by_key(|allocation| {
        let is_task_running = allocation.task_states.get(task).is_some_and(|state| state.state == TaskStatus::Running);
        (is_task_running, allocation.client_status == ClientStatus::Running, allocation.create_index, allocation.id)
    });
    best.map(|allocation| allocation.id.to_string())
}

impl SelectedAllocation {
    /// Fetches the allocation, including its job.
    pub async fn fetch_json(&self) -> Result<Value, Failure> {
        let request = Request::get(format!("/v1/allocation/{}", self.id));
        let result = self.client.call::<Value>(request).await;
        Ok(result.map_err(|error| Failure::from_api_error("querying allocation", &error))?.value)
    }

    /// Returns the task names in job order.
    pub async fn task_names(&self) -> Result<Vec<String>, Failure> {
        Ok(task_names_from_json(&self.fetch_json().await?))
    }

    /// Fails if the allocation has no such task.
    pub async fn require_task(&self, task: &str) -> Result<(), Failure> {
        require_known_task(task, &self.task_names().await?)
    }

    /// Reads the states of the allocation and its tasks.
    pub async fn fetch_state(&self) -> Result<AllocationListStub, Failure> {
        let response = self.client.call(Request::get(format!("/v1/allocation/{}", self.id))).await;
        Ok(response.map_err(|error| Failure::from_api_error("querying allocation", &error))?.value)
    }

    /// Appends the reason to a failure if the task is not running. An empty `task` covers all tasks.
    pub async fn append_not_running_reason(&self, task: &str, failure: Failure) -> Failure {
        // A failure without a message is a closed pipe.
        if failure.message.is_empty() {
            return failure;
        }
        let Some(reason) = self.fetch_state().await.ok().and_then(|state| not_running_reason(&state, task)) else {
            return failure;
        };
        let status = suggested_command("alloc status", &self.client.namespace, &IdLength::Short.format(&self.id));
        Failure { message: format!("{}\n{reason}\nSee '{status}'", failure.message.trim_end()), ..failure }
    }

    /// Returns the only task. Fails with a list of the tasks if there are several.
    pub async fn only_task(&self) -> Result<String, Failure> {
        single_task(&self.id, &self.task_names().await?)
    }
}

/// Describes why a task, or with "" the allocation, is not running. Returns `None` if it is.
pub fn not_running_reason(allocation: &AllocationListStub, task: &str) -> Option<String> {
    let id = IdLength::Short.format(allocation.id);
    if allocation.task_states.is_empty() {
        return Some(match allocation.client_status {
            ClientStatus::Pending => format!("Allocation {id:?} is pending: its node has not started it yet"),
            ClientStatus::Running => return None,
            status => format!("Allocation {id:?} is {status}, and none of its tasks has started"),
        });
    }
    if matches!(allocation.client_status, ClientStatus::Lost | ClientStatus::Unknown) {
        return Some(format!("Allocation {id:?} is {}: its node is not connected", allocation.client_status));
    }
    let states = || allocation.task_states.iter().filter(|(name, _)| task.is_empty() || name.as_str() == task);
    if states().next().is_none() || states().any(|(_, state)| state.state == TaskStatus::Running) {
        return None;
    }
    let lines = states().map(|(name, state)| {
        let event = state.events.last().map(|event| format!(" ({}: {})", event.kind, event.display_message()));
        let mut line = format!("Task {:?} is {}{}", name.as_str(), state.state, event.unwrap_or_default());
        // A task that has never started usually waits for other tasks: a main task for the prestart tasks, a poststop
        // task for the main ones.
        if state.state == TaskStatus::Pending && state.started_at.0 == 0 {
            let running = allocation.task_states.iter().filter(|(_, other)| other.state == TaskStatus::Running);
            let names: Vec<_> = running.map(|(name, _)| format!("{:?}", name.as_str())).collect();
            line.extend((!names.is_empty()).then(|| format!("; running now: {}", names.join(", "))));
        }
        text::printable(&line)
    });
    Some(lines.collect::<Vec<_>>().join("\n"))
}

fn task_names_from_json(allocation: &Value) -> Vec<String> {
    let groups = allocation["Job"]["TaskGroups"].as_array().map(Vec::as_slice).unwrap_or_default();
    let group = groups.iter().find(|group| group["Name"] == allocation["TaskGroup"]);
    let tasks = group.and_then(|group| group["Tasks"].as_array()).map(Vec::as_slice).unwrap_or_default();
    tasks.iter().filter_map(|task| task["Name"].as_str().map(str::to_owned)).collect()
}

fn require_known_task(task: &str, tasks: &[String]) -> Result<(), Failure> {
    if tasks.iter().any(|candidate| candidate == task) {
        return Ok(());
    }
    let list: String = tasks.iter().map(|task| format!("\n  * {}", text::printable(task))).collect();
    let suggestion = nomadd_text::closest_match(task, tasks.iter().map(String::as_str));
    let hint = suggestion.map(|name| format!("\nDid you mean {name:?}?")).unwrap_or_default();
    Err(Failure::new(format!("Could not find task named: {task}, found:{list}{hint}")))
}

fn single_task(id: &str, tasks: &[String]) -> Result<String, Failure> {
    match tasks {
        [only] => Ok(only.clone()),
        [] => Err(Failure::new(format!("Could not find tasks of allocation {:?}", IdLength::Short.format(id)))),
        several => {
            let list: String = several.iter().map(|task| format!("  * {}\n", text::printable(task))).collect();
            Err(Failure::new(format!(
                "Allocation {:?} is running the following tasks:\n{list}\nPlease specify the task.",
                IdLength::Short.format(id)
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn stub(index: u64, group: &str, status: &str, states: Value) -> AllocationListStub {
        let id = format!("{index:08}-0000-0000-0000-000000000000");
        let stub =
            json!({"ID": id, "CreateIndex": index, "TaskGroup": group, "ClientStatus": status, "TaskStates": states});
        serde_json::from_value(stub).unwrap()
    }

    #[test]
    fn best_match_filters_by_group_and_task_first() {
        let job: Job =
            serde_json::from_value(json!({"TaskGroups": [{"Name": "c", "Tasks": [{"Name": "late"}]}]})).unwrap();
        let allocations = [
            stub(1, "a", "running", json!({"api": {"State": "running"}})),
            stub(2, "a", "running", json!({"api": {"State": "pending"}})),
            stub(3, "b", "running", json!({"shell": {"State": "running"}})),
            stub(4, "c", "pending", Value::Null),
        ];
        let best = |group, task| best_match(&allocations, Some(&job), group, task).map(|id| id[7..8].to_owned());
        for (group, task, expected) in [
            ("", "", Some("3")),
            ("", "api", Some("1")),
            ("", "late", Some("4")),
            ("a", "", Some("2")),
            ("b", "api", None),
        ] {
            assert_eq!(best(group, task).as_deref(), expected, "{group} {task}");
        }
    }

    #[test]
    fn explains_why_a_task_is_not_running() {
        let allocation = stub(1, "g", "pending", json!({"init": {"State": "running"}, "web": {"State": "pending"}}));
        assert_eq!(not_running_reason(&allocation, "web").unwrap(), "Task \"web\" is pending; running now: \"init\"");
        assert_eq!((not_running_reason(&allocation, "init"), not_running_reason(&allocation, "")), (None, None));
        assert!(
            not_running_reason(&stub(1, "g", "pending", Value::Null), "").unwrap().contains("has not started it yet")
        );
    }

    #[test]
    fn task_name_is_required_only_with_several_tasks() {
        let allocation = serde_json::json!({
            "TaskGroup": "g",
            "Job": { "TaskGroups": [{ "Name": "g", "Tasks": [{ "Name": "init" }, { "Name": "main" }] }] },
        });
        let names = task_names_from_json(&allocation);
        assert_eq!(names, ["init", "main"]);
        assert_eq!(single_task("0ccb9ee9-dae0", &names[..1]).unwrap(), "init");
        let expected =
            "Allocation \"0ccb9ee9\" is running the following tasks:\n  * init\n  * main\n\nPlease specify the task.";
        assert_eq!(single_task("0ccb9ee9-dae0", &names).unwrap_err().message, expected);
    }
}
