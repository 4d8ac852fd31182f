//! `template render`: prints a template with the cluster's services and variables.

use std::io::Write as _;
use std::time::Duration;

use nomadd_api::ApiError;
use nomadd_model::{Bytes, Redacted};
use nomadd_template::{Engine, Inputs, MAX_TEMPLATE_BYTES, RenderResult, Request};

use super::source::ApiDataSource;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::input;

/// The limit on render passes. A pass reveals which data the template reads, so each level of nested lookups takes one
/// more.
const MAX_PASSES: usize = 64;
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Arguments of `template render`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Render again whenever the output changes
    #[arg(long)]
    watch: bool,
    /// Template syntax [default: tera for a .tera file, else go]
    #[arg(long, value_parser = ["go", "tera"])]
    engine: Option<String>,
    /// Opening delimiter to use instead of {{
    #[arg(long, value_name = "TEXT")]
    left_delimiter: Option<String>,
    /// Closing delimiter to use instead of }}
    #[arg(long, value_name = "TEXT")]
    right_delimiter: Option<String>,
    /// Fail when a map has no entry for a key
    #[arg(long)]
    error_on_missing_key: bool,
    /// The template, or - for standard input
    #[arg(value_name = "FILE")]
    file: String,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let Args { watch, engine, left_delimiter, right_delimiter, error_on_missing_key, file } = args;
    let to_failure = |reason: &dyn std::fmt::Display| Failure::new(format!("Error rendering {file}: {reason}"));
    let content = input::read_bytes(&file, MAX_TEMPLATE_BYTES).map_err(|error| to_failure(&error))?;
    // The text keeps its line endings, as it does in a task.
    let text = nomadd_text::decode_verbatim(&content).map_err(|error| to_failure(&error))?;
    let engine = Engine::select(&engine.unwrap_or_default(), &file).map_err(|error| to_failure(&error))?;
    let (left_delim, right_delim) = (left_delimiter.unwrap_or_default(), right_delimiter.unwrap_or_default());
    nomadd_template::check(&text, engine, &left_delim, &right_delim).map_err(|error| to_failure(&error))?;

    let mut source = ApiDataSource::new(&context.client);
    let env = std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let request = Request {
        text,
        engine,
        left_delim,
        right_delim,
        error_on_missing_key,
        env: Redacted(env.collect()),
        namespace: context.namespace().to_owned(),
        region: source.region().await,
        ..Request::default()
    };
    let mut last_printed = None;
    loop {
        let rendered = match render(&request, &mut source).await {
            Ok(rendered) => rendered,
            Err(error) if last_printed.is_none() => {
                return Err(Failure::from_api_error("reading the template's data", &error));
            }
            Err(error) => {
                eprintln!("{}", Failure::from_api_error("reading the template's data", &error).message);
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        let result = match rendered.output {
            Ok(Some(Redacted(Bytes(output)))) => Ok(output),
            Ok(None) => Err(format!("Missing: {}", Vec::from_iter(rendered.missing).join(", "))),
            Err(error) => Err(error.to_string()),
        };
        let keeps_watching = watch && source.has_queries();
        match &result {
            _ if last_printed.as_ref() == Some(&result) => {}
            Ok(output) => {
                let mut stdout = std::io::stdout().lock();
                stdout
                    .write_all(output)
                    .and_then(|()| stdout.flush())
                    .map_err(|error| Failure::from_write_error(&error))?;
            }
            Err(reason) if keeps_watching => eprintln!("{}", to_failure(reason)),
            Err(reason) => return Err(to_failure(reason)),
        }
        if !keeps_watching {
            return Ok(0);
        }
        last_printed = Some(result);
        if source.wait_for_change().await.is_err() {
            // The next render reports the error if it persists.
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Renders repeatedly until all data that the template uses has been fetched.
async fn render(request: &Request, source: &mut ApiDataSource<'_>) -> Result<RenderResult, ApiError> {
    source.reset();
    let mut inputs = Inputs::default();
    let mut passes = 0;
    loop {
        let rendered = nomadd_template::render(request.clone(), inputs.clone(), None);
        let previous_input_count = inputs.data.len() + inputs.files.len();
        passes += 1;
        if passes == MAX_PASSES || !matches!(rendered.output, Ok(None)) {
            return Ok(rendered);
        }
        for key in &rendered.subscription_keys {
            if !inputs.data.contains_key(key) {
                inputs.data.insert(key.clone(), source.fetch(key).await?.into());
            }
        }
        for path in &rendered.files {
            let read_content = || {
                input::read_file(path, MAX_TEMPLATE_BYTES)
                    .map(Bytes)
                    .map_err(|error| format!("cannot read {path:?}: {error}"))
            };
            inputs.files.entry(path.clone()).or_insert_with(read_content);
        }
        if inputs.data.len() + inputs.files.len() == previous_input_count {
            return Ok(rendered);
        }
    }
}
