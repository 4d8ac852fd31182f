//! Compares `alloc status` output, built from API JSON, with output recorded from Nomad.

use serde_json::json;

use super::*;

/// 2026-11-21T02:54:52Z.
const NOW: i64 = 1_795_229_692_000_000_000;
const SECOND: i64 = 1_000_000_000;

fn no_color_context() -> Context {
    Context::new(
        &crate::context::GlobalFlags { no_color: true, ..Default::default() },
        crate::context::AgentAccess::Required,
    )
    .unwrap()
}

/// Replaces local times with UTC, so that the test passes in every time zone.
fn with_utc_times(text: String, times: &[&str]) -> String {
    times.iter().fold(text, |text, time| {
        let local = text::local_time(Time::parse_rfc3339(time).unwrap());
        text.replace(&local, time)
    })
}

fn web_allocation() -> AllocationView {
    let event = |kind: &str, seconds_ago: i64, details| json!({"Type": kind, "Time": NOW - seconds_ago * SECOND, "Details": details});
    let mut view = AllocationView {
        allocation: serde_json::from_value(json!({
            "ID": "de10d033-0dbc-5395-bfa9-6f2251e35b93", "EvalID": "435e6386-ac4d-e51b-724b-52b1046e1c23",
            "Name": "web.app[0]", "NodeID": "cffa1cd8-5716-5634-cb04-73349f2bbd0b", "NodeName": "dev-node",
            "JobID": "web", "JobVersion": 4, "TaskGroup": "app", "ClientStatus": "running",
            "ClientDescription": "Tasks are running", "DesiredStatus": "run",
            "CreateTime": NOW - 34 * SECOND, "ModifyTime": NOW - 2 * SECOND,
            "DeploymentID": "fd47add9-74b1-a975-615a-9d4479d8b113", "DeploymentStatus": {"Healthy": true},
            "Metrics": {"NodesEvaluated": 1, "AllocationTime": 87_250, "ScoreMetaData": [{
                "NodeID": "cffa1cd8-5716-5634-cb04-73349f2bbd0b", "NormScore": -0.4603,
                "Scores": {"binpack": 0.07934, "job-anti-affinity": -1, "node-affinity": 0, "node-reschedule-penalty": 0}}]},
            "AllocatedResources": {
                "Shared": {"DiskMB": 300, "Ports": [{"HostIP": "127.0.0.1", "Label": "http", "Value": 27418}]},
                "Tasks": {"server": {"Cpu": {"CpuShares": 100}, "Memory": {"MemoryMB": 64}}}},
            "TaskStates": {"server": {"State": "running", "StartedAt": "2026-11-21T02:54:18Z", "Events": [
                event("Received", 34, json!({})), event("Task Setup", 34, json!({"message": "Building Task Directory"})),
                event("Started", 34, json!({}))]}},
        }))
        .unwrap(),
        ..AllocationView::default()
    };
    view.resource_usage = serde_json::from_value(json!({"Tasks": {"server": {"ResourceUsage": {
        "CpuStats": {"TotalTicks": 0.4, "Measured": ["System Mode", "User Mode", "Percent"]},
        "MemoryStats": {"RSS": 18 << 20, "Measured": ["RSS", "Swap"]}}}}}))
    .unwrap();
    view
}

#[test]
fn running_allocation_matches_nomad_output() {
    let expected = "\
ID                  = de10d033-0dbc-5395-bfa9-6f2251e35b93
Eval ID             = 435e6386
Name                = web.app[0]
Node ID             = cffa1cd8
Node Name           = dev-node
Job ID              = web
Job Version         = 4
Client Status       = running
Client Description  = Tasks are running
Desired Status      = run
Desired Description = <none>
Created             = 34s ago
Modified            = 2s ago
Deployment ID       = fd47add9
Deployment Health   = healthy

Allocation Addresses:
Label  Dynamic  Address
*http  yes      127.0.0.1:27418

Task \"server\" is \"running\"
Task Resources:
CPU        Memory         Disk     Addresses
0/100 MHz  18 MiB/64 MiB  300 MiB  

Memory Stats
RSS     Swap
18 MiB  0 B

CPU Stats
Percent  System Mode  User Mode
0.00%    0.00%        0.00%

Task Events:
Started At     = 2026-11-21T02:54:18Z
Finished At    = N/A
Total Restarts = 0
Last Restart   = N/A

Recent Events:";
    let output =
        format_details(&web_allocation(), Options { verbose: false, stats: true }, &no_color_context(), Time(NOW));
    let (before, events) = output.split_once("Recent Events:").unwrap();
    assert_eq!(format!("{before}Recent Events:"), expected);
    let lines: Vec<&str> = events.trim().lines().skip(1).collect();
    let suffixes = [
        "Started     Task started by client",
        "Task Setup  Building Task Directory",
        "Received    Task received by client",
    ];
    assert!(lines.iter().zip(suffixes).all(|(line, suffix)| line.ends_with(suffix)) && lines.len() == 3, "{events}");
}

#[test]
fn verbose_output_includes_placement_scores() {
    let output =
        format_details(&web_allocation(), Options { verbose: true, stats: false }, &no_color_context(), Time(NOW));
    let expected = "\
Placement Metrics
Node                                  binpack  job-anti-affinity  node-affinity  node-reschedule-penalty  final score
cffa1cd8-5716-5634-cb04-73349f2bbd0b  0.0793   -1                 0              0                        -0.46";
    assert!(output.ends_with(expected), "{output}");
    assert!(output.contains("\nAllocation Time     = 87.25µs\n"), "{output}");
}

#[test]
fn tasks_are_sorted_by_hook_with_main_tasks_last() {
    let mut view = web_allocation();
    let states = ["after-start", "cleanup", "init", "main", "side"].map(|name| (name.into(), TaskState::default()));
    view.allocation.task_states = states.into_iter().collect();
    let task = |name: &str, hook: &str, sidecar| json!({"Name": name, "Lifecycle": {"Hook": hook, "Sidecar": sidecar}});
    view.job = json!({"TaskGroups": [{"Name": "app", "Tasks": [
        task("init", "prestart", false), task("side", "prestart", true), task("after-start", "poststart", false),
        task("cleanup", "poststop", false), {"Name": "main", "Lifecycle": null}]}]});
    let output = format_details(&view, Options { verbose: false, stats: false }, &no_color_context(), Time(NOW));
    let titles: Vec<&str> = output.lines().filter(|line| line.starts_with("Task \"")).collect();
    let expected = [
        "Task \"after-start\" (poststart) is \"pending\"",
        "Task \"cleanup\" (poststop) is \"pending\"",
        "Task \"init\" (prestart) is \"pending\"",
        "Task \"side\" (prestart sidecar) is \"pending\"",
        "Task \"main\" is \"pending\"",
    ];
    assert_eq!(titles, expected);
}

#[test]
fn short_output_shows_the_last_event_of_each_task() {
    let expected = "\
ID       = de10d033-0dbc-5395-bfa9-6f2251e35b93
Name     = web.app[0]
Created  = 34s ago
Modified = 2s ago

Tasks
Name    State    Last Event  Time                  Lifecycle
server  running  Started     2026-11-21T02:54:18Z  main";
    let output = with_utc_times(
        header::format_short(&web_allocation(), false, &no_color_context(), Time(NOW)),
        &["2026-11-21T02:54:18Z"],
    );
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(words(&output), words(expected));
}

#[test]
fn static_ports_are_not_marked_dynamic() {
    let mut view = web_allocation();
    let mut resources = (*view.allocation.allocated_resources).clone();
    resources.shared.networks =
        serde_json::from_value(json!([{"ReservedPorts": [{"Label": "http", "Value": 27418}]}])).unwrap();
    view.allocation.allocated_resources = resources.into();
    assert!(format_addresses(&view, &no_color_context()).unwrap().ends_with("*http  no       127.0.0.1:27418"));
}

#[test]
fn scores_have_three_significant_digits() {
    for (value, text) in [
        (0.07934, "0.0793"),
        (-1.0, "-1"),
        (0.0, "0"),
        (0.5, "0.5"),
        (12.345, "12.3"),
        (1234.5, "1.23e+03"),
        (0.00001, "1e-05"),
    ] {
        assert_eq!(three_significant_digits(value), text);
    }
}
