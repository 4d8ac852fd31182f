// Buttons that change the cluster: they ask first, show the agent's refusal, and confirm what was done.

import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { messageOf } from "../api/client";
import { refreshAll } from "../api/events";
import { agentUi } from "../api/session";
import { printable, shellWord } from "../lib/format";
import { Store, useStore } from "../lib/store";
import { ErrorNotice, type Parent } from "./basics";

interface Toast {
  text: string;
  isError: boolean;
}

const toasts = new Store<Toast[]>([]);
const dismiss = (toast: Toast) => toasts.set(toasts.value.filter((other) => other !== toast));

/** Shows a message in a corner. Errors stay until they are dismissed. */
export function toast(text: string, isError = false): void {
  const added = { text, isError };
  toasts.set([...toasts.value.slice(-3), added]);
  if (!isError) setTimeout(() => dismiss(added), 4000);
}

export function Toasts() {
  return (
    <div class="toasts" role="status">
      {useStore(toasts).map((shown, at) => (
        <div key={at} class={`toast ${shown.isError ? "bad" : "good"}`}>
          <span>{printable(shown.text)}</span>
          <button class="plain" aria-label="Dismiss" onClick={() => dismiss(shown)}>
            ×
          </button>
        </div>
      ))}
    </div>
  );
}

/** A modal dialog that is open while it is mounted. */
export function Dialog({
  onClose,
  children,
  ...rest
}: Parent & { onClose: () => void; class?: string; "aria-label"?: string; "aria-labelledby"?: string }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const element = dialog.current;
    element?.showModal();
    // Closing returns the focus to where it was.
    return () => element?.close();
  }, []);
  return (
    <dialog
      ref={dialog}
      onClose={onClose}
      onMouseDown={(event) => event.target === dialog.current && onClose()}
      {...rest}
    >
      {children}
    </dialog>
  );
}

/** The text of a form's field. */
export function field(form: FormData, name: string): string {
  const value = form.get(name);
  return typeof value === "string" ? value : "";
}

interface FormProps extends Parent {
  submit: string;
  run: (form: FormData) => Promise<unknown>;
  danger?: boolean;
  onCancel?: () => void;
}

/** A form that stays open with its input when the agent refuses it. */
export function Form({ submit, run, danger, onCancel, children }: FormProps) {
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<unknown>();
  const send = async (form: FormData) => {
    setBusy(true);
    setError(undefined);
    await run(form).then(refreshAll, setError);
    setBusy(false);
  };
  return (
    <form
      class="form"
      onSubmit={(event) => {
        event.preventDefault();
        if (!busy) void send(new FormData(event.currentTarget));
      }}
    >
      {children}
      <ErrorNotice error={error} />
      <div class="actions">
        {onCancel && (
          <button type="button" onClick={onCancel}>
            Cancel
          </button>
        )}
        <button type="submit" class={danger ? "primary danger" : "primary"} disabled={busy}>
          {submit}
        </button>
      </div>
    </form>
  );
}

/** The words of a command after `nomadctl`, as a hint that the agent's `ui` block can turn off. */
export function CliHint({ words }: { words: (string | false)[] }) {
  if (useStore(agentUi).ShowCLIHints === false) return null;
  return (
    <code class="hint">
      nomadctl{" "}
      {words
        .filter((word) => word !== false)
        .map(shellWord)
        .join(" ")}
    </code>
  );
}

export const namespaceFlag = (namespace: string) => namespace !== "default" && `-namespace=${namespace}`;

interface ActionProps extends Parent {
  label: string;
  /** The title of the dialog that asks first; the children are its content. Without it, a click acts at once. */
  ask?: string;
  /** The text of the dialog's button, if it differs from the label. */
  submit?: string;
  run: (form: FormData) => Promise<unknown>;
  /** The message after a success. */
  done?: string;
  kind?: "primary" | "danger";
  disabled?: boolean;
  cli?: (string | false)[];
}

/** The key keeps an open dialog from passing to the action that takes this one's place, as Purge takes that of Stop. */
export const Action = (props: ActionProps) => <ActionButton key={props.ask && props.label} {...props} />;

function ActionButton({
  label,
  ask,
  submit = label,
  run,
  done,
  kind,
  disabled,
  cli,
  children,
}: ActionProps): ComponentChildren {
  const [state, setState] = useState<"idle" | "asking" | "busy">("idle");
  const titleId = useId();
  const close = () => setState("idle");
  const act = async (form: FormData) => {
    await run(form);
    close();
    if (done) toast(done);
  };
  const click = () => {
    setState(ask ? "asking" : "busy");
    if (!ask)
      void act(new FormData()).then(refreshAll, (error: unknown) => {
        toast(messageOf(error), true);
        close();
      });
  };
  return (
    <>
      <button type="button" class={kind} disabled={disabled === true || state === "busy"} onClick={click}>
        {label}
      </button>
      {state === "asking" && (
        <Dialog onClose={close} aria-labelledby={titleId}>
          <Form submit={submit} run={act} danger={kind === "danger"} onCancel={close}>
            <h2 id={titleId}>{printable(ask ?? "")}</h2>
            {children}
            {cli && <CliHint words={cli} />}
          </Form>
        </Dialog>
      )}
    </>
  );
}

/** Copies a text. Browsers offer the clipboard only over HTTPS and on localhost. */
export function Copy({ text }: { text: string }) {
  return isSecureContext ? <Action label="Copy" done="Copied" run={() => navigator.clipboard.writeText(text)} /> : null;
}
