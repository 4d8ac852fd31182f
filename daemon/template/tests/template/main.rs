//! Tests of both template engines (Go templates and Tera) through the crate's public interface.

#![expect(clippy::unwrap_used, reason = "the helpers of tests may panic")]

mod data;
mod errors;
mod functions;
mod stores;

use nomadd_model::Redacted;
use nomadd_template::{Engine, Inputs, RenderResult, Request};

fn request(engine: Engine, text: &str) -> Request {
    Request {
        text: text.to_owned(),
        engine,
        namespace: "default".to_owned(),
        region: "global".to_owned(),
        has_vault: true,
        env: Redacted([("NOMAD_PORT_http".to_owned(), "8080".to_owned())].into()),
        ..Request::default()
    }
}

fn render(engine: Engine, text: &str, inputs: &Inputs) -> RenderResult {
    nomadd_template::render(request(engine, text), inputs.clone(), None)
}

#[track_caller]
fn render_to_string(engine: Engine, text: &str, inputs: &Inputs) -> String {
    match render(engine, text, inputs) {
        RenderResult { output: Ok(Some(bytes)), .. } => String::from_utf8(bytes.0.0).unwrap(),
        other => panic!("{text}: {other:?}"),
    }
}
