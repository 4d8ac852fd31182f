// A job's versions with their diffs, and its source as it was submitted.

import { jobApi, put, statusOf, url } from "../../api/client";
import { useQuery } from "../../api/query";
import { useAccess } from "../../api/session";
import type { Diff, Job, List, Submission } from "../../api/types";
import { Action, CopyButton, namespaceFlag } from "../../components/action";
import { Card, QueryView, Select, Status, Tag, Time } from "../../components/basics";
import { DiffView } from "../../components/diff";
import { Editor } from "../../components/lazy";
import { entries } from "../../lib/format";
import { links, useParam } from "../../lib/router";

export function Versions({ job }: { job: Job }) {
  const query = useQuery<{ Versions: List<Job>; Diffs: List<Diff> }>(jobApi(job, "/versions", { diffs: true }), {
    topics: ["Job", "Deployment"],
    job: job.ID,
  });
  const canRevert = useAccess(job.Namespace).can("submit-job");
  const title = (version: Job) => (
    <>
      Version {version.Version}
      {version.Version === job.Version && <Status value="current" tone="busy" />}
      {version.Stable && <Status value="stable" tone="good" />}
      {version.VersionTag && <Tag>{version.VersionTag.Name}</Tag>}
      <span class="muted">
        <Time value={version.SubmitTime} />
      </span>
    </>
  );
  const actions = ({ Version: version }: Job) => (
    <>
      <a class="button" href={url(links.job(job, "definition"), { version })}>
        Source
      </a>
      {canRevert && version !== job.Version && (
        <Action
          label="Revert"
          dialogTitle={`Revert ${job.ID} to version ${version}?`}
          successMessage={`Reverted to version ${version}`}
          cli={["job", "revert", namespaceFlag(job.Namespace), job.ID, String(version)]}
          run={() =>
            put(jobApi(job, "/revert"), { JobID: job.ID, JobVersion: version, EnforcePriorVersion: job.Version })
          }
        >
          <p>It is submitted again as a new version, and rolled out like any update.</p>
        </Action>
      )}
    </>
  );
  return (
    <QueryView query={query} subject="versions">
      {({ Versions, Diffs }) =>
        Versions?.map((version, index) => (
          <Card key={version.Version} title={title(version)} actions={actions(version)}>
            {Diffs?.[index] ? (
              <DiffView diff={Diffs[index]} />
            ) : (
              <p class="body muted">{version.Version === 0 ? "The first version." : "The oldest retained version."}</p>
            )}
          </Card>
        ))
      }
    </QueryView>
  );
}

/** The variables of a submission as one file, with the values of `-var` flags in place of those that they overrode. */
export function variablesOf({ Variables, VariableFlags }: Submission): string {
  const flags = entries(VariableFlags);
  const isOverridden = (line: string) =>
    flags.some(([name]) => line.split("=")[0]?.trimEnd() === name && !/[[{(]\s*$|<</.test(line));
  // A flag's value is an expression for lists and maps, and plain text for all other types.
  const expression = (value: string) =>
    /^[[{]/.test(value) ? value : JSON.stringify(value).replace(/([$%])\{/g, "$1$1{");
  return [
    ...Variables.split("\n").filter((line) => !isOverridden(line)),
    ...flags.map(([name, value]) => `${name} = ${expression(value)}`),
  ]
    .join("\n")
    .trim();
}

export function Source({ job }: { job: Job }) {
  const [version] = useParam("version", String(job.Version));
  const [format, setFormat] = useParam("format", "source");
  const isCurrent = version === String(job.Version);
  const submission = useQuery<Submission>(jobApi(job, "/submission", { version }));
  const versions = useQuery<{ Versions: List<Job> }>(isCurrent ? null : jobApi(job, "/versions")).data;
  const stored = isCurrent ? job : versions?.Versions?.find((other) => String(other.Version) === version);
  const isMissing = statusOf(submission.error) === 404;
  const card = (text: string) => (
    <Card
      title={`Version ${version}`}
      actions={
        <>
          {isMissing ? (
            <span class="muted">Submitted without its source</span>
          ) : (
            <Select
              label="Format"
              value={format}
              onChange={setFormat}
              options={[
                ["source", "As submitted"],
                ["json", "As stored (JSON)"],
              ]}
            />
          )}
          <CopyButton text={text} />
        </>
      }
    >
      <Editor label="Job source" value={text} />
    </Card>
  );
  if (stored && (isMissing || format === "json")) return card(JSON.stringify(stored, null, 2));
  return (
    <QueryView query={submission} subject="this version">
      {(found) => (
        <>
          {card(found.Source.replaceAll("\r\n", "\n"))}
          {variablesOf(found) && (
            <Card title="Variables">
              <Editor label="Variables" value={variablesOf(found)} />
            </Card>
          )}
        </>
      )}
    </QueryView>
  );
}
