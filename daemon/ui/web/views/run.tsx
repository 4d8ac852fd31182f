// Run a job: edit it, see its errors in place, review the plan, and submit exactly what was planned.

import { useEffect, useMemo, useState } from "preact/hooks";
import { ApiError, type JobRef, get, jobApi, messageOf, put, statusOf, token, url } from "../api/client";
import { useLiveQuery } from "../api/query";
import { useAccess } from "../api/session";
import type { Job, Plan, Submission } from "../api/types";
import { CliHint, Form, toast } from "../components/action";
import { Card, ErrorNotice, Header, QueryView, Notice, Status, Time } from "../components/basics";
import { DiffView, PlacementFailures } from "../components/diff";
import { Editor } from "../components/lazy";
import { NamespaceSelect } from "../components/table";
import { bytes, decodeText, epochMillis, plural, printable } from "../lib/format";
import { type Position, type Problem, syntaxProblems, validationProblems } from "../lib/problems";
import { links, navigate, pageUrl, useParam } from "../lib/router";
import { sleep } from "../lib/store";
import { variablesOf } from "./job/versions";

interface Draft {
  source: string;
  variables: string;
}

/** A job as the parser returns it, which is passed on unchanged. */
type ParsedJob = Record<string, unknown> & JobRef;
interface ValidationResult {
  job?: ParsedJob;
  problems: Problem[];
}

const VALIDATION_DELAY = 400;
const MAX_FILE_SIZE = 1 << 20;
const SOURCE_FILE = "input.hcl";

const EXAMPLE = `variable "greeting" {
  default = "hello"
}

job "hello" {
  group "hello" {
    count = 1

    task "greet" {
      driver = "raw_exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "while true; do echo \${var.greeting}; sleep 1; done"]
      }

      resources {
        cpu    = 50
        memory = 32
      }
    }
  }
}
`;

/** Unsubmitted text by the job that it edits. It is kept in memory only, since it may contain secrets. */
const drafts = new Map<string, Draft>();
token.subscribe(() => drafts.clear());

const isJson = (source: string) => source.trimStart().startsWith("{");

async function parse({ source, variables }: Draft, namespace: string, signal?: AbortSignal): Promise<ParsedJob> {
  let job: Partial<ParsedJob>;
  if (isJson(source)) {
    if (variables.trim())
      throw new ApiError(400, "A job in JSON takes no variables. Remove them, or write the job in HCL.");
    try {
      const json = JSON.parse(source) as Partial<ParsedJob>;
      job = (json.Job as Partial<ParsedJob> | undefined) ?? json;
    } catch (error) {
      const [, line, column] = /line (\d+) column (\d+)/.exec(messageOf(error)) ?? [];
      throw new ApiError(400, `${line ? `${SOURCE_FILE}:${line},${column ?? 1}: ` : ""}${messageOf(error)}`);
    }
  } else {
    job = await put(url("/v1/jobs/parse", { namespace }), { JobHCL: source, Variables: variables }, signal);
  }
  if (typeof job.ID !== "string" || !job.ID) throw new ApiError(400, "The job has no ID.");
  return { ...job, ID: job.ID, Namespace: job.Namespace || namespace };
}

async function validate(draft: Draft, namespace: string, signal?: AbortSignal): Promise<ValidationResult> {
  try {
    const job = await parse(draft, namespace, signal);
    const { Error: error } = await put<{ Error: string }>(
      url("/v1/validate/job", { namespace: job.Namespace }),
      { Job: job },
      signal,
    );
    return error ? { problems: validationProblems(error, draft.source) } : { job, problems: [] };
  } catch (error) {
    if (statusOf(error) !== 400) throw error;
    return { problems: syntaxProblems(messageOf(error)) };
  }
}

function PlanReview({
  job,
  plan,
  draft,
  onBack,
  onRun,
}: {
  job: ParsedJob;
  plan: Plan;
  draft: Draft;
  onBack: () => void;
  onRun: () => void;
}) {
  const preempted = plan.Annotations?.PreemptedAllocs ?? [];
  const run = async () => {
    const submission = {
      Source: draft.source,
      Variables: draft.variables,
      Format: isJson(draft.source) ? "json" : "hcl2",
    };
    await put(url("/v1/jobs", { namespace: job.Namespace }), {
      Job: job,
      Submission: submission,
      EnforceIndex: true,
      JobModifyIndex: plan.JobModifyIndex,
    }).catch((error: unknown) => {
      if (!/Enforcing job modify index/.test(messageOf(error))) throw error;
      throw new Error(
        `This job was modified after the plan was made, so nothing was submitted. Go back and plan again.\n${messageOf(error)}`,
      );
    });
    onRun();
    toast(`Submitted ${job.ID}`);
    navigate(links.job(job));
  };
  return (
    <Form submitLabel="Run" run={run} onCancel={onBack}>
      <PlacementFailures groups={plan.FailedTGAllocs} />
      {Object.keys(plan.FailedTGAllocs ?? {}).length === 0 && (
        <Notice tone="good">
          The cluster has capacity for this job.
          {epochMillis(plan.NextPeriodicLaunch) > 0 && (
            <>
              {" "}
              The next launch is <Time value={plan.NextPeriodicLaunch} />.
            </>
          )}
        </Notice>
      )}
      {preempted.length > 0 && (
        <Notice tone="warn">
          It preempts {plural(preempted.length, "allocation")} of{" "}
          {[...new Set(preempted.map((item) => item.JobID))].join(", ")}.
        </Notice>
      )}
      {plan.Dependencies?.filter((item) => item.State !== "met").map((item, index) => (
        <Notice key={index} tone="neutral">
          {item.Group || "The job"} will wait for {item.Name} to be {item.Condition}: {item.Description}
        </Notice>
      ))}
      {plan.Warnings && (
        <Notice tone="warn">
          <span class="lines">{printable(plan.Warnings.trim())}</span>
        </Notice>
      )}
      <Card title={`Plan for ${printable(job.ID)} in namespace ${job.Namespace}`}>
        <DiffView diff={plan.Diff} brief />
      </Card>
      <CliHint args={["job", "run", `-check-index=${plan.JobModifyIndex}`, "FILE"]} />
    </Form>
  );
}

function JobEditor({ initial, draftKey }: { initial: Draft; draftKey: string }) {
  const [draft, setDraft] = useState(drafts.get(draftKey) ?? initial);
  const [namespace, setNamespace] = useParam("namespace", "default");
  const [validation, setValidation] = useState<ValidationResult>();
  const [pendingPlan, setPendingPlan] = useState<{ job: ParsedJob; plan: Plan; draft: Draft }>();
  const [error, setError] = useState<unknown>();
  const [isPlanning, setPlanning] = useState(false);
  const [reveal, setReveal] = useState<{ source?: Position; variables?: Position }>({});
  const access = useAccess(validation?.job?.Namespace ?? namespace);

  const edit = (change: Partial<Draft>) =>
    setDraft((before) => {
      const after = { ...before, ...change };
      drafts.set(draftKey, after);
      return after;
    });
  useEffect(() => {
    const abort = new AbortController();
    void sleep(VALIDATION_DELAY, abort.signal)
      .then(() => validate(draft, namespace, abort.signal))
      .then(
        (result) => {
          if (!abort.signal.aborted) {
            setValidation(result);
            setError(undefined);
          }
        },
        (caught: unknown) => {
          if (!abort.signal.aborted) {
            setValidation(undefined);
            setError(caught);
          }
        },
      );
    return () => abort.abort();
  }, [draft, namespace]);

  const plan = async () => {
    setPlanning(true);
    try {
      const result = await validate(draft, namespace);
      setValidation(result);
      setError(undefined);
      if (result.job)
        setPendingPlan({
          job: result.job,
          draft,
          plan: await put<Plan>(jobApi(result.job, "/plan"), { Job: result.job, Diff: true }),
        });
    } catch (caught) {
      setError(caught);
    }
    setPlanning(false);
  };
  const open = async (input: HTMLInputElement) => {
    const file = input.files?.[0];
    if (!file) return;
    const source = file.size > MAX_FILE_SIZE ? undefined : decodeText(new Uint8Array(await file.arrayBuffer()));
    if (source !== undefined) edit({ source });
    else
      toast(
        file.size > MAX_FILE_SIZE
          ? `${file.name} is larger than ${bytes(MAX_FILE_SIZE)}.`
          : `${file.name} is not UTF-8 or UTF-16 text.`,
        true,
      );
    input.value = "";
  };
  const sourceProblems = useMemo(
    () => validation?.problems.filter((problem) => problem.file === SOURCE_FILE),
    [validation],
  );
  const variableProblems = useMemo(
    () => validation?.problems.filter((problem) => problem.file !== SOURCE_FILE),
    [validation],
  );
  const positionLink = ({ file, from }: Problem) =>
    from && (
      <button class="link" onClick={() => setReveal({ [file === SOURCE_FILE ? "source" : "variables"]: { ...from } })}>
        {file === SOURCE_FILE ? "Line" : "Variables, line"} {from.line}
      </button>
    );

  return (
    <>
      {pendingPlan && (
        <PlanReview {...pendingPlan} onBack={() => setPendingPlan(undefined)} onRun={() => drafts.delete(draftKey)} />
      )}
      <div class="job-editor" hidden={Boolean(pendingPlan)}>
        <Card
          title="Job"
          actions={
            <label class="button file-picker">
              Open a file
              <input type="file" onChange={(event) => void open(event.currentTarget)} />
            </label>
          }
        >
          <Editor
            label="Job source"
            size="large"
            value={draft.source}
            onChange={(source) => edit({ source })}
            problems={sourceProblems}
            reveal={reveal.source}
          />
        </Card>
        <div class="stack">
          <div class="row">
            <span class="grow">
              {validation &&
                (validation.job ? (
                  <Status value="valid" tone="good" />
                ) : (
                  <Status value={plural(validation.problems.length, "problem")} tone="bad" />
                ))}
            </span>
            <NamespaceSelect value={namespace} onChange={setNamespace} includeAll={false} />
            <button class="primary" disabled={isPlanning || !access.can("submit-job")} onClick={() => void plan()}>
              Plan
            </button>
          </div>
          {access.isLoaded && !access.can("submit-job") && (
            <Notice tone="neutral">Your token may not submit jobs in this namespace.</Notice>
          )}
          <ErrorNotice error={error} />
          {validation?.problems.map((problem, index) => (
            <Notice key={index} tone="bad">
              {positionLink(problem)} {printable(problem.message)}
            </Notice>
          ))}
          <Card title="Variables" actions={<code class="muted">name = "value"</code>}>
            <Editor
              label="Variables"
              size="small"
              value={draft.variables}
              onChange={(variables) => edit({ variables })}
              problems={variableProblems}
              reveal={reveal.variables}
            />
          </Card>
        </div>
      </div>
    </>
  );
}

/** The source of a job, or its JSON if it was submitted without one. */
async function loadDraft(job: JobRef, signal: AbortSignal): Promise<Draft & { version: number }> {
  const stored = await get<Job>(jobApi(job), signal);
  try {
    const submission = await get<Submission>(jobApi(job, "/submission", { version: stored.Version }), signal);
    return {
      source: submission.Source.replaceAll("\r\n", "\n"),
      variables: variablesOf(submission),
      version: stored.Version,
    };
  } catch (error) {
    if (statusOf(error) !== 404) throw error;
    return { source: JSON.stringify({ ...stored, Stop: false }, null, 2), variables: "", version: stored.Version };
  }
}

export function RunJob() {
  const [id] = useParam("job");
  const [namespace] = useParam("namespace", "default");
  const [job] = useState({ ID: id, Namespace: namespace });
  const stored = useLiveQuery(id ? `draft ${jobApi(job)}` : null, (signal) => loadDraft(job, signal), {
    uncached: true,
  });
  // A draft belongs to the version that it began with, so that a later visit does not undo a newer submission.
  const [initialDraft, setInitialDraft] = useState(stored.data);
  if (!initialDraft && stored.data) setInitialDraft(stored.data);
  if (!id)
    return (
      <>
        <Header title="Run a job" breadcrumbs={[["Jobs", pageUrl("jobs")]]} />
        <JobEditor initial={{ source: EXAMPLE, variables: "" }} draftKey="" />
      </>
    );
  return (
    <>
      <Header
        title={`Edit ${id}`}
        breadcrumbs={[
          ["Jobs", pageUrl("jobs")],
          [id, links.job(job)],
        ]}
      />
      <QueryView query={initialDraft ? { data: initialDraft } : stored} subject="this job">
        {(draft) => <JobEditor initial={draft} draftKey={jobApi(job, "", { version: draft.version })} />}
      </QueryView>
    </>
  );
}
