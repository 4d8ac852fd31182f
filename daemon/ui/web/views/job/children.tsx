// The jobs that a periodic or parameterized job launches, and the actions that launch one.

import { ApiError, jobApi, filterLiteral, put, url } from "../../api/client";
import { JOB_TOPICS, useList } from "../../api/query";
import type { Job, JobStub } from "../../api/types";
import { Action, field, namespaceFlag, toast } from "../../components/action";
import { Card, Empty, Field, QueryView } from "../../components/basics";
import { encodeBase64, bytes } from "../../lib/format";
import { JobTable } from "../jobs";

/** The agent's limit. Checking it here avoids reading a huge file only to have it rejected. */
const MAX_PAYLOAD = 16 << 10;

export const hasChildren = (job: Job) => Boolean(job.Periodic) || (Boolean(job.ParameterizedJob) && !job.Dispatched);

export function Children({ job }: { job: Job }) {
  const path = url("/v1/jobs", {
    namespace: job.Namespace,
    prefix: `${job.ID}/`,
    filter: `ParentID == ${filterLiteral(job.ID)}`,
  });
  const query = useList<JobStub>(path, { topics: JOB_TOPICS, job: job.ID });
  const empty = (
    <Empty title="No launches yet">They appear here as they {job.Periodic ? "come due" : "are dispatched"}.</Empty>
  );
  return (
    <Card title="Launches">
      <QueryView query={query} subject="launches">
        {(rows) => <JobTable jobs={[...rows].sort((a, b) => b.SubmitTime - a.SubmitTime)} empty={empty} />}
      </QueryView>
    </Card>
  );
}

export const ForceAction = ({ job }: { job: Job }) => (
  <Action
    label="Launch now"
    kind="primary"
    dialogTitle={`Launch ${job.ID} now?`}
    successMessage="Launched"
    run={() => put(jobApi(job, "/periodic/force"))}
    cli={["job", "periodic", "force", namespaceFlag(job.Namespace), job.ID]}
  >
    <p>One child job starts outside the schedule.</p>
  </Action>
);

async function payloadOf(form: FormData): Promise<string | undefined> {
  const [text, file] = [field(form, "payload"), form.get("file")];
  const hasFile = file instanceof File && file.name !== "";
  if (hasFile && text) throw new ApiError(400, "Give the payload as text or as a file, not both.");
  const payload = hasFile ? file : new Blob([text]);
  if (payload.size > MAX_PAYLOAD)
    throw new ApiError(400, `The payload has ${bytes(payload.size)}; the limit is ${bytes(MAX_PAYLOAD)}.`);
  return payload.size ? encodeBase64(new Uint8Array(await payload.arrayBuffer())) : undefined;
}

export function DispatchAction({ job }: { job: Job }) {
  const required = job.ParameterizedJob?.MetaRequired ?? [];
  const keys = [...required, ...(job.ParameterizedJob?.MetaOptional ?? [])];
  const mode = job.ParameterizedJob?.Payload;
  const dispatch = async (form: FormData) => {
    const meta = keys.map((key) => [key, field(form, `meta.${key}`)] as const).filter(([, value]) => value);
    const response = await put<{ DispatchedJobID: string }>(jobApi(job, "/dispatch"), {
      JobID: job.ID,
      Meta: Object.fromEntries(meta),
      Payload: await payloadOf(form),
    });
    toast(`Dispatched ${response.DispatchedJobID}`);
  };
  return (
    <Action
      label="Dispatch"
      kind="primary"
      dialogTitle={`Dispatch ${job.ID}`}
      run={dispatch}
      cli={[
        "job",
        "dispatch",
        namespaceFlag(job.Namespace),
        ...required.map((key) => `-meta=${key}=VALUE`),
        job.ID,
        mode === "required" && "FILE",
      ]}
    >
      {keys.map((key) => (
        <Field key={key} label={required.includes(key) ? key : `${key} (optional)`}>
          <input name={`meta.${key}`} required={required.includes(key)} placeholder={job.Meta?.[key]} />
        </Field>
      ))}
      {mode !== "forbidden" && (
        <>
          <Field label={mode === "required" ? "Payload" : "Payload (optional)"}>
            <textarea name="payload" rows={3} />
          </Field>
          <Field label="Or from a file">
            <input name="file" type="file" />
          </Field>
        </>
      )}
    </Action>
  );
}
