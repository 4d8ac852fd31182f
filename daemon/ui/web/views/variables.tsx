// Variables. Values are not in the document until the user reveals them, and writes use check-and-set.

import { useState } from "preact/hooks";
import { ApiError, type Params, put, remove, statusOf, url } from "../api/client";
import { useList, useQuery } from "../api/query";
import { useAccess } from "../api/session";
import type { Variable, VariableStub } from "../api/types";
import { Action, CopyButton, Form, field, namespaceFlag, toast } from "../components/action";
import { Card, Empty, Field, Header, QueryView, Search, Tag, Time } from "../components/basics";
import { NamespaceSelect, Table } from "../components/table";
import { entries, includes, printable } from "../lib/format";
import { encodePath, links, navigate, pageUrl, useParam } from "../lib/router";

const WATCH = { topics: ["Variable"], uncached: true };
const MASK = "••••••••";
const breadcrumbs = (): [string, string][] => [["Variables", pageUrl("variables")]];
const variableApi = (path: string, namespace: string, params: Params = {}) =>
  url(`/v1/var/${encodePath(path)}`, { namespace, ...params });

/** Replaces the 409 response, whose body is the other version with its secrets. */
const explainConflict = (message: string) => (error: unknown) => {
  throw statusOf(error) === 409 ? new ApiError(409, message) : error;
};

export function Variables({ prefix }: { prefix: string }) {
  const [namespace, setNamespace] = useParam("namespace", "*");
  const [search, setSearch] = useParam("search");
  const query = useList<VariableStub>(url("/v1/vars", { namespace, prefix }), { topics: ["Variable"] });
  const canWrite = useAccess(namespace).has("Variables", "write");
  return (
    <>
      <Header title={prefix || "Variables"} breadcrumbs={prefix ? breadcrumbs() : []}>
        {canWrite && (
          <a
            class="button primary"
            href={pageUrl("variables/new", { namespace: namespace === "*" ? null : namespace })}
          >
            New variable
          </a>
        )}
      </Header>
      <div class="toolbar">
        <Search label="Search paths" value={search} onChange={setSearch} />
        <NamespaceSelect value={namespace} onChange={setNamespace} />
      </div>
      <Card>
        <QueryView query={query} subject="variables">
          {(rows) => (
            <Table
              rows={rows.filter((row) => includes(search, row.Path))}
              rowKey={(row) => `${row.Namespace}/${row.Path}`}
              empty={
                search ? (
                  "No variable matches"
                ) : (
                  <Empty title="No variables yet">
                    The tasks of a job can read the one at <code>nomad/jobs/JOB</code> in their templates.
                  </Empty>
                )
              }
              columns={[
                ["Path", (row) => <a href={links.variable(row.Path, row.Namespace)}>{row.Path}</a>, "mono text"],
                ["Namespace", (row) => row.Namespace, "desktop-only"],
                ["Modified", (row) => <Time value={row.ModifyTime} />],
              ]}
            />
          )}
        </QueryView>
      </Card>
    </>
  );
}

interface Item {
  id: number;
  key: string;
  value: string;
  isShown: boolean;
}

/** Edits the variable as it was when the editor opened, or a new one. */
function VariableEditor({
  variable,
  namespace,
  onDone,
}: {
  variable?: Variable;
  namespace: string;
  onDone: (path?: string) => void;
}) {
  const [original] = useState(variable);
  const [items, setItems] = useState<Item[]>(() =>
    original
      ? entries(original.Items).map(([key, value], id) => ({ id, key, value, isShown: false }))
      : [{ id: 0, key: "", value: "", isShown: true }],
  );
  const change = (item: Item, to: Partial<Item>) =>
    setItems((before) => before.map((other) => (other.id === item.id ? { ...other, ...to } : other)));
  const add = () =>
    setItems([...items, { id: Math.max(0, ...items.map((item) => item.id)) + 1, key: "", value: "", isShown: true }]);
  const save = async (form: FormData) => {
    const path =
      original?.Path ??
      field(form, "path")
        .trim()
        .replace(/^\/+|\/+$/g, "");
    if (!/^[\w~/-]{1,128}$/.test(path))
      throw new Error("A path has 1 to 128 letters, digits and the characters - _ ~ /.");
    const duplicate = items.find((item, index) => items.findIndex((other) => other.key === item.key) !== index);
    if (duplicate) throw new Error(`The key ${duplicate.key} appears twice.`);
    const body = {
      Path: path,
      Namespace: namespace,
      Items: Object.fromEntries(items.map((item) => [item.key, item.value])),
    };
    await put(variableApi(path, namespace, { cas: original?.ModifyIndex ?? 0 }), body).catch(
      explainConflict(
        original
          ? "This variable was changed or locked after you began to edit it, so nothing was saved. Cancel to see its current values."
          : "A variable with this path exists already.",
      ),
    );
    toast(`Saved ${path}`);
    onDone(path);
  };
  return (
    <Card>
      <div class="body">
        <Form submitLabel="Save" run={save} onCancel={() => onDone()}>
          {!original && (
            <Field label="Path" hint="The tasks of a job can read nomad/jobs/JOB without a policy.">
              <input class="mono" name="path" required autocapitalize="off" />
            </Field>
          )}
          {items.map((item, index) => (
            <div key={item.id} class="item">
              <input
                class="mono"
                aria-label={`Key ${index + 1}`}
                placeholder="key"
                required
                autocapitalize="off"
                value={item.key}
                onInput={(event) => change(item, { key: event.currentTarget.value })}
              />
              {item.isShown ? (
                <textarea
                  class="mono"
                  aria-label={`Value ${index + 1}`}
                  placeholder="value"
                  spellcheck={false}
                  rows={Math.min(8, item.value.split("\n").length)}
                  value={item.value}
                  onInput={(event) => change(item, { value: event.currentTarget.value })}
                />
              ) : (
                <button
                  type="button"
                  aria-label={`Show and edit ${item.key}`}
                  onClick={() => change(item, { isShown: true })}
                >
                  {MASK} Show and edit
                </button>
              )}
              <button
                type="button"
                aria-label={`Remove ${item.key || "this item"}`}
                disabled={items.length === 1}
                onClick={() => setItems(items.filter((other) => other !== item))}
              >
                Remove
              </button>
            </div>
          ))}
          <div>
            <button type="button" onClick={add}>
              Add an item
            </button>
          </div>
        </Form>
      </div>
    </Card>
  );
}

export function NewVariable() {
  const [namespace, setNamespace] = useParam("namespace", "default");
  return (
    <>
      <Header title="New variable" breadcrumbs={breadcrumbs()}>
        <NamespaceSelect value={namespace} onChange={setNamespace} includeAll={false} />
      </Header>
      <VariableEditor
        namespace={namespace}
        onDone={(path) => navigate(path ? links.variable(path, namespace) : pageUrl("variables"))}
      />
    </>
  );
}

export function VariablePage({ path, namespace }: { path: string; namespace: string }) {
  const query = useQuery<Variable>(variableApi(path, namespace), WATCH);
  const canWrite = useAccess(namespace).has("Variables", "write");
  const [editedVariable, setEditedVariable] = useState<Variable>();
  const [revealedKeys, setRevealedKeys] = useState<string[]>([]);
  const destroy = async () => {
    await remove(variableApi(path, namespace, { cas: query.data?.ModifyIndex })).catch(
      explainConflict("This variable is locked or has just been changed, so it was not deleted."),
    );
    navigate(pageUrl("variables"));
  };
  const controls = ([key, value]: [string, string]) => (
    <span class="actions">
      <button
        aria-label={`${revealedKeys.includes(key) ? "Hide" : "Show"} ${key}`}
        onClick={() =>
          setRevealedKeys(
            revealedKeys.includes(key) ? revealedKeys.filter((other) => other !== key) : [...revealedKeys, key],
          )
        }
      >
        {revealedKeys.includes(key) ? "Hide" : "Show"}
      </button>
      <CopyButton text={value} />
    </span>
  );
  return (
    <>
      <Header title={path} breadcrumbs={breadcrumbs()} badges={namespace !== "default" && <Tag>{namespace}</Tag>}>
        {query.data && canWrite && !editedVariable && (
          <>
            <button onClick={() => setEditedVariable(query.data)}>Edit</button>
            <Action
              label="Delete"
              kind="danger"
              dialogTitle={`Delete ${path}?`}
              successMessage={`Deleted ${path}`}
              run={destroy}
              cli={["var", "purge", namespaceFlag(namespace), path]}
            >
              <p>Templates that read it lose its values. This cannot be undone.</p>
            </Action>
          </>
        )}
      </Header>
      {editedVariable ? (
        <VariableEditor variable={editedVariable} namespace={namespace} onDone={() => setEditedVariable(undefined)} />
      ) : (
        <QueryView query={query} subject="this variable">
          {(variable) => (
            <Card
              title="Items"
              actions={
                <span class="muted">
                  modified <Time value={variable.ModifyTime} />
                </span>
              }
            >
              <Table
                rows={entries(variable.Items)}
                rowKey={([key]) => key}
                empty="No items"
                columns={[
                  ["Key", ([key]) => printable(key), "mono text"],
                  [
                    "Value",
                    ([key, value]) => <span class="lines">{revealedKeys.includes(key) ? printable(value) : MASK}</span>,
                    "mono text",
                  ],
                  ["", controls, "end"],
                ]}
              />
            </Card>
          )}
        </QueryView>
      )}
    </>
  );
}
