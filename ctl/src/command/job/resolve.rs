//! Resolves a job ID or prefix to one job.

use nomadd_api::{Client, Request};
use nomadd_model::JobListStub;

use crate::failure::{Failure, program_name};
use crate::table::Table;
use crate::text;

/// A job, with an API client for its namespace.
#[derive(Debug)]
pub struct ResolvedJob {
    /// The job's id.
    pub id: String,
    /// An API client for the job's namespace.
    pub client: Client,
}

impl ResolvedJob {
    /// Returns the API path of the job or of a subresource: `api_path("")`, `api_path("/versions")`.
    pub fn api_path(&self, subpath: &str) -> String {
        format!("/v1/job/{}{subpath}", nomadd_api::encode_path_segment(&self.id))
    }
}

/// Resolves a prefix to one job. An exact ID takes precedence.
pub async fn job(client: &Client, prefix: &str) -> Result<ResolvedJob, Failure> {
    let Some(jobs) = list_if_allowed(client, Request::get("/v1/jobs"), prefix).await? else {
        return Ok(from_exact_id(client, prefix));
    };
    select(&jobs, prefix, client.namespace == "*").map(|job| from_stub(client, job))
}

/// Like [`job`], but only among periodic or parameterized jobs. `kind` names them in errors and `is_kind` selects them.
pub async fn parent_job(
    client: &Client,
    prefix: &str,
    kind: &str,
    is_kind: fn(&JobListStub) -> bool,
) -> Result<ResolvedJob, Failure> {
    // The exact ID sorts first, so the usual case does not list thousands of children.
    let Some(first_page) = list_if_allowed(client, Request::get("/v1/jobs").query("per_page", 1), prefix).await? else {
        return Ok(from_exact_id(client, prefix));
    };
    let is_exact = client.namespace != "*" && first_page.first().is_some_and(|job| *job.id == *prefix && is_kind(job));
    let mut jobs = if is_exact { first_page } else { list_by_prefix(client, prefix).await? };
    jobs.retain(is_kind);
    if jobs.is_empty() {
        return Err(Failure::new(format!("No {kind} job(s) with prefix or ID {prefix:?} found")));
    }
    select(&jobs, prefix, client.namespace == "*").map(|job| from_stub(client, job))
}

/// Lists the jobs with a prefix. Returns `None` if the token may not list jobs; it may still be allowed to use one by
/// its exact ID.
async fn list_if_allowed(client: &Client, request: Request, prefix: &str) -> Result<Option<Vec<JobListStub>>, Failure> {
    match client.call::<Option<Vec<JobListStub>>>(request.query("prefix", prefix)).await {
        Ok(response) => Ok(Some(response.value.unwrap_or_default())),
        Err(error) if error.status() == Some(403) && !prefix.is_empty() => Ok(None),
        Err(error) => Err(Failure::from_api_error("querying job prefix", &error)),
    }
}

fn from_exact_id(client: &Client, id: &str) -> ResolvedJob {
    ResolvedJob { id: id.to_owned(), client: client.clone() }
}

/// Lists the jobs whose IDs start with a prefix.
pub async fn list_by_prefix(client: &Client, prefix: &str) -> Result<Vec<JobListStub>, Failure> {
    let request = Request::get("/v1/jobs").query("prefix", prefix);
    let response = client.call::<Option<Vec<JobListStub>>>(request).await;
    response
        .map(|response| response.value.unwrap_or_default())
        .map_err(|error| Failure::from_api_error("querying job prefix", &error))
}

/// Converts a list entry into a resolved job.
pub fn from_stub(client: &Client, job: &JobListStub) -> ResolvedJob {
    let mut client = client.clone();
    if !job.namespace.is_empty() {
        client.namespace = job.namespace.to_string();
    }
    ResolvedJob { id: job.id.to_string(), client }
}

/// Selects the one job of a list that a prefix identifies.
pub fn select<'a>(jobs: &'a [JobListStub], prefix: &str, all_namespaces: bool) -> Result<&'a JobListStub, Failure> {
    let exact_matches = jobs.iter().filter(|job| &*job.id == prefix).count();
    match jobs {
        // An empty prefix would match the only job, which `job stop -yes "$JOB"` would then stop.
        _ if prefix.is_empty() => Err(Failure::new(format!(
            "The job's ID is empty: is a variable not set? '{} job status' lists the jobs",
            program_name()
        ))),
        [] => Err(Failure::new(format!("No job(s) with prefix or ID {prefix:?} found"))),
        [only] => Ok(only),
        [first, ..] if &*first.id == prefix && exact_matches == 1 => Ok(first),
        _ => Err(Failure::new(format!(
            "Prefix {prefix:?} matched multiple jobs\n\n{}",
            format_table(jobs, all_namespaces)
        ))),
    }
}

/// Formats jobs as a table.
pub fn format_table(jobs: &[JobListStub], all_namespaces: bool) -> String {
    let mut header = vec!["ID"];
    if all_namespaces {
        header.push("Namespace");
    }
    header.extend(["Type", "Priority", "Status", "Submit Date"]);
    let mut table = Table::new(&header);
    for job in jobs {
        let mut row = vec![job.id.to_string()];
        if all_namespaces {
            row.push(job.namespace.to_string());
        }
        row.extend([
            format_type(job),
            job.priority.to_string(),
            format_status(job),
            text::local_time(nomadd_model::Time(job.submit_time)),
        ]);
        table.add_row(row);
    }
    table.render()
}

fn format_type(job: &JobListStub) -> String {
    let mut kind = job.kind.to_string();
    if job.periodic {
        kind.push_str("/periodic");
    }
    if job.parameterized_job {
        kind.push_str("/parameterized");
    }
    kind
}

fn format_status(job: &JobListStub) -> String {
    if job.stop { format!("{} (stopped)", job.status) } else { job.status.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jobs(ids: &[&str]) -> Vec<JobListStub> {
        ids.iter().map(|id| JobListStub { id: (*id).into(), ..JobListStub::default() }).collect()
    }

    #[test]
    fn exact_id_takes_precedence_and_a_prefix_must_be_unique() {
        assert_eq!(&*select(&jobs(&["api", "api-two"]), "api", false).unwrap().id, "api");
        assert_eq!(&*select(&jobs(&["api-two"]), "api", false).unwrap().id, "api-two");
        let no_match = select(&[], "zzz", false).unwrap_err();
        assert_eq!(no_match.message, "No job(s) with prefix or ID \"zzz\" found");
        let ambiguous = select(&jobs(&["api-one", "api-two"]), "api", false).unwrap_err();
        assert!(
            ambiguous.message.starts_with("Prefix \"api\" matched multiple jobs\n\nID       Type     Priority"),
            "{}",
            ambiguous.message
        );
    }

    #[test]
    fn rejects_an_empty_id_even_with_a_single_job() {
        let failure = select(&jobs(&["api"]), "", false).unwrap_err();
        assert!(failure.message.starts_with("The job's ID is empty"), "{}", failure.message);
    }
}
