//! Applies the rules that follow decoding: defaults, constraint shorthands, static ports, implicit groups, inheritance
//! of Vault blocks and secrets, and the default identity. A `Node` here is a decoded block, with its fields under their
//! names in Nomad's JSON API.

use serde_json::{Value as Json, json};

use crate::decode::{BlockInstance, DetectedSyntax};
use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::evaluate::Evaluator;
use crate::node::{Field, Node};
use crate::schema::BlockSchema;

/// Applies the rules of one block, right after it was decoded.
pub(crate) fn apply_block_rules(schema: &BlockSchema, block: &BlockInstance<'_>, node: &mut Node) -> ParseResult<()> {
    match schema.api_name {
        "Constraints" | "Affinities" => expand_operator_shorthand(node),
        "Networks" => move_static_ports_to_reserved(node),
        "Vault" => {
            node.set_default("Env", Json::Bool(true));
            node.set_default("DisableFile", Json::Bool(false));
            node.set_default("ChangeMode", Json::from("restart"));
        }
        "Templates" => {
            node.set_default("ChangeMode", Json::from("restart"));
            node.set_default("Perms", Json::from("0644"));
            node.set_default("Splay", Json::from(5_000_000_000_i64));
            node.set_default("ErrMissingKey", Json::Bool(false));
        }
        "ChangeScript" => {
            node.set_default("Args", json!([]));
            node.set_default("Timeout", Json::from(5_000_000_000_i64));
            node.set_default("FailOnError", Json::Bool(false));
            node.set_default("RunOnFirstRender", Json::Bool(false));
        }
        "Periodic" if node.has("Spec") || node.has("Specs") => node.set("SpecType", Json::from("cron")),
        "Scaling" => return check_group_scaling(block, node),
        "ScalingPolicies" => return check_task_scaling(block, node),
        _ => {}
    }
    Ok(())
}

/// Expands a shorthand such as `version = ">= 3"` into an operator and targets.
fn expand_operator_shorthand(node: &mut Node) {
    for shorthand in ["version", "semver", "regexp", "set_contains", "set_contains_all", "set_contains_any"] {
        if let Some(Field::Value(value)) = node.take(shorthand) {
            node.set("RTarget", value);
            node.set("Operand", Json::from(shorthand));
        }
    }
    if let Some(distinct) = node.bool("distinct_hosts") {
        node.take("distinct_hosts");
        node.set("RTarget", Json::from(if distinct { "true" } else { "false" }));
        node.set("Operand", Json::from("distinct_hosts"));
    }
    if let Some(Field::Value(value)) = node.take("distinct_property") {
        node.set("LTarget", value);
        node.set("Operand", Json::from("distinct_property"));
    }
    if node.text("Operand").is_none_or(str::is_empty) {
        node.set("Operand", Json::from("="));
    }
}

/// Moves ports with a static number to the reserved ports.
fn move_static_ports_to_reserved(node: &mut Node) {
    let mut reserved = node.take_blocks("ReservedPorts");
    let mut dynamic = Vec::new();
    for port in node.take_blocks("DynamicPorts") {
        if port.integer("Value").is_some_and(|value| value > 0) { reserved.push(port) } else { dynamic.push(port) }
    }
    for (name, ports) in [("ReservedPorts", reserved), ("DynamicPorts", dynamic)] {
        if !ports.is_empty() {
            node.set_field(name, Field::Blocks(ports));
        }
    }
}

fn check_group_scaling(block: &BlockInstance<'_>, node: &mut Node) -> ParseResult<()> {
    if node.text("Type").is_some_and(|kind| kind != "horizontal") {
        let detail = format!(
            "Invalid policy type, expected \"horizontal\" but found {:?}",
            node.text("Type").unwrap_or_default()
        );
        return Err(SpanDiagnostic::new(block.header_span, "Invalid scaling policy type", detail));
    }
    if !node.has("Max") {
        let detail = "The argument \"max\" is required, but no definition was found.";
        return Err(SpanDiagnostic::new(block.header_span, "Missing required argument", detail));
    }
    node.set("Type", Json::from("horizontal"));
    Ok(())
}

fn check_task_scaling(block: &BlockInstance<'_>, node: &mut Node) -> ParseResult<()> {
    let Some(label) = block.labels.first() else { return Ok(()) };
    node.take("name");
    let kind = match label.text.to_lowercase().as_str() {
        "cpu" => "vertical_cpu",
        "mem" => "vertical_mem",
        _ => {
            return Err(SpanDiagnostic::new(
                label.span,
                "Invalid scaling policy name",
                "scaling policy name must be \"cpu\" or \"mem\"",
            ));
        }
    };
    if let Some(actual) = node.text("Type").filter(|actual| *actual != kind) {
        let detail = format!("Invalid policy type, expected {kind:?} but found {actual:?}");
        return Err(SpanDiagnostic::new(block.header_span, "Invalid scaling policy type", detail));
    }
    node.set("Type", Json::from(kind));
    Ok(())
}

/// Applies the job-level rules. In HCL1 files, groups get the default Consul cluster, as Nomad's HCL1 parser gave them.
pub(crate) fn apply_job_rules(job: &mut Node, dialect: DetectedSyntax, evaluator: &Evaluator<'_>) -> ParseResult<()> {
    job.set_default("ID", Json::from(""));
    if !job.has("Name")
        && let Some(label) = job.text("Label").map(str::to_owned)
    {
        job.set("Name", Json::from(label));
    }
    job.take("Label");
    let implicit = job.take_blocks("Tasks").into_iter().map(implicit_group);
    let groups: Vec<Node> = implicit.chain(job.take_blocks("TaskGroups")).collect();
    let (job_vault, job_secrets) = (job.take_block("Vault"), job.take_blocks("Secrets"));
    let groups =
        groups.into_iter().map(|group| inherit_vault_and_secrets(group, job_vault.as_ref(), &job_secrets, evaluator));
    let mut groups = groups.collect::<ParseResult<Vec<Node>>>()?;
    for group in groups.iter_mut().filter(|group| dialect == DetectedSyntax::Hcl1 && !group.has("Consul")) {
        group.set("Consul", json!({ "Cluster": "default" }));
    }
    if !groups.is_empty() {
        job.set_field("TaskGroups", Field::Blocks(groups));
    }
    Ok(())
}

/// Wraps a task that is directly in the job in a group of the same name.
fn implicit_group(task: Node) -> Node {
    let mut group = Node::new(task.span);
    group.set("Name", Json::from(task.text("Name").unwrap_or_default()));
    group.set_field("Tasks", Field::Blocks(vec![task]));
    group
}

/// Gives each task the nearest Vault block, without merging, and appends the job's secrets.
fn inherit_vault_and_secrets(
    mut group: Node,
    job_vault: Option<&Node>,
    job_secrets: &[Node],
    evaluator: &Evaluator<'_>,
) -> ParseResult<Node> {
    let group_vault = group.take_block("Vault");
    let vault = group_vault.as_ref().or(job_vault);
    let secrets = group.take_blocks("Secrets");
    for task in group.blocks_mut("Tasks") {
        if let (Some(vault), false) = (vault, task.has("Vault")) {
            task.set_field("Vault", Field::Block(vault.clone()));
        }
        let mut task_secrets = task.take_blocks("Secrets");
        // As in Nomad 2.0.5, a task with its own secrets gets a second copy of them instead of the group's.
        let from_group =
            if task_secrets.is_empty() || secrets.is_empty() { secrets.clone() } else { task_secrets.clone() };
        task_secrets.extend(from_group.into_iter().chain(job_secrets.iter().cloned()));
        if !task_secrets.is_empty() {
            task.set_field("Secrets", Field::Blocks(task_secrets));
        }
        extract_default_identity(task);
        // Inherited blocks are copied into every task, so the copies count against the limit on bytes that one file may
        // compute.
        evaluator.charge_budget(task.span, task.size())?;
    }
    Ok(group)
}

/// Moves the identity without a name, or named "default", to `Identity`. The others stay in the list.
fn extract_default_identity(task: &mut Node) {
    if !task.has("Identities") {
        return;
    }
    let (defaults, named): (Vec<Node>, Vec<Node>) = task
        .take_blocks("Identities")
        .into_iter()
        .partition(|identity| matches!(identity.text("Name"), None | Some("" | "default")));
    if let Some(identity) = defaults.into_iter().next_back() {
        task.set_field("Identity", Field::Block(identity));
    }
    task.set_field("Identities", Field::Blocks(named));
}
