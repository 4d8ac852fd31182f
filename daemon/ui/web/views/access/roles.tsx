// ACL roles: named sets of policies.

import { put, remove } from "../../api/client";
import { useList } from "../../api/query";
import type { Role } from "../../api/types";
import { Action, field } from "../../components/action";
import { Card, Empty, Field, QueryView } from "../../components/basics";
import { Table } from "../../components/table";
import { compare, printable } from "../../lib/format";
import { ACL_WATCH, PolicyCheckboxes, PolicyLinks } from "./policies";

const policiesOf = (role?: Role) => role?.Policies?.map((policy) => policy.Name);

function SaveRole({ role }: { role?: Role }) {
  const save = (form: FormData) =>
    put(role ? `/v1/acl/role/${role.ID}` : "/v1/acl/role", {
      ID: role?.ID,
      Name: field(form, "name"),
      Description: field(form, "description"),
      Policies: form.getAll("policy").map((Name) => ({ Name })),
    });
  return (
    <Action
      label={role ? "Edit" : "New role"}
      submitLabel="Save"
      kind={role ? undefined : "primary"}
      dialogTitle={role ? `Edit ${role.Name}` : "New role"}
      successMessage="Saved the role"
      run={save}
    >
      <Field label="Name">
        <input name="name" required maxLength={128} autocapitalize="off" defaultValue={role?.Name} />
      </Field>
      <Field label="Description">
        <input name="description" maxLength={256} defaultValue={role?.Description} />
      </Field>
      <PolicyCheckboxes selected={policiesOf(role)} />
    </Action>
  );
}

export function Roles() {
  const actions = (role: Role) => (
    <span class="actions">
      <SaveRole role={role} />
      <Action
        label="Delete"
        kind="danger"
        dialogTitle={`Delete the role ${role.Name}?`}
        successMessage={`Deleted ${role.Name}`}
        run={() => remove(`/v1/acl/role/${role.ID}`)}
        cli={["acl", "role", "delete", role.ID]}
      >
        <p>Tokens that have it lose its permissions at once.</p>
      </Action>
    </span>
  );
  return (
    <Card title="Roles" actions={<SaveRole />}>
      <QueryView query={useList<Role>("/v1/acl/roles", ACL_WATCH)} subject="roles">
        {(rows) => (
          <Table
            rows={[...rows].sort((a, b) => compare(a.Name, b.Name))}
            rowKey={(row) => row.ID}
            empty={<Empty title="No roles yet">A role gives a name to a set of policies.</Empty>}
            columns={[
              [
                "Role",
                (row) => (
                  <>
                    <strong>{row.Name}</strong>
                    <small class="detail">{printable(row.Description)}</small>
                  </>
                ),
                "text",
              ],
              ["Policies", (row) => <PolicyLinks names={policiesOf(row)} />, "text"],
              ["", actions, "end"],
            ]}
          />
        )}
      </QueryView>
    </Card>
  );
}
