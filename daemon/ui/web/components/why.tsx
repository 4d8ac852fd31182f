// The scheduler's explanation of what is wrong with a job, as `nomadctl job why` prints it.

import { type JobRef, segment, url } from "../api/client";
import { JOB_TOPICS, useQuery } from "../api/query";
import type { Explanation, List } from "../api/types";
import { printable } from "../lib/format";

export function useWhy(job: JobRef | null): Explanation[] | undefined {
  const path = job && url(`/v1/why/job/${segment(job.ID)}`, { namespace: job.Namespace });
  // Changes of nodes and of other jobs alter the reasons too, which the interval covers.
  const { data } = useQuery<{ Explanations: List<Explanation> }>(path, {
    topics: JOB_TOPICS,
    job: job?.ID,
    every: 5000,
  });
  return data && (data.Explanations ?? []);
}

/** Sets the commands in a sentence, which the agent puts between backticks, as code. */
function Sentence({ text }: { text: string }) {
  return (
    <>
      {printable(text)
        .split("`")
        .map((part, at) => (at % 2 ? <code key={at}>{part}</code> : part))}
    </>
  );
}

export function Explanations({ of }: { of: Explanation[] }) {
  return (
    <div class="why">
      {of.map((explanation, at) => (
        <div key={at}>
          <p>
            <strong>
              {explanation.Group && `${printable(explanation.Group)}: `}
              {printable(explanation.Summary)}
            </strong>
          </p>
          <ul>
            {explanation.Reasons?.map((reason) => (
              <li key={reason}>
                <Sentence text={reason} />
              </li>
            ))}
            {explanation.Suggestions?.map((suggestion) => (
              <li key={suggestion} class="suggestion">
                <Sentence text={suggestion} />
              </li>
            ))}
          </ul>
        </div>
      ))}
    </div>
  );
}
