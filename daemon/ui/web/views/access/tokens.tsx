// ACL tokens. A secret is shown once, when its token is created.

import { useState } from "preact/hooks";
import { put, remove } from "../../api/client";
import { useList } from "../../api/query";
import type { Role, Token } from "../../api/types";
import { Action, CopyButton, field } from "../../components/action";
import { Card, Checkbox, CheckboxGroup, Field, QueryView, Notice, Status, Tag, Time } from "../../components/basics";
import { Table } from "../../components/table";
import { epochMillis, printable, shortId } from "../../lib/format";
import { ACL_WATCH, PolicyCheckboxes, PolicyLinks } from "./policies";

export function Expiry({ token }: { token: Token }) {
  const time = epochMillis(token.ExpirationTime);
  return !time ? <>never</> : time < Date.now() ? <Status value="expired" /> : <Time value={token.ExpirationTime} />;
}

function Permissions({ token }: { token?: Token }) {
  const [type, setType] = useState(token?.Type ?? "client");
  const existing = useList<Role>("/v1/acl/roles").data;
  const roles = existing ?? token?.Roles ?? [];
  return (
    <>
      <Field label="Type">
        <select name="type" value={type} onChange={(event) => setType(event.currentTarget.value)}>
          <option value="client">Client: what its policies and roles allow</option>
          <option value="management">Management: everything</option>
        </select>
      </Field>
      {type === "client" && <PolicyCheckboxes selected={token?.Policies ?? []} />}
      {type === "client" && roles.length > 0 && (
        <CheckboxGroup label="Roles">
          {roles.map((role) => (
            <Checkbox
              key={role.ID}
              name="role"
              value={role.ID}
              checked={token?.Roles?.some((link) => link.ID === role.ID)}
            >
              {role.Name}
            </Checkbox>
          ))}
        </CheckboxGroup>
      )}
    </>
  );
}

function SaveToken({ token, onCreated }: { token?: Token; onCreated?: (token: Token) => void }) {
  const save = async (form: FormData) => {
    const body = {
      Name: field(form, "name"),
      Type: field(form, "type"),
      Policies: form.getAll("policy"),
      Roles: form.getAll("role").map((ID) => ({ ID })),
    };
    if (token)
      await put(`/v1/acl/token/${token.AccessorID}`, {
        ...body,
        AccessorID: token.AccessorID,
        Global: token.Global,
        ExpirationTime: token.ExpirationTime,
      });
    else
      onCreated?.(
        await put<Token>("/v1/acl/token", {
          ...body,
          Global: form.has("global"),
          ExpirationTTL: field(form, "ttl").trim() || undefined,
        }),
      );
  };
  return (
    <Action
      label={token ? "Edit" : "New token"}
      submitLabel={token ? "Save" : "Create"}
      kind={token ? undefined : "primary"}
      dialogTitle={token ? `Edit ${token.Name}` : "New token"}
      successMessage={token && "Saved the token"}
      run={save}
    >
      <Field label="Name">
        <input name="name" maxLength={256} defaultValue={token?.Name} />
      </Field>
      <Permissions token={token} />
      {!token && (
        <Field label="Expires after" hint="Such as 30m or 8h. Leave it empty for a token that does not expire.">
          <input name="ttl" autocapitalize="off" />
        </Field>
      )}
      {!token && <Checkbox name="global">Valid in every region</Checkbox>}
    </Action>
  );
}

export function Tokens() {
  const [created, setCreated] = useState<Token>();
  const nameOf = (token: Token) => printable(token.Name || shortId(token.AccessorID));
  const actions = (token: Token) => (
    <span class="actions">
      <SaveToken token={token} />
      <Action
        label="Delete"
        kind="danger"
        dialogTitle={`Delete the token ${nameOf(token)}?`}
        successMessage="Deleted the token"
        run={() => remove(`/v1/acl/token/${token.AccessorID}`)}
        cli={["acl", "token", "delete", token.AccessorID]}
      >
        <p>
          Requests that use it are rejected at once, including yours if you are signed in with it. This cannot be
          undone.
        </p>
      </Action>
    </span>
  );
  const permissions = (token: Token) =>
    token.Type === "management" ? (
      <Status value="management" tone="warn" />
    ) : (
      <span class="badges">
        <PolicyLinks names={token.Policies} />
        {token.Roles?.map((role) => (
          <Tag key={role.ID}>role {role.Name}</Tag>
        ))}
      </span>
    );
  return (
    <>
      {created && (
        <Notice tone="good">
          <p>
            <strong>This is the secret of {nameOf(created)}.</strong> This page does not show it again.
          </p>
          <div class="row">
            <code class="secret">{created.SecretID}</code>
            <CopyButton text={created.SecretID ?? ""} />
            <button onClick={() => setCreated(undefined)}>Done</button>
          </div>
        </Notice>
      )}
      <Card title="Tokens" actions={<SaveToken onCreated={setCreated} />}>
        <QueryView query={useList<Token>("/v1/acl/tokens", ACL_WATCH)} subject="tokens">
          {(rows) => (
            <Table
              rows={[...rows].sort((a, b) => epochMillis(b.CreateTime) - epochMillis(a.CreateTime))}
              rowKey={(row) => row.AccessorID}
              empty="No tokens"
              columns={[
                [
                  "Token",
                  (row) => (
                    <>
                      <strong>{nameOf(row)}</strong>
                      <small class="detail mono">{shortId(row.AccessorID)}</small>
                    </>
                  ),
                  "text",
                ],
                ["Permissions", permissions, "desktop-only text"],
                ["Created", (row) => <Time value={row.CreateTime} />, "desktop-only"],
                ["Expires", (row) => <Expiry token={row} />, "desktop-only"],
                ["", actions, "end"],
              ]}
            />
          )}
        </QueryView>
      </Card>
    </>
  );
}
