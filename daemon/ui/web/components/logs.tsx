// A log that follows its sources. Only the visible rows are in the document, however fast lines arrive.

import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { download, url } from "../api/client";
import { LogBuffer, type LogLine, LogReader, type LogSource, followLogs } from "../api/logs";
import { count, plural } from "../lib/format";
import { useParam } from "../lib/router";
import { Action } from "./action";
import { Notice, type Parent, Search } from "./basics";

/** The height of a row in pixels, as in the style sheet. */
const ROW = 20;
const OVERSCAN = 20;
const REDRAW_INTERVAL = 100;

/** Reads the sources into one buffer. A source that stays keeps its position when others come and go. */
function useLogs(sources: LogSource[]): LogBuffer {
  const [{ buffer, readers }] = useState(() => ({ buffer: new LogBuffer(), readers: new Map<string, LogReader>() }));
  const [, setVersion] = useState(0);
  const wanted = JSON.stringify(sources);
  useEffect(() => {
    const active = (JSON.parse(wanted) as LogSource[]).map((source) => {
      const key = JSON.stringify(source);
      const reader = readers.get(key) ?? new LogReader(source, buffer);
      readers.set(key, reader);
      return reader;
    });
    let abort = new AbortController();
    // A hidden tab gives its connections back, and catches up when it is shown.
    const restart = () => {
      abort.abort();
      abort = new AbortController();
      if (!document.hidden) followLogs(active, abort.signal);
    };
    buffer.errors.clear();
    restart();
    document.addEventListener("visibilitychange", restart);
    const timer = setInterval(() => setVersion(buffer.version), REDRAW_INTERVAL);
    return () => {
      abort.abort();
      clearInterval(timer);
      document.removeEventListener("visibilitychange", restart);
    };
  }, [wanted, buffer, readers]);
  return buffer;
}

function Row({ line, pattern, labelled }: { line: LogLine; pattern: RegExp | null; labelled: boolean }) {
  const parts = pattern ? line.text.split(pattern) : [line.text];
  return (
    <div class={line.notice ? "log-row muted" : "log-row"}>
      {labelled && <span class="log-label">{line.label}</span>}
      {parts.map((part, at) => (at % 2 ? <mark key={at}>{part}</mark> : part))}
    </div>
  );
}

/** The children are controls that choose the sources. Give the component a new key when the choice changes. */
export function LogView({
  sources,
  labelled = false,
  children,
}: Parent & { sources: LogSource[]; labelled?: boolean }) {
  const buffer = useLogs(sources);
  const [search, setSearch] = useParam("search");
  // While the reader looks at older lines, they are a copy that new lines do not move.
  const [frozen, setFrozen] = useState<LogLine[] | null>(null);
  const [top, setTop] = useState(0);
  const viewport = useRef<HTMLDivElement>(null);
  const pinnedAt = useRef(0);

  const pattern = useMemo(
    () => (search ? new RegExp(`(${search.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&")})`, "i") : null),
    [search],
  );
  const all = frozen ?? buffer.lines;
  const lines = pattern ? all.filter((line) => pattern.test(line.text)) : all;
  const rows = Math.ceil(innerHeight / ROW) + 2 * OVERSCAN;
  const first = Math.max(0, Math.min(lines.length - rows, frozen ? Math.floor(top / ROW) - OVERSCAN : Infinity));

  useLayoutEffect(() => {
    if (frozen || !viewport.current) return;
    viewport.current.scrollTop = viewport.current.scrollHeight;
    pinnedAt.current = viewport.current.scrollTop;
  });
  const onScroll = ({ scrollTop, scrollHeight, clientHeight }: HTMLElement) => {
    const isAtEnd = scrollHeight - scrollTop - clientHeight < 2;
    if (!frozen && !isAtEnd && scrollTop < pinnedAt.current) setFrozen([...buffer.lines]);
    else if (frozen && isAtEnd && scrollTop > top) setFrozen(null);
    if (frozen || !isAtEnd) setTop(scrollTop);
  };
  const toggle = () => {
    setTop(viewport.current?.scrollTop ?? 0);
    setFrozen(frozen ? null : [...buffer.lines]);
  };

  const only = labelled ? undefined : sources[0];
  return (
    <>
      <div class="toolbar">
        {children}
        <Search label="Search log" value={search} onChange={setSearch} />
        <span class="muted log-count">
          {pattern && `${count(lines.length)} of `}
          {plural(all.length, "line")}
        </span>
        <button onClick={toggle}>{frozen ? "Follow" : "Pause"}</button>
        {only && (
          <Action
            label="Download"
            run={() =>
              download(
                url(`/v1/client/fs/logs/${only.allocation}`, { task: only.task, type: only.type, plain: true }),
                `${only.task}.${only.type}.log`,
              )
            }
          />
        )}
      </div>
      {[...buffer.errors].slice(0, 3).map(([label, error]) => (
        <Notice key={label} tone="warn">
          {labelled && `${label}: `}
          {error}
        </Notice>
      ))}
      <div
        class="log"
        ref={viewport}
        tabIndex={0}
        role="log"
        aria-live="off"
        aria-label="Log"
        onScroll={(event) => onScroll(event.currentTarget)}
      >
        {lines.length === 0 && <div class="log-row muted">{all.length ? "No line matches." : "No output yet."}</div>}
        <div style={{ height: `${lines.length * ROW}px`, paddingTop: `${first * ROW}px` }}>
          {lines.slice(first, first + rows).map((line, at) => (
            <Row key={first + at} line={line} pattern={pattern} labelled={labelled} />
          ))}
        </div>
      </div>
    </>
  );
}
