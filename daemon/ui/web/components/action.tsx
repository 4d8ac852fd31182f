// Buttons that change the cluster: they ask for confirmation, show the agent's error, and report success.

import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { messageOf } from "../api/client";
import { refreshAll } from "../api/events";
import { agentUi } from "../api/session";
import { printable, shellQuote } from "../lib/format";
import { Store, useStore } from "../lib/store";
import { ErrorNotice, type WithChildren } from "./basics";

interface Toast {
  text: string;
  isError: boolean;
}

const toasts = new Store<Toast[]>([]);
const dismiss = (toast: Toast) => toasts.set(toasts.value.filter((other) => other !== toast));

/** Shows a message in a corner. Errors stay until they are dismissed. */
export function toast(text: string, isError = false): void {
  const newToast = { text, isError };
  toasts.set([...toasts.value.slice(-3), newToast]);
  if (!isError) setTimeout(() => dismiss(newToast), 4000);
}

export function Toasts() {
  return (
    <div class="toasts" role="status">
      {useStore(toasts).map((item, index) => (
        <div key={index} class={`toast ${item.isError ? "bad" : "good"}`}>
          <span>{printable(item.text)}</span>
          <button class="plain" aria-label="Dismiss" onClick={() => dismiss(item)}>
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
}: WithChildren & { onClose: () => void; class?: string; "aria-label"?: string; "aria-labelledby"?: string }) {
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

interface FormProps extends WithChildren {
  submitLabel: string;
  run: (form: FormData) => Promise<unknown>;
  danger?: boolean;
  onCancel?: () => void;
}

/** A form that stays open with its input when the agent rejects it. */
export function Form({ submitLabel, run, danger, onCancel, children }: FormProps) {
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
          {submitLabel}
        </button>
      </div>
    </form>
  );
}

/** The equivalent `nomadctl` command, as a hint that the agent's `ui` block can turn off. */
export function CliHint({ args }: { args: (string | false)[] }) {
  if (useStore(agentUi).ShowCLIHints === false) return null;
  return (
    <code class="hint">
      nomadctl{" "}
      {args
        .filter((arg) => arg !== false)
        .map(shellQuote)
        .join(" ")}
    </code>
  );
}

export const namespaceFlag = (namespace: string) => namespace !== "default" && `-namespace=${namespace}`;

interface ActionProps extends WithChildren {
  label: string;
  /** The title of the confirmation dialog; the children are its content. Without it, a click runs the action at once. */
  dialogTitle?: string;
  /** The text of the dialog's button, if it differs from the label. */
  submitLabel?: string;
  run: (form: FormData) => Promise<unknown>;
  /** The message after a success. */
  successMessage?: string;
  kind?: "primary" | "danger";
  disabled?: boolean;
  cli?: (string | false)[];
}

/** The key stops an open dialog from carrying over to an action that replaces this one, as Purge replaces Stop. */
export const Action = (props: ActionProps) => <ActionButton key={props.dialogTitle && props.label} {...props} />;

function ActionButton({
  label,
  dialogTitle,
  submitLabel = label,
  run,
  successMessage,
  kind,
  disabled,
  cli,
  children,
}: ActionProps): ComponentChildren {
  const [state, setState] = useState<"idle" | "confirming" | "busy">("idle");
  const titleId = useId();
  const close = () => setState("idle");
  const perform = async (form: FormData) => {
    await run(form);
    close();
    if (successMessage) toast(successMessage);
  };
  const click = () => {
    setState(dialogTitle ? "confirming" : "busy");
    if (!dialogTitle)
      void perform(new FormData()).then(refreshAll, (error: unknown) => {
        toast(messageOf(error), true);
        close();
      });
  };
  return (
    <>
      <button type="button" class={kind} disabled={disabled === true || state === "busy"} onClick={click}>
        {label}
      </button>
      {state === "confirming" && (
        <Dialog onClose={close} aria-labelledby={titleId}>
          <Form submitLabel={submitLabel} run={perform} danger={kind === "danger"} onCancel={close}>
            <h2 id={titleId}>{printable(dialogTitle ?? "")}</h2>
            {children}
            {cli && <CliHint args={cli} />}
          </Form>
        </Dialog>
      )}
    </>
  );
}

/** Copies a text. Browsers offer the clipboard only over HTTPS and on localhost. */
export function CopyButton({ text }: { text: string }) {
  return isSecureContext ? (
    <Action label="Copy" successMessage="Copied" run={() => navigator.clipboard.writeText(text)} />
  ) : null;
}
