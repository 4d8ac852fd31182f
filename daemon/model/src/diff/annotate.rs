//! Annotates a diff with the scheduler's planned actions, in Nomad's wording.

use crate::plan::{DesiredUpdates, FieldDiff, JobDiff, PlanAnnotations, TaskDiff};

const CREATE: &str = "forces create";
const DESTROY: &str = "forces destroy";
const IN_PLACE: &str = "forces in-place update";
const REPLACE: &str = "forces create/destroy update";

/// Adds the results of the scheduler's dry run to a diff.
pub fn annotate(diff: &mut JobDiff, annotations: Option<&PlanAnnotations>) {
    for group in &mut diff.task_groups {
        if let Some(updates) = annotations.and_then(|plan| plan.desired_tg_updates.get(&group.name)) {
            let DesiredUpdates { canary, destructive_update, ignore, in_place_update, migrate, place, stop, .. } =
                updates;
            for (count, action) in [
                (canary, "canary"),
                (destructive_update, "create/destroy update"),
                (ignore, "ignore"),
                (in_place_update, "in-place update"),
                (migrate, "migrate"),
                (place, "create"),
                (stop, "destroy"),
            ] {
                if *count > 0 {
                    group.updates.insert(action.to_owned(), *count);
                }
            }
        }
        for field in group.fields.iter_mut().filter(|field| field.name == "Count") {
            annotate_count(field);
        }
        let group_added_or_deleted = matches!(group.kind.as_str(), "Added" | "Deleted");
        for task in &mut group.tasks {
            annotate_task(task, group_added_or_deleted);
        }
    }
}

fn annotate_count(field: &mut FieldDiff) {
    let increases = match field.kind.as_str() {
        "Added" => true,
        "Deleted" => false,
        "Edited" => {
            let number = |text: &str| text.parse::<i64>().unwrap_or_default();
            number(&field.new) > number(&field.old)
        }
        _ => return,
    };
    field.annotations = vec![if increases { CREATE } else { DESTROY }.to_owned()];
}

/// Annotates a task with the kind of update that it forces. This is coarser than `update::tasks_updated`, as in Nomad.
fn annotate_task(task: &mut TaskDiff, group_added_or_deleted: bool) {
    let annotation = match task.kind.as_str() {
        "None" => return,
        "Added" if group_added_or_deleted => CREATE,
        "Deleted" if group_added_or_deleted => DESTROY,
        _ if is_destructive(task) => REPLACE,
        _ => IN_PLACE,
    };
    task.annotations = vec![annotation.to_owned()];
}

fn is_destructive(task: &TaskDiff) -> bool {
    let differs = |field: &&FieldDiff| field.kind != "None";
    task.fields.iter().filter(differs).any(|field| field.name != "KillTimeout")
        || task.objects.iter().filter(|object| object.kind != "None").any(|object| match object.name.as_str() {
            "Service" | "Constraint" | "Affinity" | "Spread" => false,
            "RestartPolicy" => object.fields.iter().filter(differs).any(|field| field.name == "RenderTemplates"),
            _ => true,
        })
}
