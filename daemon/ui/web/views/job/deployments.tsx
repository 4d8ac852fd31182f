// Deployments with their progress, and promote, pause and fail.

import { jobApi, put, url } from "../../api/client";
import { useList } from "../../api/query";
import { useAccess } from "../../api/session";
import type { Deployment, DeploymentGroup, Job } from "../../api/types";
import { Action, namespaceFlag } from "../../components/action";
import { Bar, Card, Empty, QueryView, Status, Time } from "../../components/basics";
import { usePaged } from "../../components/table";
import { entries, epochMillis, printable, shortId, values } from "../../lib/format";
import { awaitsPromotion, isActive, unpromotedGroups } from "../../lib/status";

function GroupProgress({ name, group, active }: { name: string; group: DeploymentGroup; active: boolean }) {
  const starting = Math.max(0, group.PlacedAllocs - group.HealthyAllocs - group.UnhealthyAllocs);
  const text = [
    `${group.HealthyAllocs} of ${group.DesiredTotal} healthy`,
    active && starting > 0 && `${starting} starting`,
    group.UnhealthyAllocs > 0 && `${group.UnhealthyAllocs} unhealthy`,
    group.DesiredCanaries > 0 &&
      (group.Promoted
        ? "promoted"
        : `${group.PlacedCanaries?.length ?? 0} of ${group.DesiredCanaries} canaries placed`),
  ]
    .filter(Boolean)
    .join(", ");
  const hasDeadline = active && epochMillis(group.RequireProgressBy) > Date.now() && starting > 0;
  return (
    <div class="progress">
      <div class="row">
        <strong class="grow">{printable(name)}</strong>
        <span class="muted">
          {text}
          {hasDeadline && (
            <>
              ; deadline <Time value={group.RequireProgressBy} />
            </>
          )}
        </span>
      </div>
      <Bar
        parts={[
          ["good", group.HealthyAllocs],
          ["busy", active ? starting : 0],
          ["bad", group.UnhealthyAllocs],
        ]}
        max={group.DesiredTotal}
        label={text}
      />
    </div>
  );
}

function Controls({ deployment }: { deployment: Deployment }) {
  const { ID: id, Namespace: namespace } = deployment;
  const update = (verb: string, body: object = {}) =>
    put(url(`/v1/deployment/${verb}/${id}`, { namespace }), { DeploymentID: id, ...body });
  const cli = (verb: string) => ["deployment", verb, namespaceFlag(namespace), shortId(id)];
  const isPaused = deployment.Status === "paused";
  const canaries = unpromotedGroups(deployment);
  return (
    <>
      {canaries.length > 0 && (
        <Action
          label="Promote"
          kind="primary"
          disabled={canaries.some((group) => group.HealthyAllocs < group.DesiredCanaries)}
          dialogTitle={`Promote version ${deployment.JobVersion}?`}
          successMessage="Promoted the canaries"
          run={() => update("promote", { All: true })}
          cli={cli("promote")}
        >
          <p>The remaining allocations are replaced with this version.</p>
        </Action>
      )}
      <Action label={isPaused ? "Resume" : "Pause"} run={() => update("pause", { Pause: !isPaused })} />
      <Action
        label="Fail"
        kind="danger"
        dialogTitle="Fail this deployment?"
        successMessage="Failed the deployment"
        run={() => update("fail")}
        cli={cli("fail")}
      >
        <p>
          {values(deployment.TaskGroups).some((group) => group.AutoRevert)
            ? "The job reverts to its last stable version, if it has one."
            : "The rollout stops where it is. The job does not revert."}
        </p>
      </Action>
    </>
  );
}

export function DeploymentCard({ deployment }: { deployment: Deployment }) {
  const active = isActive(deployment);
  const canWrite = useAccess(deployment.Namespace).can("submit-job");
  const status = awaitsPromotion(deployment) ? (
    <Status value="needs promotion" tone="busy" />
  ) : (
    <Status value={deployment.Status === "running" ? "deploying" : deployment.Status} />
  );
  return (
    <Card
      title={
        <>
          Deployment of version {deployment.JobVersion} {status}
        </>
      }
      actions={active && canWrite && <Controls deployment={deployment} />}
    >
      <div class="body">
        {entries(deployment.TaskGroups).map(([name, group]) => (
          <GroupProgress key={name} name={name} group={group} active={active} />
        ))}
        <p class="muted">
          {deployment.StatusDescription} · <span class="mono">{shortId(deployment.ID)}</span> · started{" "}
          <Time value={deployment.CreateTime} />
        </p>
      </div>
    </Card>
  );
}

export function Deployments({ job }: { job: Job }) {
  const query = useList<Deployment>(jobApi(job, "/deployments"), { topics: ["Deployment", "Allocation"], job: job.ID });
  const { pageItems, pager } = usePaged(
    [...(query.data ?? [])].sort((a, b) => b.CreateIndex - a.CreateIndex),
    10,
  );
  return (
    <QueryView query={query} subject="deployments">
      {() =>
        pageItems.length === 0 ? (
          <Card>
            <Empty title="No deployments">
              Deployments come from the job's update block, and finished ones are garbage collected.
            </Empty>
          </Card>
        ) : (
          <>
            {pageItems.map((deployment) => (
              <DeploymentCard key={deployment.ID} deployment={deployment} />
            ))}
            {pager}
          </>
        )
      }
    </QueryView>
  );
}
