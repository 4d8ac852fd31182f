//! `job validate`: validates a job file on the servers, or locally with the same rules if none responds.

use nomadd_admission::{
    AdmissionContext, BuiltinDriverValidator, ClusterLookup, Limits, admit, format_errors, warning_text,
};
use nomadd_api::{ApiError, Request};
use nomadd_model::{JobValidateRequest, JobValidateResponse, Namespace, NodePool, SchedulerConfiguration, spec};

use super::run::{print_file_warnings, print_server_warnings};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::{jobfile, text};

/// The highest priority that a cluster can allow (`job_max_priority`).
const HIGHEST_PRIORITY: i64 = 32_766;

/// Arguments of `job validate`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job file, its http:// or https:// URL, or - for standard input
    path: Vec<String>,
    #[command(flatten)]
    file: jobfile::Flags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let path = arguments::exactly_one(&args.path, "<path>", "job validate")?;
    let file = jobfile::read(path, &args.file).await?;
    let context = file.request_context(&context);
    print_file_warnings(&file.warnings);
    let to_failure = |error: &ApiError| Failure::from_api_error("validating job", error);
    let body = JobValidateRequest { job: Some(file.job.clone()), ..JobValidateRequest::default() };
    let request = Request::put("/v1/validate/job").json(&body).map_err(|error| to_failure(&error))?;
    let response = match context.client.call::<JobValidateResponse>(request).await {
        Ok(response) => response.value,
        Err(error) if error.status().is_some_and(|status| status < 500) => return Err(to_failure(&error)),
        Err(_) => {
            let note =
                "No agent is available: the job was validated locally, without the checks that depend on the cluster.";
            println!("{}\n", context.with_ansi_style("1;33", note));
            validate_locally(file.job.clone(), &context)
        }
    };
    if !response.error.is_empty() {
        let locations = file.error_locations(&response.error);
        let message = format!("Job validation errors:\n{}\n{locations}", response.error.trim_end());
        return Err(Failure::new(message));
    }
    print_server_warnings(&response.warnings, &context);
    println!("{}", context.with_ansi_style("1;32", "Job validation successful"));
    Ok(0)
}

/// A stand-in for the cluster's state in which every namespace and node pool exists.
#[derive(Default)]
struct PermissiveCluster {
    namespace: Namespace,
    node_pool: NodePool,
}

impl ClusterLookup for PermissiveCluster {
    fn namespace(&self, _: &str) -> Option<&Namespace> {
        Some(&self.namespace)
    }
    fn node_pool(&self, _: &str) -> Option<&NodePool> {
        Some(&self.node_pool)
    }
}

/// Validates a job without a server, skipping the checks that depend on the cluster.
fn validate_locally(job: spec::Job, context: &Context) -> JobValidateResponse {
    let region = Some(context.client.region.as_str()).filter(|region| !region.is_empty()).unwrap_or("global");
    let scheduler = SchedulerConfiguration { memory_oversubscription_enabled: true, ..Default::default() };
    let admission = AdmissionContext {
        region,
        namespace: context.namespace(),
        limits: Limits { max_priority: HIGHEST_PRIORITY, ..Limits::default() },
        scheduler: &scheduler,
        cluster_lookup: &PermissiveCluster::default(),
        drivers: &BuiltinDriverValidator,
        existing_job: None,
        now: text::now(),
    };
    let (errors, warnings) = match admit(job, &admission) {
        Ok(admitted) => (Vec::new(), admitted.warnings),
        Err(rejection) => (rejection.errors, rejection.warnings),
    };
    JobValidateResponse {
        driver_config_validated: true,
        error: format_errors(&errors),
        validation_errors: errors,
        warnings: warning_text(&warnings),
    }
}
