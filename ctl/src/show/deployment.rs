//! Formats one deployment with its groups, and the table of deployments.

use nomadd_model::{Deployment, Time};

use crate::context::Context;
use crate::table::{KeyValueBlock, Table};
use crate::text::{self, IdLength};

/// Formats a deployment, including its job's ID and version.
pub fn details(deployment: &Deployment, id_length: IdLength, context: &Context) -> String {
    let block = KeyValueBlock::new()
        .with("ID", id_length.format(deployment.id))
        .with("Job ID", &deployment.job_id)
        .with("Job Version", deployment.job_version)
        .with("Status", deployment.status)
        .with("Description", &deployment.status_description);
    format!("{}{}", block.render(), groups_section(deployment, context))
}

/// Formats a deployment for `job status`, without the job's fields.
pub fn job_status_details(deployment: &Deployment, id_length: IdLength, context: &Context) -> String {
    let block = KeyValueBlock::new()
        .with("ID", id_length.format(deployment.id))
        .with("Status", deployment.status)
        .with("Description", &deployment.status_description);
    format!("{}{}", block.render(), groups_section(deployment, context))
}

/// Formats the table of groups. Optional columns appear if any group uses them.
fn groups_section(deployment: &Deployment, context: &Context) -> String {
    let groups = &deployment.task_groups;
    if groups.is_empty() {
        return String::new();
    }
    let has_auto_revert = groups.values().any(|group| group.auto_revert);
    let has_canaries = groups.values().any(|group| group.desired_canaries > 0);
    let has_deadlines = groups.values().any(|group| group.progress_deadline.0 != 0);
    let mut header = vec!["Task Group"];
    header.extend(has_auto_revert.then_some("Auto Revert"));
    header.extend(has_canaries.then_some("Promoted"));
    header.push("Desired");
    header.extend(has_canaries.then_some("Canaries"));
    header.extend(["Placed", "Healthy", "Unhealthy"]);
    header.extend(has_deadlines.then_some("Progress Deadline"));
    let mut table = Table::new(&header);
    for (name, group) in groups {
        let if_canaries = |text: String| if group.desired_canaries > 0 { text } else { "N/A".to_owned() };
        let mut row = vec![name.to_string()];
        row.extend(has_auto_revert.then(|| group.auto_revert.to_string()));
        row.extend(has_canaries.then(|| if_canaries(group.promoted.to_string())));
        row.push(group.desired_total.to_string());
        row.extend(has_canaries.then(|| if_canaries(group.desired_canaries.to_string())));
        row.extend([group.placed_allocs, group.healthy_allocs, group.unhealthy_allocs].map(|count| count.to_string()));
        row.extend(has_deadlines.then(|| text::utc_time(group.require_progress_by)));
        table.add_row(row);
    }
    format!("\n\n{}\n{}", context.bold("Deployed"), table.render())
}

/// The table of deployments, in the order given.
pub fn table(deployments: &[Deployment], id_length: IdLength) -> String {
    if deployments.is_empty() {
        return "No deployments found".to_owned();
    }
    let mut table = Table::new(&["ID", "Job ID", "Job Version", "Status", "Description"]);
    for deployment in deployments {
        table.add_row([
            id_length.format(deployment.id),
            deployment.job_id.to_string(),
            deployment.job_version.to_string(),
            deployment.status.to_string(),
            deployment.status_description.clone(),
        ]);
    }
    table.render()
}

/// Formats a deployment below a timestamp, for commands that follow its progress.
pub fn format_with_timestamp(deployment: &Deployment, id_length: IdLength, context: &Context, now: Time) -> String {
    format!("{}\n{}", text::local_time(now), details(deployment, id_length, context))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn groups_table(groups: Value) -> String {
        let context = Context::new(
            &crate::context::GlobalFlags { no_color: true, ..Default::default() },
            crate::context::AgentAccess::Required,
        )
        .unwrap();
        let deployment = json!({"ID": "7e3cec59-0000-0000-0000-000000000000", "JobID": "roll", "JobVersion": 2,
            "Status": "running", "StatusDescription": "Deployment is running", "TaskGroups": groups});
        let text = details(&serde_json::from_value(deployment).unwrap(), IdLength::Short, &context);
        text.split_once("Deployed\n").unwrap().1.to_owned()
    }

    #[test]
    fn optional_columns_appear_only_if_a_group_uses_them() {
        let canary = json!({"DesiredTotal": 3, "DesiredCanaries": 1, "PlacedAllocs": 1, "HealthyAllocs": 1,
            "ProgressDeadline": 60_000_000_000_i64, "RequireProgressBy": "2026-11-21T02:59:06Z"});
        let expected = "\
Task Group  Promoted  Desired  Canaries  Placed  Healthy  Unhealthy  Progress Deadline
api         false     3        1         1       1        0          2026-11-21T02:59:06Z";
        assert_eq!(groups_table(json!({"api": canary})), expected);
        let expected = "\
Task Group  Promoted  Desired  Canaries  Placed  Healthy  Unhealthy  Progress Deadline
api         false     3        1         1       1        0          2026-11-21T02:59:06Z
web         N/A       2        N/A       0       0        0          N/A";
        assert_eq!(groups_table(json!({"api": canary, "web": {"DesiredTotal": 2}})), expected);
        let reverts = json!({"AutoRevert": true, "DesiredTotal": 3, "PlacedAllocs": 1, "UnhealthyAllocs": 1,
            "ProgressDeadline": 20_000_000_000_i64, "RequireProgressBy": "2026-11-21T02:58:39Z"});
        let expected = "\
Task Group  Auto Revert  Desired  Placed  Healthy  Unhealthy  Progress Deadline
api         true         3        1       0        1          2026-11-21T02:58:39Z";
        assert_eq!(groups_table(json!({"api": reverts})), expected);
    }
}
