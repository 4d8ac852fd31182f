//! `job validate`: what is wrong with a job file, as the servers see it. Where none answers their rules are applied here.

use nomadd_admission::{AdmissionContext, BuiltinDrivers, Limits, Places, admit, error_text, warning_text};
use nomadd_api::{ApiError, Request};
use nomadd_model::{JobValidateRequest, JobValidateResponse, Namespace, NodePool, SchedulerConfiguration, spec};

use super::run::{say, warnings};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::{jobfile, text};

/// The highest priority that a cluster can allow (`job_max_priority`).
const HIGHEST_PRIORITY: i64 = 32_766;

/// Which file.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The job file, its http:// or https:// address, or - for standard input
    path: Vec<String>,
    #[command(flatten)]
    file: jobfile::Flags,
}

/// Validates.
pub async fn run(args: Args, context: Context) -> Outcome {
    let path = arguments::one(&args.path, "<path>", "job validate")?;
    let file = jobfile::read(path, &args.file).await?;
    let context = file.context(&context);
    say(&file.warnings);
    let failed = |error: &ApiError| Failure::request("validating job", error);
    let body = JobValidateRequest { job: Some(file.job.clone()), ..JobValidateRequest::default() };
    let request = Request::put("/v1/validate/job").json(&body).map_err(|error| failed(&error))?;
    let answer = match context.client.call::<JobValidateResponse>(request).await {
        Ok(answer) => answer.value,
        Err(error) if error.status().is_some_and(|status| status < 500) => return Err(failed(&error)),
        Err(_) => {
            let note =
                "No agent answers: the job was checked here, without what depends on the cluster and its settings.";
            println!("{}\n", context.paint("1;33", note));
            alone(file.job.clone(), &context)
        }
    };
    if !answer.error.is_empty() {
        let places = file.places(&answer.error);
        let text = format!("Job validation errors:\n{}\n{places}", answer.error.trim_end());
        return Err(Failure::new(text));
    }
    warnings(&answer.warnings, &context);
    println!("{}", context.paint("1;32", "Job validation successful"));
    Ok(0)
}

/// A cluster of which nothing is known: whatever namespace and node pool a job names may be there.
#[derive(Default)]
struct Anywhere {
    namespace: Namespace,
    node_pool: NodePool,
}

impl Places for Anywhere {
    fn namespace(&self, _: &str) -> Option<&Namespace> {
        Some(&self.namespace)
    }
    fn node_pool(&self, _: &str) -> Option<&NodePool> {
        Some(&self.node_pool)
    }
}

/// Checks a job without a server: all but what depends on the cluster.
fn alone(written: spec::Job, context: &Context) -> JobValidateResponse {
    let region = Some(context.client.region.as_str()).filter(|region| !region.is_empty()).unwrap_or("global");
    let scheduler = SchedulerConfiguration { memory_oversubscription_enabled: true, ..Default::default() };
    let admission = AdmissionContext {
        region,
        namespace: context.namespace(),
        limits: Limits { max_priority: HIGHEST_PRIORITY, ..Limits::default() },
        scheduler: &scheduler,
        places: &Anywhere::default(),
        drivers: &BuiltinDrivers,
        existing: None,
        now: text::now(),
    };
    let (errors, warnings) = match admit(written, &admission) {
        Ok(admitted) => (Vec::new(), admitted.warnings),
        Err(refused) => (refused.errors, refused.warnings),
    };
    JobValidateResponse {
        driver_config_validated: true,
        error: error_text(&errors),
        validation_errors: errors,
        warnings: warning_text(&warnings),
    }
}
