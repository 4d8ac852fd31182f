//! Applies `change_mode`: notifies a running task that its templates have changed.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use nomadd_model::{ChangeScript, TaskEventKind, Template};

use crate::hooks::{RestartKind, ScriptOutput, TaskHandle};

/// Applies the change modes of a batch of changed templates. A restart makes the others unnecessary. It is `Planned`,
/// so it does not count against the restart policy.
pub(super) async fn apply(task: &TaskHandle, changed: &[&Template]) {
    let with_mode = |mode: &'static str| changed.iter().filter(move |template| template.change_mode == mode);
    if with_mode("restart").next().is_some() {
        return task.restart("Template with change_mode restart re-rendered", RestartKind::Planned).await;
    }
    let signals: BTreeSet<String> = with_mode("signal").map(|template| template.change_signal.to_uppercase()).collect();
    for signal in signals {
        if let Err(error) = task.signal(&signal).await {
            task.emit(TaskEventKind::Template, format!("Template re-rendered, but {signal} was not sent: {error}"))
                .await;
        }
    }
    run_scripts(task, with_mode("script").filter_map(|template| template.change_script.as_ref()).collect()).await;
}

pub(super) async fn run_scripts(task: &TaskHandle, scripts: Vec<&ChangeScript>) {
    join_all(scripts.into_iter().map(|script| run_script(task, script))).await;
}

async fn run_script(task: &TaskHandle, script: &ChangeScript) {
    let environment = task.environment();
    let argv =
        [&script.command].into_iter().chain(&script.args).map(|argument| environment.interpolate(argument)).collect();
    // The event has the command as the job wrote it, because interpolation may insert secrets.
    let description = format!("script {} with arguments: [{}]", script.command, script.args.join(" "));
    let failure = match task.exec(argv, script.timeout.to_std()).await {
        Ok(ScriptOutput { exit_code: 0, .. }) => {
            return task
                .emit(TaskEventKind::HookMessage, format!("Template successfully ran {description}. Exit code: 0"))
                .await;
        }
        Ok(ScriptOutput { exit_code, .. }) => {
            format!("Template ran {description} on change but it exited with code: {exit_code}")
        }
        Err(error) => format!("Template failed to run {description} on change: {error}"),
    };
    task.emit(TaskEventKind::HookFailed, failure).await;
    // A task that has exited meanwhile reads the new file at its next start.
    if script.fail_on_error && task.is_running() {
        task.kill("Template script failed, task is being killed").await;
    }
}
