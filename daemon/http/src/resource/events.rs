//! The event stream: one JSON object per line, with `{}` as a heartbeat.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, header};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use nomadd_acl::{AccessLevel, Acl, NamespaceCapability, VariableCapability};
use nomadd_server::events::{EventFilter, Subscription};
use nomadd_state::{Event, EventPayload, Topic};
use serde_json::json;

use crate::app::App;
use crate::authorize::denied;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// The heartbeat interval of an idle stream.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of topics per stream.
const MAX_TOPICS: usize = 128;

/// The state of the stream.
enum StreamState {
    /// Send an initial heartbeat, which flushes the response head.
    Start,
    Streaming,
    End,
}

/// `GET /v1/event/stream`.
pub async fn stream(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    app.check_region(req.parameter_or_empty("region"))?;
    let start_index = match req.parameter_or_empty("index") {
        "" => 0,
        text => text
            .parse()
            .map_err(|_| ApiError::bad_request(format!("Unable to parse index: {text:?} is not a number")))?,
    };
    let topics: Vec<&str> =
        req.parameters.iter().filter(|(name, _)| name == "topic").map(|(_, value)| value.as_str()).collect();
    if let Some(invalid) = topics
        .iter()
        .find(|topic| topic.is_empty() || topic.starts_with(':') || topic.ends_with(':') || topic.contains("::"))
    {
        return Err(ApiError::bad_request(format!(
            "Invalid topic query: Invalid key value pair for topic: {invalid:?} is neither TOPIC nor TOPIC:KEY, \
             such as Job or Job:web"
        )));
    }
    if topics.len() > MAX_TOPICS {
        return Err(ApiError::bad_request(format!("Invalid topic query: more than {MAX_TOPICS} topics")));
    }
    require_topics(&req, &topics)?;
    let filter = EventFilter::new(topics, &req.namespace());
    let subscription = app.server()?.events().subscribe(filter, start_index);
    let acl = Arc::clone(&req.authorization.acl);
    let lines = stream::unfold((subscription, acl, StreamState::Start), |(mut subscription, acl, state)| async move {
        match state {
            StreamState::Start => Some((heartbeat(), (subscription, acl, StreamState::Streaming))),
            StreamState::Streaming => {
                let (line, state) = next_line(&mut subscription, &acl).await;
                Some((line, (subscription, acl, state)))
            }
            StreamState::End => None,
        }
    });
    let mut response =
        response::with_content_type("application/json", Body::from_stream(lines.map(Ok::<_, Infallible>).fuse()));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(response)
}

/// Rejects a topic whose events the caller may never see. Without a topic, or with `*`, access to any events is enough.
fn require_topics(req: &ApiRequest, topics: &[&str]) -> Result<(), ApiError> {
    let (acl, namespace) = (&req.authorization.acl, req.namespace());
    let requested: Vec<Topic> = topics.iter().filter_map(|topic| topic.split(':').next()?.parse().ok()).collect();
    let is_allowed = |topic: &&Topic| allows_topic(acl, **topic, &namespace);
    match requested.iter().find(|topic| !is_allowed(topic)) {
        Some(topic) => Err(denied(format_args!("permission to read the objects of topic {topic}"))),
        None if Topic::ALL.iter().any(|topic| is_allowed(&topic)) => Ok(()),
        None => Err(denied(format_args!("the capability read-job in namespace {namespace:?}"))),
    }
}

fn allows_topic(acl: &Acl, topic: Topic, namespace: &str) -> bool {
    let has_capability = |capability| match namespace {
        "*" => acl.allows_in_any_namespace(capability),
        _ => acl.allows_namespace(namespace, capability),
    };
    match topic {
        Topic::Job | Topic::Allocation | Topic::Evaluation | Topic::Deployment | Topic::Service => {
            has_capability(NamespaceCapability::ReadJob)
        }
        Topic::CsiVolume => has_capability(NamespaceCapability::CsiReadVolume),
        Topic::HostVolume => has_capability(NamespaceCapability::HostVolumeRead),
        Topic::Variable => acl.allows_any_variable(namespace),
        Topic::Node => acl.allows_node(AccessLevel::Read),
        Topic::NodePool
        | Topic::AclPolicy
        | Topic::AclRole
        | Topic::AclToken
        | Topic::AclAuthMethod
        | Topic::AclBindingRule => acl.is_management(),
    }
}

fn is_visible(acl: &Acl, event: &Event) -> bool {
    match &event.payload {
        // Without the object, its namespace is unknown.
        None => acl.is_management(),
        Some(EventPayload::Variable { meta, .. }) => {
            acl.allows_variable(&meta.namespace, &meta.path, VariableCapability::List)
        }
        Some(_) => allows_topic(acl, event.topic(), event.namespace()),
    }
}

async fn next_line(subscription: &mut Subscription, acl: &Acl) -> (Bytes, StreamState) {
    match tokio::time::timeout(HEARTBEAT_INTERVAL, subscription.next_line_where(&|event| is_visible(acl, event))).await
    {
        Ok(Ok(mut line)) => {
            line.push('\n');
            (Bytes::from(line), StreamState::Streaming)
        }
        // The last line reports why the stream ended.
        Ok(Err(reason)) => (Bytes::from(format!("{}\n", json!({ "Error": reason.to_string() }))), StreamState::End),
        Err(_) => (heartbeat(), StreamState::Streaming),
    }
}

fn heartbeat() -> Bytes {
    Bytes::from_static(b"{}\n")
}

#[cfg(test)]
mod tests {
    use nomadd_server::events::EventBuffer;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_idle_stream_sends_heartbeats() {
        let mut subscription = EventBuffer::default().subscribe(EventFilter::new([], "*"), 0);
        let (line, state) = next_line(&mut subscription, &Acl::management()).await;
        assert!(line == "{}\n" && matches!(state, StreamState::Streaming), "{line:?}");
    }
}
