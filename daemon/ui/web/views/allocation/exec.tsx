// Runs a command or one of the job's actions in a task. Only a click starts it, never a link.

import { useState } from "preact/hooks";
import type { Allocation, Task } from "../../api/types";
import { Card, Empty, Notice, Select } from "../../components/basics";
import { Terminal } from "../../components/lazy";
import { printable, shellQuote } from "../../lib/format";
import { useParam } from "../../lib/router";

interface Session {
  number: number;
  task: string;
  command: string[];
}

/** Splits a command at spaces outside quotes. */
const splitCommand = (text: string) =>
  (text.match(/(?:"[^"]*"|'[^']*'|\S)+/g) ?? []).map((word) => word.replace(/"([^"]*)"|'([^']*)'/g, "$1$2"));

export function Exec({
  allocation,
  tasks,
  initialTask,
}: {
  allocation: Allocation;
  tasks: Task[];
  initialTask: string;
}) {
  const [task, setTask] = useParam("task", initialTask);
  const [actionName, setAction] = useParam("action");
  const [text, setText] = useState("/bin/sh");
  const [session, setSession] = useState<Session>();
  const [closeMessage, setCloseMessage] = useState("");
  const actions = tasks.find((candidate) => candidate.Name === task)?.Actions ?? [];
  const action = actions.find((candidate) => candidate.Name === actionName);
  const command = action ? [action.Command, ...(action.Args ?? [])] : splitCommand(text);
  const isRunning = allocation.TaskStates?.[task]?.State === "running";
  const isOpen = session !== undefined && !closeMessage;
  const start = (event: Event) => {
    event.preventDefault();
    setCloseMessage("");
    setSession({ number: (session?.number ?? 0) + 1, task, command });
  };
  return (
    <>
      <form class="toolbar" onSubmit={start}>
        {tasks.length > 1 && (
          <Select label="Task" value={task} onChange={setTask} options={tasks.map((candidate) => candidate.Name)} />
        )}
        {actions.length > 0 && (
          <Select
            label="Action"
            value={action?.Name ?? ""}
            onChange={setAction}
            options={[["", "Any command"], ...actions.map((candidate) => candidate.Name)]}
          />
        )}
        <input
          class="mono grow"
          aria-label="Command"
          readOnly={Boolean(action)}
          disabled={isOpen}
          autocapitalize="off"
          spellcheck={false}
          value={action ? command.map(shellQuote).join(" ") : text}
          onInput={(event) => setText(event.currentTarget.value)}
        />
        {isOpen ? (
          <button key="close" type="button" onClick={() => setSession(undefined)}>
            Disconnect
          </button>
        ) : (
          <button key="open" type="submit" class="primary" disabled={!isRunning || command.length === 0}>
            {action ? "Run action" : "Connect"}
          </button>
        )}
      </form>
      {closeMessage && <Notice tone="neutral">{printable(closeMessage)}</Notice>}
      {session ? (
        <Terminal
          key={session.number}
          allocation={allocation.ID}
          task={session.task}
          command={session.command}
          onClose={setCloseMessage}
        />
      ) : (
        <Card>
          <Empty title={isRunning ? `Run a command in ${task}` : `${task} is not running`}>
            {isRunning && "It runs with the task's user, environment and isolation, and ends when you leave this view."}
          </Empty>
        </Card>
      )}
    </>
  );
}
