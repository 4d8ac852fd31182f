//! Calls every route in the route table: without a token, with a token of another namespace, and with exactly the
//! required capability. The target objects are in a namespace named `hidden`.

use std::collections::BTreeMap;

use nomadd_http::route::{Access, AnyOfCapabilities, ObjectKind, ROUTES, Route};
use nomadd_tests::Agent;
use nomadd_tests::acl::{ACL_ENABLED, Token};
use serde_json::{Value, json};

use super::{owner_policy, run_in_namespace};

/// The minimal policy that grants the required access; `None` where only a management token does. A new kind of
/// `Access` must be added here.
fn minimal_policy(route: &Route, required_access: Access) -> Option<String> {
    let policy_block = |block: &str, level: &dyn std::fmt::Display| format!("{block} {{ policy = \"{level}\" }}\n");
    let capability_block = |block: &str, names: Value| format!("{block} {{ capabilities = {names} }}\n");
    let namespace =
        |capabilities: AnyOfCapabilities| capability_block("namespace \"hidden\"", json!([capabilities[0]]));
    let policy = match required_access {
        Access::Management => return None,
        // A token may read only its own policies and roles, and this test requests others.
        Access::FilteredPerItem if route.pattern.starts_with("/v1/acl/") => return None,
        Access::FilteredPerItem => owner_policy("hidden") + &policy_block("node_pool \"*\"", &"write"),
        Access::Public => policy_block("quota", &"read"),
        Access::Namespace(needed)
        | Access::List(needed)
        | Access::NamespaceInBody(needed)
        | Access::NamespaceOfObject(_, needed) => namespace(needed),
        Access::Services | Access::NamespaceInPath => capability_block("namespace \"hidden\"", json!(["read-job"])),
        Access::AllocationData => capability_block("namespace \"hidden\"", json!(["read-fs"])),
        Access::Exec => capability_block("namespace \"hidden\"", json!(["alloc-exec", "alloc-node-exec"])),
        Access::Variables => {
            format!(
                "namespace \"hidden\" {{\n variables {{\n {} }}\n}}\n",
                capability_block("path \"hidden-job\"", json!(["read", "write", "destroy"]))
            )
        }
        Access::Kv => policy_block("kv \"*\"", &"write"),
        Access::Node(needed) | Access::NodeOrSelf(needed) => policy_block("node", &needed),
        Access::NodePool(needed) => capability_block("node_pool \"hidden\"", json!([needed])),
        Access::Agent(needed) => policy_block("agent", &needed),
        Access::Operator(needed) => policy_block("operator", &needed),
        Access::OperatorCapability(needed) => capability_block("operator", json!([needed])),
        Access::Plugin(needed) => policy_block("plugin", &needed),
    };
    // Nomad requires these in addition to the route's own required access.
    let extra = match route.pattern {
        pattern if pattern.starts_with("/v1/volume") => policy_block("plugin", &"read"),
        "/v1/node/pool/{}/nodes" => policy_block("node", &"read"),
        _ => String::new(),
    };
    Some(policy + &extra)
}

struct RouteFixture {
    agent: Agent,
    allocation: Value,
    scaling_policy: Value,
}

impl RouteFixture {
    /// The status and text of a request about the objects of the namespace `hidden`. The body of a streaming response
    /// is left unread.
    async fn call(&self, token: &Token, method: &str, route: &Route, required_access: Access) -> (u16, String) {
        let field = |name: &str| self.allocation[name].as_str().unwrap();
        let name = match required_access {
            Access::NamespaceOfObject(ObjectKind::Allocation, _) | Access::AllocationData | Access::Exec => field("ID"),
            Access::NamespaceOfObject(ObjectKind::Evaluation, _) => field("EvalID"),
            Access::NamespaceOfObject(ObjectKind::Deployment, _) => field("DeploymentID"),
            _ if route.pattern.starts_with("/v1/scaling") => self.scaling_policy.as_str().unwrap(),
            _ => "hidden",
        };
        let path = route.pattern.replace("{}", name).replace('*', "hidden-job");
        let path = format!("{path}?namespace=hidden&task=t&allocID={}", field("ID"));
        let body = json!({
            "Job": {"ID": "hidden-job"}, "JobID": "hidden-job", "Name": "hidden", "Items": {"a": "b"},
            "Volumes": [{"ID": "hidden-job"}], "Volume": {"Name": "v"}, "Prefix": "hid", "Text": "hidden",
        });
        let body = if method == "PUT" { body.to_string() } else { String::new() };
        let mut response = token
            .open_stream(&self.agent, method, &path, &body)
            .await
            .unwrap_or_else(|error| panic!("{method} {path}: {error}"));
        (response.status, if response.is_chunked { String::new() } else { response.read_to_end().await })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_rejects_unauthorized_callers_and_admits_the_right_capability() {
    let agent = Agent::start(&["-dev"], ACL_ENABLED).await;
    let root = Token::bootstrap(&agent).await;
    let listed = run_in_namespace(&agent, &root, "hidden").await;
    let allocation = root.get(&agent, &format!("/v1/allocation/{}", listed["ID"].as_str().unwrap())).await;
    let scaling_policy = root.get(&agent, "/v1/scaling/policies?namespace=hidden").await[0]["ID"].take();
    let outsider = root.create(&agent, "stranger", &[&owner_policy("other")]).await;
    let fixture = RouteFixture { agent, allocation, scaling_policy };
    let calls = || {
        ROUTES.iter().flat_map(|route| {
            [("GET", route, route.read), ("PUT", route, route.write), ("DELETE", route, route.delete)]
        })
    };
    let mut failures = Vec::new();

    // All refusals first: the calls that are admitted change the cluster.
    for (method, route, required_access) in calls().filter(|(_, _, required_access)| *required_access != Access::Public)
    {
        for (caller, token) in [("no token", &Token::default()), ("another namespace's token", &outsider)] {
            let (status, text) = fixture.call(token, method, route, required_access).await;
            let is_expected = match required_access {
                _ if status == 403 => text.starts_with("Permission denied: this needs"),
                Access::FilteredPerItem => !text.contains("hidden"),
                Access::Variables if status == 200 => text == "[]",
                // The handler refuses the method before it reads the namespace.
                Access::NamespaceInBody(_) | Access::Variables => status == 405,
                _ => false,
            };
            if !is_expected {
                failures.push(format!("{method} {} with {caller}: {status} {text}", route.pattern));
            }
        }
    }

    let mut tokens: BTreeMap<String, Token> = BTreeMap::new();
    for (method, route, required_access) in calls() {
        let token = match minimal_policy(route, required_access) {
            None => root.clone(),
            Some(policy) if tokens.contains_key(&policy) => tokens[&policy].clone(),
            Some(policy) => {
                let token = root.create(&fixture.agent, &format!("least{}", tokens.len()), &[&policy]).await;
                tokens.entry(policy).or_insert(token).clone()
            }
        };
        let (status, text) = fixture.call(&token, method, route, required_access).await;
        if text.starts_with("Permission denied: this needs") {
            failures.push(format!("{method} {} with its capability: {status} {text}", route.pattern));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
