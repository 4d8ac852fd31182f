//! Checks that plan responses recorded from Nomad produce the recorded output.

use super::*;

/// Returns the directory of HTTP exchanges and CLI output recorded from Nomad, if it exists. With CI=true it is
/// required.
fn recordings_dir() -> Option<std::path::PathBuf> {
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/peer");
    assert!(
        directory.is_dir() || std::env::var("CI").as_deref() != Ok("true"),
        "{} is required with CI=true",
        directory.display()
    );
    directory.is_dir().then_some(directory)
}

fn no_color_context() -> Context {
    Context::new(
        &crate::context::GlobalFlags { no_color: true, ..Default::default() },
        crate::context::AgentAccess::Required,
    )
    .unwrap()
}

/// Parses the JSON body, which follows the second empty line of a recording.
fn recorded_response(exchange: &str) -> Option<JobPlanResponse> {
    let (_, rest) = exchange.split_once("\n\n")?;
    let (_, body) = rest.split_once("\n\n")?;
    serde_json::from_str(body).ok()
}

#[test]
fn plan_output_matches_nomad_recordings() {
    let Some(directory) = recordings_dir() else { return };
    let mut compared = 0;
    for entry in std::fs::read_dir(directory.join("http/plan")).unwrap() {
        let path = entry.unwrap().path();
        let Some(name) = path.file_stem().and_then(|name| name.to_str()?.strip_prefix("plan-")) else { continue };
        let Some(response) = recorded_response(&std::fs::read_to_string(&path).unwrap()) else { continue };
        let recorded_output = std::fs::read_dir(directory.join("cli/08-plan-diffs")).unwrap().find_map(|entry| {
            let path = entry.ok()?.path();
            path.to_str()?.ends_with(&format!("-plan-{name}.txt")).then(|| std::fs::read_to_string(path).ok())?
        });
        let Some(recorded_output) = recorded_output else { continue };
        let (_, recorded_output) = recorded_output.split_once('\n').unwrap();
        let (expected, rest) = recorded_output.split_once("\n\nScheduler dry-run:").unwrap();
        let job_diff = response.diff.as_ref().unwrap();
        assert_eq!(diff::format_job_diff(job_diff, false, &no_color_context()), expected, "{name}");
        assert!(
            rest.ends_with(&format!("[exit {}]\n", exit_code(&response))),
            "{name}: exit code {}",
            exit_code(&response)
        );
        compared += 1;
    }
    assert!(compared > 10, "only {compared} plans were compared");
}

#[test]
fn the_suggested_run_command_keeps_region_and_namespace() {
    let file = jobfile::Flags {
        json: false,
        hcl1: false,
        hcl2_strict: true,
        variables: vec!["n=4".to_owned()],
        variable_files: Vec::new(),
        vault_namespace: None,
    };
    let mut context = no_color_context();
    for (namespace, region, expected) in [
        ("", "", "-var=\"n=4\" web.hcl"),
        ("default", "", "-var=\"n=4\" web.hcl"),
        ("team-b", "eu", "-var=\"n=4\" -namespace=\"team-b\" -region=\"eu\" web.hcl"),
    ] {
        (context.client.namespace, context.client.region) = (namespace.to_owned(), region.to_owned());
        assert_eq!(equivalent_run_arguments(&file, &context, "web.hcl"), expected);
    }
}

#[test]
fn unplaceable_allocations_count_as_a_change() {
    for (diff_type, update_kind, expected) in [
        ("Added", "Place", 1),
        ("Edited", "Place", 1),
        ("Edited", "InPlaceUpdate", 0),
        // The job is unchanged and already waiting for placement, so running it again changes nothing.
        ("None", "Place", 0),
    ] {
        let response: JobPlanResponse = serde_json::from_value(serde_json::json!({
            "Annotations": { "DesiredTGUpdates": { "g": { update_kind: 1 } } },
            "Diff": { "Type": diff_type },
            "FailedTGAllocs": { "g": {} },
        }))
        .unwrap();
        assert_eq!(exit_code(&response), expected, "{diff_type} {update_kind}");
    }
}
