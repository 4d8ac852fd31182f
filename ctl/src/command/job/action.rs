//! `job action`: runs a command that a task declares in an `action` block.

use nomadd_api::Request;
use nomadd_model::JobAction;

use super::requests;
use crate::command::alloc::exec::ExecSessionFlags;
use crate::command::alloc::select::{self, AllocationSelector, SelectedAllocation};
use crate::command::{arguments, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::text::IdLength;

/// Arguments of `job action`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The name of the action
    action: Vec<String>,
    /// The job that declares it
    #[arg(long, value_name = "JOB")]
    job: Option<String>,
    /// The allocation to run it in [default: the newest running one that has the task]
    #[arg(long, value_name = "ALLOCATION")]
    alloc: Option<String>,
    /// The group, if several have the action
    #[arg(long, value_name = "GROUP", default_value = "", hide_default_value = true)]
    group: String,
    /// The task, if several have the action
    #[arg(long, value_name = "TASK", default_value = "", hide_default_value = true)]
    task: String,
    #[command(flatten)]
    session: ExecSessionFlags,
}

/// Runs the action and returns its exit code.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let name = arguments::exactly_one(&args.action, "<action>", "job action")?;
    let allocation = match &args.alloc {
        Some(prefix) => Some(find::allocation(&context, prefix, IdLength::Short).await?),
        None => None,
    };
    let job = args.job.as_deref().or(allocation.as_ref().map(|allocation| &*allocation.job_id));
    let job = job.ok_or_else(|| Failure::usage("A job ID is required: name it with -job", "job action"))?;
    let context = find::with_namespace(&context, allocation.as_ref().map_or("", |allocation| &*allocation.namespace));
    let (resolved, context) = requests::resolve_job(job, &context).await?;
    let mut group = args.group.clone();
    if let Some(allocation) = &allocation {
        if *allocation.job_id != *resolved.id || !(group.is_empty() || *allocation.task_group == *group) {
            let (id, job, group) = (allocation.id.short(), &*allocation.job_id, &*allocation.task_group);
            return Err(Failure::new(format!("Allocation {id:?} belongs to group {group:?} of job {job:?}")));
        }
        group = allocation.task_group.to_string();
    }
    // If group and task are given, validation is left to the allocation's node, because the allocation may run another
    // job version.
    let mut task = args.task.clone();
    if task.is_empty() || group.is_empty() {
        let request = Request::get(resolved.api_path("/actions"));
        let actions: Option<Vec<JobAction>> = requests::call(&context, request, "listing actions").await?;
        let actions = actions.unwrap_or_default();
        let action = find_action(&actions, name, &group, &task)?;
        (group, task) = (action.task_group_name.to_string(), action.task_name.to_string());
    }
    let selector = AllocationSelector { prefix: &resolved.id, by_job: true, group: &group, task: &task, wait: false };
    let selected = match allocation {
        Some(allocation) => SelectedAllocation { id: allocation.id.to_string(), client: context.client.clone() },
        None => select::select_in_job(&context, selector).await?,
    };
    let request = Request::get(resolved.api_path("/action"))
        .query("action", name)
        .query("allocID", &selected.id)
        .query("group", group)
        .query("task", &task);
    match args.session.run(&context.client, request, &context, "job action").await {
        Err(failure) => Err(selected.append_not_running_reason(&task, failure).await),
        result => result,
    }
}

/// Finds the one action with this name. An empty group or task matches any.
fn find_action<'a>(actions: &'a [JobAction], name: &str, group: &str, task: &str) -> Result<&'a JobAction, Failure> {
    let matches_filter = |filter: &str, actual: &str| filter.is_empty() || filter == actual;
    let is_match = |action: &&JobAction| {
        action.name == name && matches_filter(group, &action.task_group_name) && matches_filter(task, &action.task_name)
    };
    let format_list = |actions: &mut dyn Iterator<Item = &JobAction>| -> String {
        let format_line = |action: &JobAction| {
            format!("\n  * {:?} in group {:?}, task {:?}", action.name, &*action.task_group_name, &*action.task_name)
        };
        actions.map(format_line).collect()
    };
    match actions.iter().filter(is_match).collect::<Vec<_>>().as_slice() {
        [only] => Ok(only),
        [] if actions.is_empty() => {
            Err(Failure::new(format!("Action {name:?} not found: the job declares no actions")))
        }
        [] => Err(Failure::new(format!(
            "Action {name:?} not found. The job declares:{}",
            format_list(&mut actions.iter())
        ))),
        several => Err(Failure::new(format!(
            "Several tasks have this action; choose one with -group and -task:{}",
            format_list(&mut several.iter().copied())
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_and_task_are_required_only_for_an_ambiguous_name() {
        let action = |name: &str, group: &str| JobAction {
            name: name.to_owned(),
            task_group_name: group.into(),
            task_name: "t".into(),
            ..JobAction::default()
        };
        let actions = [action("flush", "a"), action("flush", "b"), action("dump", "b")];
        assert_eq!(find_action(&actions, "dump", "", "").unwrap(), &actions[2]);
        assert_eq!(find_action(&actions, "flush", "b", "").unwrap(), &actions[1]);
        assert!(find_action(&actions, "flush", "", "t").unwrap_err().message.starts_with("Several tasks"));
        assert!(find_action(&actions, "dump", "a", "").unwrap_err().message.contains("\"dump\" in group \"b\""));
    }
}
