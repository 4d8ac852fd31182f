// Runs a command or one of the job's actions in a task. Only a click starts it, never a link.

import { useState } from "preact/hooks";
import type { Allocation, Task } from "../../api/types";
import { Card, Empty, Notice, Select } from "../../components/basics";
import { Terminal } from "../../components/lazy";
import { printable, shellWord } from "../../lib/format";
import { useParam } from "../../lib/router";

interface Session {
  number: number;
  task: string;
  command: string[];
}

/** Splits a command at spaces outside quotes. */
const words = (text: string) =>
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
  const [ending, setEnding] = useState("");
  const actions = tasks.find((one) => one.Name === task)?.Actions ?? [];
  const action = actions.find((one) => one.Name === actionName);
  const command = action ? [action.Command, ...(action.Args ?? [])] : words(text);
  const isRunning = allocation.TaskStates?.[task]?.State === "running";
  const isOpen = session !== undefined && !ending;
  const start = (event: Event) => {
    event.preventDefault();
    setEnding("");
    setSession({ number: (session?.number ?? 0) + 1, task, command });
  };
  return (
    <>
      <form class="toolbar" onSubmit={start}>
        {tasks.length > 1 && (
          <Select label="Task" value={task} onChange={setTask} options={tasks.map((one) => one.Name)} />
        )}
        {actions.length > 0 && (
          <Select
            label="Action"
            value={action?.Name ?? ""}
            onChange={setAction}
            options={[["", "Any command"], ...actions.map((one) => one.Name)]}
          />
        )}
        <input
          class="mono grow"
          aria-label="Command"
          readOnly={Boolean(action)}
          disabled={isOpen}
          autocapitalize="off"
          spellcheck={false}
          value={action ? command.map(shellWord).join(" ") : text}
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
      {ending && <Notice tone="quiet">{printable(ending)}</Notice>}
      {session ? (
        <Terminal
          key={session.number}
          allocation={allocation.ID}
          task={session.task}
          command={session.command}
          onEnd={setEnding}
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
