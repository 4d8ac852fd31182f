//! Formats the table of allocations.

use nomadd_model::{AllocationListStub, Time};
use serde_json::Value;

use crate::table::Table;
use crate::text::{self, IdLength};

/// Formats allocations as a table in the given order, or a message if there are none.
pub fn table(allocations: &[AllocationListStub], verbose: bool, now: Time) -> String {
    if allocations.is_empty() {
        return "No allocations placed".to_owned();
    }
    let id_length = IdLength::from_verbose(verbose);
    let header: &[&str] = if verbose {
        &["ID", "Eval ID", "Node ID", "Node Name", "Task Group", "Version", "Desired", "Status", "Created", "Modified"]
    } else {
        &["ID", "Node ID", "Task Group", "Version", "Desired", "Status", "Created", "Modified"]
    };
    let mut table = Table::new(header);
    for allocation in allocations {
        let format_time = |nanoseconds: i64| match verbose {
            true => text::local_time(Time(nanoseconds)),
            false => text::relative_time(Time(nanoseconds), now),
        };
        let mut row = vec![id_length.format(allocation.id)];
        if verbose {
            row.push(id_length.format(allocation.eval_id));
        }
        row.push(id_length.format(allocation.node_id));
        if verbose {
            row.push(allocation.node_name.to_string());
        }
        row.extend([
            allocation.task_group.to_string(),
            allocation.job_version.to_string(),
            allocation.desired_status.to_string(),
            allocation.client_status.to_string(),
            format_time(allocation.create_time),
            format_time(allocation.modify_time),
        ]);
        table.add_row(row);
    }
    table.render()
}

/// Like [`table`], but sorted newest first.
pub fn sorted_table(allocations: &[AllocationListStub], verbose: bool, now: Time) -> String {
    let mut allocations = allocations.to_vec();
    sort_newest_first(&mut allocations);
    if allocations.is_empty() { "No allocations placed".to_owned() } else { table(&allocations, verbose, now) }
}

/// Sorts newest first, as Nomad's API client does.
pub fn sort_newest_first(allocations: &mut [AllocationListStub]) {
    allocations.sort_by_key(|allocation| std::cmp::Reverse(allocation.create_index));
}

/// Sorts a JSON list of allocations or nodes newest first. Scripts rely on that order.
pub fn sort_json_newest_first(response: &mut Value) {
    let items = response.as_array_mut().map(Vec::as_mut_slice).unwrap_or_default();
    items.sort_by_key(|item| std::cmp::Reverse(item["CreateIndex"].as_u64()));
}
