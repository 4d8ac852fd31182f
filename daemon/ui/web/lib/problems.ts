// Turns the agent's error texts into problems at positions of the source.

/** Line and column are 1-based. */
export interface Position {
  line: number;
  column: number;
}

export interface Problem {
  message: string;
  file?: string;
  from?: Position;
  to?: Position;
}

/** Reads errors of the HCL parser, which begin with `FILE:LINE,COLUMN-[LINE,]COLUMN: `. */
export function syntaxProblems(text: string): Problem[] {
  const lines = text
    .replace(/^Failed to parse job: /, "")
    .split("\n")
    .filter((line) => line.trim());
  return lines.map((line) => {
    const found = /([^\s:]*):(\d+),(\d+)(?:-(?:(\d+),)?(\d+))?: (.*)/.exec(line);
    if (!found) return { message: line };
    const [, file, row, column, endRow = row, endColumn = column, message = ""] = found;
    return {
      message,
      file,
      from: { line: Number(row), column: Number(column) },
      to: { line: Number(endRow), column: Number(endColumn) },
    };
  });
}

/** Reads errors that contain `line LINE, column COLUMN`, as those of policies do. */
export function positionedProblems(text: string): Problem[] {
  return [...text.matchAll(/line (\d+), column (\d+):? ?(.*)/g)].map(([, line, column, message]) => ({
    message: message || text,
    from: { line: Number(line), column: Number(column) },
    to: { line: Number(line), column: Number(column) + 1 },
  }));
}

/** Narrows the source down along a path of blocks and attributes, as far as it can be followed by indentation. */
function locate(source: string[], path: RegExp[]): Pick<Problem, "from" | "to"> {
  let found = -1;
  let end = source.length;
  const indent = (index: number) => source[index]?.search(/\S/) ?? -1;
  for (const step of path) {
    const next = source.findIndex((line, index) => index > found && index < end && step.test(line));
    if (next < 0) continue;
    found = next;
    const closing = source.findIndex((_, index) => index > next && indent(index) >= 0 && indent(index) <= indent(next));
    end = closing < 0 ? end : closing;
  }
  if (found < 0) return {};
  return {
    from: { line: found + 1, column: indent(found) + 1 },
    to: { line: found + 1, column: (source[found]?.length ?? 0) + 1 },
  };
}

const escapeRegExp = (text: string) => text.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&");
const blockPattern = (type: string, name: string) => new RegExp(`^\\s*${type}\\s+"?${escapeRegExp(name)}"?\\s*\\{`);
const keyPattern = (name: string) => new RegExp(`^\\s*${escapeRegExp(name)}\\s*[={]`);

/** Reads the nested list of validation errors, whose headings name the group and the task. */
export function validationProblems(text: string, source: string): Problem[] {
  const lines = source.split("\n");
  const problems: Problem[] = [];
  let [group, task] = ["", ""];
  for (const message of text.split("\n").map((line) => line.replace(/^\s*\* /, "").trim())) {
    const heading = /^Task (group )?(.*?) validation failed: /.exec(message);
    if (heading) {
      const name = heading[2] ?? "";
      if (!heading[1]) task = name;
      // The heading of a group's network reads like that of a group.
      else if (lines.some((line) => blockPattern("group", name).test(line))) [group, task] = [name, ""];
    }
    if (!message || /\d+ errors? occurred:$/.test(message)) continue;
    const configKey = /^config key "([^"]+)"/.exec(message)?.[1];
    const keys = configKey ? ["config", ...configKey.split(".")] : message.startsWith('driver "') ? ["driver"] : [];
    const path = [
      /^\s*job\s/,
      ...(group ? [blockPattern("group", group)] : []),
      ...(task ? [blockPattern("task", task)] : []),
      ...keys.map(keyPattern),
    ];
    problems.push({ message, file: "input.hcl", ...locate(lines, path) });
  }
  return problems;
}
