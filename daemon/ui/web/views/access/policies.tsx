// ACL policies, and the editor for their rules.

import { useMemo, useState } from "preact/hooks";
import { get, messageOf, put, remove, segment, statusOf } from "../../api/client";
import { useList, useQuery } from "../../api/query";
import type { List, Policy } from "../../api/types";
import { Action, Form, field, toast } from "../../components/action";
import { Card, Checkbox, Choices, Empty, Field, Header, Loaded } from "../../components/basics";
import { Editor } from "../../components/lazy";
import { Table } from "../../components/table";
import { printable } from "../../lib/format";
import { positionedProblems } from "../../lib/problems";
import { navigate, page } from "../../lib/router";

/** ACL objects have no events. */
export const ACL_WATCH = { every: 5000 };

const EXAMPLE = `namespace "default" {
  policy = "read"
}

node {
  policy = "read"
}
`;

const policyApi = (name: string) => `/v1/acl/policy/${segment(name)}`;
/** The parameter tells a policy that is named "new" from the page that creates one. */
const policyLink = (name: string) =>
  page(`administration/policies/${segment(name)}`, { existing: name === "new" || null });
const listLink = () => page("administration/policies");

export const PolicyLinks = ({ names }: { names: List<string> }) => (
  <span class="badges">
    {names?.map((name) => (
      <a key={name} class="tag" href={policyLink(name)}>
        {name}
      </a>
    ))}
  </span>
);

/** Checkboxes named `policy`. Chosen policies that do not exist are listed too, so that saving does not drop them. */
export function PolicyChoices({ chosen = [] }: { chosen?: string[] }) {
  const existing = useList<Policy>("/v1/acl/policies").data?.map((policy) => policy.Name) ?? [];
  const names = [...new Set([...existing, ...chosen])];
  return (
    <Choices label="Policies">
      {names.map((name) => (
        <Checkbox key={name} name="policy" value={name} checked={chosen.includes(name)}>
          {name}
        </Checkbox>
      ))}
      {names.length === 0 && <span class="muted">There are none yet.</span>}
    </Choices>
  );
}

export function Policies() {
  return (
    <Card
      title="Policies"
      actions={
        <a class="button primary" href={page("administration/policies/new")}>
          New policy
        </a>
      }
    >
      <Loaded query={useList<Policy>("/v1/acl/policies", ACL_WATCH)} what="policies">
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
      </Loaded>
    </Card>
  );
}

function PolicyEditor({ policy }: { policy?: Policy }) {
  const [rules, setRules] = useState(policy?.Rules ?? EXAMPLE);
  const [refusal, setRefusal] = useState("");
  const problems = useMemo(() => positionedProblems(refusal), [refusal]);
  const save = async (form: FormData) => {
    const name = policy?.Name ?? field(form, "name");
    // The API would replace a policy of the same name without a word.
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
      setRefusal(messageOf(error));
      throw error;
    });
    toast(`Saved ${name}`);
    navigate(listLink());
  };
  return (
    <Form submit="Save" run={save} onCancel={() => navigate(listLink())}>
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
            setRefusal("");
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
      <Header title={name || "New policy"} trail={[["Policies", listLink()]]}>
        {query.data && (
          <Action
            label="Delete"
            kind="danger"
            ask={`Delete the policy ${name}?`}
            done={`Deleted ${name}`}
            run={destroy}
            cli={["acl", "policy", "delete", name]}
          >
            <p>Tokens and roles that name it lose its permissions at once.</p>
          </Action>
        )}
      </Header>
      {name ? (
        <Loaded query={query} what="this policy">
          {(policy) => <PolicyEditor policy={policy} />}
        </Loaded>
      ) : (
        <PolicyEditor />
      )}
    </>
  );
}
