//! `event stream`: prints one line per event, or the API's JSON lines with `-json`.

use nomadd_api::Request;
use serde_json::Value;

use crate::command::alloc::stream::{self, Destination};
use crate::context::Context;
use crate::failure::{CommandResult, Failure, format_error_chain};

/// Arguments of `event stream`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// TOPIC or TOPIC:KEY, such as Job, Allocation:web or Node; can be repeated [default: all]
    #[arg(long, value_name = "TOPIC")]
    topic: Vec<String>,
    /// Start with the buffered events from this Raft index
    #[arg(long, value_name = "INDEX")]
    index: Option<u64>,
    /// Print the API's JSON lines, without heartbeats
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", value_name = "BOOL", action = clap::ArgAction::Set)]
    json: bool,
}

/// The event topics of nomadd and Nomad.
const TOPICS: [&str; 15] = [
    "*",
    "ACLPolicy",
    "ACLRole",
    "ACLToken",
    "Allocation",
    "CSIPlugin",
    "CSIVolume",
    "Deployment",
    "Evaluation",
    "HostVolume",
    "Job",
    "Node",
    "NodePool",
    "Service",
    "Variable",
];

/// Rejects an unknown topic, which would never produce an event.
fn check_topic(topic: &str) -> Result<(), Failure> {
    let name = topic.split(':').next().unwrap_or_default();
    if name.is_empty() || TOPICS.contains(&name) {
        return Ok(());
    }
    let hint = match nomadd_text::closest_match(name, TOPICS) {
        Some(suggestion) => format!("did you mean {suggestion:?}?"),
        None => format!("the topics are {}", TOPICS[1..].join(", ")),
    };
    Err(Failure::new(format!("Unknown event topic {name:?}: {hint}")))
}

/// Prints events until Ctrl-C.
pub async fn run(args: Args, context: Context) -> CommandResult {
    args.topic.iter().try_for_each(|topic| check_topic(topic))?;
    tokio::select! {
        result = follow(&args, &context) => result,
        _ = tokio::signal::ctrl_c() => Ok(0),
    }
}

async fn follow(args: &Args, context: &Context) -> CommandResult {
    let to_failure =
        |error: nomadd_api::ApiError| Failure::new(format!("Error following events: {}", format_error_chain(&error)));
    let mut request = Request::get("/v1/event/stream").query("index", args.index.unwrap_or_default());
    for topic in &args.topic {
        request = request.query("topic", topic);
    }
    let mut lines = context.client.lines(request).await.map_err(to_failure)?;
    while let Some(line) = lines.next().await.map_err(to_failure)? {
        let value: Value = serde_json::from_str(&line)
            .map_err(|error| Failure::new(format!("Error following events: the line {line:?} is not JSON: {error}")))?;
        if let Some(error) = value["Error"].as_str() {
            return Err(Failure::new(format!("Error following events: {error}")));
        }
        let output = match &value["Events"] {
            Value::Array(_) if args.json => format!("{line}\n"),
            Value::Array(events) => events.iter().map(format_event).collect(),
            _ => continue,
        };
        stream::write_output(Destination::Stdout, output.as_bytes())?;
    }
    Err(Failure::new("Error following events: the agent closed the stream"))
}

/// Formats an event as `INDEX  TOPIC  TYPE  KEY  DETAILS`.
fn format_event(event: &Value) -> String {
    let event_field = |name: &str| event[name].as_str().unwrap_or_default();
    let object = &event["Payload"][match event_field("Topic") {
        "CSIVolume" | "HostVolume" => "Volume",
        "CSIPlugin" => "Plugin",
        topic => topic,
    }];
    let object_field = |name: &str| object[name].as_str().filter(|text| !text.is_empty());
    let mut details: Vec<String> = Vec::new();
    for (name, label) in [
        ("ServiceName", "service"),
        ("JobID", "job"),
        ("TaskGroup", "group"),
        ("NodeName", "node"),
        ("Name", "name"),
        ("TriggeredBy", "by"),
        ("DesiredStatus", "desired"),
        ("ClientStatus", "client"),
        ("Status", "status"),
        ("PluginID", "plugin"),
        ("State", "state"),
        ("SchedulingEligibility", "eligibility"),
    ] {
        // The name of an allocation or job adds nothing to its key and job ID.
        if (name != "Name" || matches!(event_field("Topic"), "Node" | "HostVolume"))
            && let Some(text) = object_field(name)
        {
            details.push(format!("{label}={}", crate::text::printable(text)));
        }
    }
    if event["Payload"]["Deleted"] == true {
        details.push("deleted".to_owned());
    }
    let namespace = event_field("Namespace");
    let key = if namespace.is_empty() {
        event_field("Key").to_owned()
    } else {
        format!("{namespace}/{}", event_field("Key"))
    };
    let key = crate::text::printable(&key);
    format!(
        "{:>8}  {:<10}  {:<29}  {key}  {}\n",
        event["Index"].to_string(),
        event_field("Topic"),
        event_field("Type"),
        details.join(" ")
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn an_unknown_topic_is_rejected_with_a_suggestion() {
        let error_for = |topic| super::check_topic(topic).err().map(|failure| failure.message).unwrap_or_default();
        assert_eq!(["Job:web", "*", ""].map(error_for), [""; 3]);
        assert!(error_for("job:web").contains("did you mean \"Job\"?"));
        assert!(error_for("Jobs").contains("did you mean \"Job\"?"));
        assert!(error_for("Flowers").contains("the topics are ACLPolicy, "));
    }

    #[test]
    fn an_event_is_one_line_with_its_key_fields() {
        let event = json!({"Index": 12, "Topic": "Allocation", "Type": "AllocationUpdated", "Key": "a1", "Namespace": "default",
            "Payload": {"Allocation": {"JobID": "web", "Name": "web.g[0]", "TaskGroup": "g", "ClientStatus": "running", "DesiredStatus": "run"}}});
        assert_eq!(
            super::format_event(&event),
            "      12  Allocation  AllocationUpdated              default/a1  job=web group=g desired=run client=running\n"
        );
    }
}
