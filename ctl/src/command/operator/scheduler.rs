//! `operator scheduler`: reads and updates the cluster's scheduler configuration.

use clap::Subcommand;
use nomadd_api::{ApiError, Request};
use nomadd_model::{SchedulerConfiguration, SchedulerConfigurationResponse, SchedulerSetConfigurationResponse};
use serde_json::Value;

use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::KeyValueBlock;

/// The `operator scheduler` subcommands.
#[derive(Debug, Subcommand)]
pub enum Scheduler {
    /// Show the configuration
    GetConfig(GetArgs),
    /// Update the configuration; omitted settings keep their values
    SetConfig(SetArgs),
}

/// Arguments of `operator scheduler get-config`.
#[derive(Debug, clap::Args)]
pub struct GetArgs {
    #[command(flatten)]
    output: OutputFlags,
}

/// Arguments of `operator scheduler set-config`.
#[derive(Debug, clap::Args)]
pub struct SetArgs {
    /// Update only if the configuration's modify index matches
    #[arg(long, value_name = "INDEX")]
    check_index: Option<u64>,
    /// Placement algorithm: binpack or spread
    #[arg(long, value_name = "ALGORITHM")]
    scheduler_algorithm: Option<String>,
    /// Allow tasks to use more memory than they reserve, up to memory_max
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    memory_oversubscription: Option<bool>,
    /// Reject job registrations, except with a management token
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    reject_job_registration: Option<bool>,
    /// Pause the evaluation broker, so that nothing is scheduled
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pause_eval_broker: Option<bool>,
    /// Allow batch jobs to preempt lower-priority allocations
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    preempt_batch_scheduler: Option<bool>,
    /// Allow service jobs to preempt lower-priority allocations
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    preempt_service_scheduler: Option<bool>,
    /// Allow sysbatch jobs to preempt lower-priority allocations
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    preempt_sysbatch_scheduler: Option<bool>,
    /// Allow system jobs to preempt lower-priority allocations
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    preempt_system_scheduler: Option<bool>,
    /// Maximum number of feasible nodes to consider per placement; 0 lets the scheduler decide
    #[arg(long, value_name = "COUNT")]
    node_limit_for_feasibility_checks: Option<u64>,
}

const PATH: &str = "/v1/operator/scheduler/configuration";

impl Scheduler {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::GetConfig(args) => get_config(args, &context).await,
            Self::SetConfig(args) => set_config(args, &context).await,
        }
    }
}

async fn get_config(args: GetArgs, context: &Context) -> CommandResult {
    let to_failure = |error: ApiError| Failure::from_api_error("querying scheduler configuration", &error);
    let start = std::time::Instant::now();
    let nomadd_api::ApiResponse { mut value, meta } =
        context.client.call::<Value>(Request::get(PATH)).await.map_err(to_failure)?;
    // Nomad prints the query metadata under the names of its Go client. `Index` stays for scripts that read it.
    if let Some(fields) = value.as_object_mut() {
        fields.insert("LastIndex".to_owned(), meta.index.into());
        fields.insert("RequestTime".to_owned(), u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX).into());
    }
    if let Some(text) = args.output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    let found: SchedulerConfigurationResponse =
        serde_json::from_value(value).map_err(|error| to_failure(ApiError::Decode(error)))?;
    println!("{}", format_config(&found.scheduler_config.unwrap_or_default()));
    Ok(0)
}

fn format_config(config: &SchedulerConfiguration) -> String {
    let preemption = &config.preemption_config;
    KeyValueBlock::new()
        .with("Scheduler Algorithm", &config.scheduler_algorithm)
        .with("Memory Oversubscription", config.memory_oversubscription_enabled)
        .with("Reject Job Registration", config.reject_job_registration)
        .with("Pause Eval Broker", config.pause_eval_broker)
        .with("Preemption System Scheduler", preemption.system_scheduler_enabled)
        .with("Preemption Service Scheduler", preemption.service_scheduler_enabled)
        .with("Preemption Batch Scheduler", preemption.batch_scheduler_enabled)
        .with("Preemption SysBatch Scheduler", preemption.sys_batch_scheduler_enabled)
        .with("Node Limit For Feasibility Checks", config.node_limit_for_feasibility_checks)
        .with("Modify Index", config.modify_index)
        .render()
}

async fn set_config(args: SetArgs, context: &Context) -> CommandResult {
    if let Some(algorithm) = args.scheduler_algorithm.as_deref().filter(|name| !matches!(*name, "binpack" | "spread")) {
        return Err(Failure::new(format!("Invalid scheduler algorithm {algorithm:?}: binpack or spread is expected")));
    }
    let to_failure = |error: ApiError| Failure::from_api_error("querying scheduler configuration", &error);
    let found = context.client.call::<SchedulerConfigurationResponse>(Request::get(PATH)).await.map_err(to_failure)?;
    let mut config = found.value.scheduler_config.unwrap_or_default();
    let index = args.check_index.unwrap_or(config.modify_index);
    apply_flags(&mut config, &args);
    let to_failure = |error: ApiError| Failure::from_api_error("setting scheduler configuration", &error);
    // Check-and-set prevents concurrent updates from overwriting each other.
    let request = Request::put(PATH).query("cas", index).json(&config).map_err(to_failure)?;
    let response = context.client.call::<SchedulerSetConfigurationResponse>(request).await.map_err(to_failure)?.value;
    if !response.updated {
        return Err(Failure::new("Scheduler configuration could not be atomically updated, please try again"));
    }
    println!("Scheduler configuration updated!");
    Ok(0)
}

fn apply_flags(config: &mut SchedulerConfiguration, args: &SetArgs) {
    fn set_if_some<T: Clone>(to: &mut T, from: &Option<T>) {
        if let Some(value) = from {
            *to = value.clone();
        }
    }
    set_if_some(&mut config.scheduler_algorithm, &args.scheduler_algorithm);
    set_if_some(&mut config.memory_oversubscription_enabled, &args.memory_oversubscription);
    set_if_some(&mut config.reject_job_registration, &args.reject_job_registration);
    set_if_some(&mut config.pause_eval_broker, &args.pause_eval_broker);
    set_if_some(&mut config.preemption_config.batch_scheduler_enabled, &args.preempt_batch_scheduler);
    set_if_some(&mut config.preemption_config.service_scheduler_enabled, &args.preempt_service_scheduler);
    set_if_some(&mut config.preemption_config.sys_batch_scheduler_enabled, &args.preempt_sysbatch_scheduler);
    set_if_some(&mut config.preemption_config.system_scheduler_enabled, &args.preempt_system_scheduler);
    set_if_some(&mut config.node_limit_for_feasibility_checks, &args.node_limit_for_feasibility_checks);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_is_shown_in_nomads_order() {
        let config = SchedulerConfiguration {
            scheduler_algorithm: "binpack".into(),
            modify_index: 5,
            preemption_config: nomadd_model::PreemptionConfig { system_scheduler_enabled: true, ..Default::default() },
            ..SchedulerConfiguration::default()
        };
        let expected = "\
Scheduler Algorithm               = binpack
Memory Oversubscription           = false
Reject Job Registration           = false
Pause Eval Broker                 = false
Preemption System Scheduler       = true
Preemption Service Scheduler      = false
Preemption Batch Scheduler        = false
Preemption SysBatch Scheduler     = false
Node Limit For Feasibility Checks = 0
Modify Index                      = 5";
        assert_eq!(format_config(&config), expected);
    }
}
