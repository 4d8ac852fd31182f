// ACL policies, and the editor for their rules.

import { useMemo, useState } from "preact/hooks";
import { get, messageOf, put, remove, encodeSegment, statusOf } from "../../api/client";
import { useList, useQuery } from "../../api/query";
import type { List, Policy } from "../../api/types";
import { Action, Form, field, toast } from "../../components/action";
import { Card, Checkbox, CheckboxGroup, Empty, Field, Header, QueryView } from "../../components/basics";
import { Editor } from "../../components/lazy";
import { Table } from "../../components/table";
import { printable } from "../../lib/format";
import { positionedProblems } from "../../lib/problems";
import { navigate, pageUrl } from "../../lib/router";

/** ACL objects have no events. */
export const ACL_WATCH = { interval: 5000 };

const EXAMPLE = `namespace "default" {
  policy = "read"
}

node {
  policy = "read"
}
`;

const policyApi = (name: string) => `/v1/acl/policy/${encodeSegment(name)}`;
/** The parameter distinguishes a policy that is named "new" from the page that creates one. */
const policyLink = (name: string) =>
  pageUrl(`administration/policies/${encodeSegment(name)}`, { existing: name === "new" || null });
const listLink = () => pageUrl("administration/policies");

export const PolicyLinks = ({ names }: { names: List<string> }) => (
  <span class="badges">
    {names?.map((name) => (
      <a key={name} class="tag" href={policyLink(name)}>
        {name}
      </a>
    ))}
  </span>
);

/** Checkboxes named `policy`. Selected policies that do not exist are listed too, so that saving does not drop them. */
export function PolicyCheckboxes({ selected = [] }: { selected?: string[] }) {
  const existing = useList<Policy>("/v1/acl/policies").data?.map((policy) => policy.Name) ?? [];
  const names = [...new Set([...existing, ...selected])];
  return (
    <CheckboxGroup label="Policies">
      {names.map((name) => (
        <Checkbox key={name} name="policy" value={name} checked={selected.includes(name)}>
          {name}
        </Checkbox>
      ))}
      {names.length === 0 && <span class="muted">There are none yet.</span>}
    </CheckboxGroup>
  );
}

export function Policies() {
  return (
    <Card
      title="Policies"
      actions={
        <a class="button primary" href={pageUrl("administration/policies/new")}>
          New policy
        </a>
      }
    >
      <QueryView query={useList<Policy>("/v1/acl/policies", ACL_WATCH)} subject="policies">
        {(rows) => (
          <Table
            rows={rows}
            rowKey={(row) => row.Name}
            empty={
              <Empty title="No policies yet">
                One named <code>anonymous</code> applies to requests without a token.
              </Empty>
            }
            columns={[
              [
                "Policy",
                (row) => (
                  <a class="name" href={policyLink(row.Name)}>
                    {row.Name}
                  </a>
                ),
                "text",
              ],
              ["Description", (row) => printable(row.Description), "text"],
            ]}
          />
        )}
      </QueryView>
    </Card>
  );
}

function PolicyEditor({ policy }: { policy?: Policy }) {
  const [rules, setRules] = useState(policy?.Rules ?? EXAMPLE);
  const [saveError, setSaveError] = useState("");
  const problems = useMemo(() => positionedProblems(saveError), [saveError]);
  const save = async (form: FormData) => {
    const name = policy?.Name ?? field(form, "name");
    // The API would silently replace a policy of the same name.
    const exists =
      !policy &&
      (await get(policyApi(name)).then(
        () => true,
        (error: unknown) => {
          if (statusOf(error) !== 404) throw error;
          return false;
        },
      ));
    if (exists) throw new Error(`A policy named ${name} exists already.`);
    await put(policyApi(name), {
      Name: name,
      Description: field(form, "description"),
      Rules: rules,
      JobACL: policy?.JobACL,
    }).catch((error: unknown) => {
      setSaveError(messageOf(error));
      throw error;
    });
    toast(`Saved ${name}`);
    navigate(listLink());
  };
  return (
    <Form submitLabel="Save" run={save} onCancel={() => navigate(listLink())}>
      <div class="columns">
        {!policy && (
          <Field label="Name">
            <input name="name" required maxLength={128} autocapitalize="off" />
          </Field>
        )}
        <Field label="Description">
          <input name="description" maxLength={256} defaultValue={policy?.Description} />
        </Field>
      </div>
      <Card
        title="Rules"
        actions={
          policy?.JobACL?.Namespace && (
            <span class="muted">
              Attached to {policy.JobACL.JobID || "every job"} in {policy.JobACL.Namespace}
            </span>
          )
        }
      >
        <Editor
          label="Rules"
          size="small"
          value={rules}
          problems={problems}
          onChange={(text) => {
            setRules(text);
            setSaveError("");
          }}
        />
      </Card>
    </Form>
  );
}

/** An empty name creates a policy. */
export function PolicyPage({ name }: { name: string }) {
  const query = useQuery<Policy>(name ? policyApi(name) : null, { uncached: true });
  const destroy = async () => {
    await remove(policyApi(name));
    navigate(listLink());
  };
  return (
    <>
      <Header title={name || "New policy"} breadcrumbs={[["Policies", listLink()]]}>
        {query.data && (
          <Action
            label="Delete"
            kind="danger"
            dialogTitle={`Delete the policy ${name}?`}
            successMessage={`Deleted ${name}`}
            run={destroy}
            cli={["acl", "policy", "delete", name]}
          >
            <p>Tokens and roles that name it lose its permissions at once.</p>
          </Action>
        )}
      </Header>
      {name ? (
        <QueryView query={query} subject="this policy">
          {(policy) => <PolicyEditor policy={policy} />}
        </QueryView>
      ) : (
        <PolicyEditor />
      )}
    </>
  );
}
