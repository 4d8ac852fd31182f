// The scheduler's explanation of what is wrong with a job, as `nomadctl job why` prints it.

import { type JobRef, encodeSegment, url } from "../api/client";
import { JOB_TOPICS, useQuery } from "../api/query";
import type { Explanation, List } from "../api/types";
import { printable } from "../lib/format";

export function useExplanations(job: JobRef | null): Explanation[] | undefined {
  const path = job && url(`/v1/why/job/${encodeSegment(job.ID)}`, { namespace: job.Namespace });
  // Changes of nodes and of other jobs alter the reasons too, which the interval covers.
  const { data } = useQuery<{ Explanations: List<Explanation> }>(path, {
    topics: JOB_TOPICS,
    job: job?.ID,
    interval: 5000,
  });
  return data && (data.Explanations ?? []);
}

/** Renders the spans that the agent puts between backticks as code. */
function TextWithCode({ text }: { text: string }) {
  return (
    <>
      {printable(text)
        .split("`")
        .map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part))}
    </>
  );
}

export function Explanations({ explanations }: { explanations: Explanation[] }) {
  return (
    <div class="explanations">
      {explanations.map((explanation, index) => (
        <div key={index}>
          <p>
            <strong>
              {explanation.Group && `${printable(explanation.Group)}: `}
              {printable(explanation.Summary)}
            </strong>
          </p>
          <ul>
            {explanation.Reasons?.map((reason) => (
              <li key={reason}>
                <TextWithCode text={reason} />
              </li>
            ))}
            {explanation.Suggestions?.map((suggestion) => (
              <li key={suggestion} class="suggestion">
                <TextWithCode text={suggestion} />
              </li>
            ))}
          </ul>
        </div>
      ))}
    </div>
  );
}
