//! The table of a job's evaluations.

use nomadd_model::{Evaluation, EvaluationStatus};

use crate::table::Table;
use crate::text::IdLength;

/// Formats evaluations as a table, in the given order.
pub fn job_table(evaluations: &[Evaluation], id_length: IdLength) -> String {
    let mut table = Table::new(&["ID", "Priority", "Triggered By", "Status", "Placement Failures"]);
    for evaluation in evaluations {
        table.add_row([
            id_length.format(evaluation.id),
            evaluation.priority.to_string(),
            evaluation.triggered_by.to_string(),
            evaluation.status.to_string(),
            placement_failures_cell(evaluation).to_owned(),
        ]);
    }
    table.render()
}

/// Returns the "Placement Failures" cell. A blocked evaluation is still in progress.
pub fn placement_failures_cell(evaluation: &Evaluation) -> &'static str {
    match evaluation.status {
        EvaluationStatus::Blocked => "N/A - In Progress",
        _ if evaluation.failed_tg_allocs.is_empty() => "false",
        _ => "true",
    }
}
