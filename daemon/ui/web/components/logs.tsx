// A log that follows its sources. Only the visible rows are in the document, however fast lines arrive.

import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { download, url } from "../api/client";
import { LogBuffer, type LogLine, LogReader, type LogSource, followLogs } from "../api/logs";
import { count, plural } from "../lib/format";
import { useParam } from "../lib/router";
import { Action } from "./action";
import { Notice, type WithChildren, Search } from "./basics";

/** The height of a row in pixels, as in the style sheet. */
const ROW_HEIGHT = 20;
const OVERSCAN = 20;
const REDRAW_INTERVAL = 100;

/** Reads the sources into one buffer. Each source keeps its position when others are added or removed. */
function useLogs(sources: LogSource[]): LogBuffer {
  const [{ buffer, readers }] = useState(() => ({ buffer: new LogBuffer(), readers: new Map<string, LogReader>() }));
  const [, setVersion] = useState(0);
  const sourcesKey = JSON.stringify(sources);
  useEffect(() => {
    const active = (JSON.parse(sourcesKey) as LogSource[]).map((source) => {
      const key = JSON.stringify(source);
      const reader = readers.get(key) ?? new LogReader(source, buffer);
      readers.set(key, reader);
      return reader;
    });
    let abort = new AbortController();
    // A hidden tab releases its connections, and catches up when it is shown.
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
  }, [sourcesKey, buffer, readers]);
  return buffer;
}

function Row({ line, pattern, labelled }: { line: LogLine; pattern: RegExp | null; labelled: boolean }) {
  const parts = pattern ? line.text.split(pattern) : [line.text];
  return (
    <div class={line.notice ? "log-row muted" : "log-row"}>
      {labelled && <span class="log-label">{line.label}</span>}
      {parts.map((part, index) => (index % 2 ? <mark key={index}>{part}</mark> : part))}
    </div>
  );
}

/** The children are controls that choose the sources. Give the component a new key when the choice changes. */
export function LogView({
  sources,
  labelled = false,
  children,
}: WithChildren & { sources: LogSource[]; labelled?: boolean }) {
  const buffer = useLogs(sources);
  const [search, setSearch] = useParam("search");
  // While paused or scrolled up, the view shows a copy of the lines so that new output does not shift them.
  const [snapshot, setSnapshot] = useState<LogLine[] | null>(null);
  const [top, setTop] = useState(0);
  const viewport = useRef<HTMLDivElement>(null);
  const pinnedScrollTop = useRef(0);

  const pattern = useMemo(
    () => (search ? new RegExp(`(${search.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&")})`, "i") : null),
    [search],
  );
  const allLines = snapshot ?? buffer.lines;
  const lines = pattern ? allLines.filter((line) => pattern.test(line.text)) : allLines;
  const rows = Math.ceil(innerHeight / ROW_HEIGHT) + 2 * OVERSCAN;
  const first = Math.max(
    0,
    Math.min(lines.length - rows, snapshot ? Math.floor(top / ROW_HEIGHT) - OVERSCAN : Infinity),
  );

  useLayoutEffect(() => {
    if (snapshot || !viewport.current) return;
    viewport.current.scrollTop = viewport.current.scrollHeight;
    pinnedScrollTop.current = viewport.current.scrollTop;
  });
  const onScroll = ({ scrollTop, scrollHeight, clientHeight }: HTMLElement) => {
    const isAtEnd = scrollHeight - scrollTop - clientHeight < 2;
    if (!snapshot && !isAtEnd && scrollTop < pinnedScrollTop.current) setSnapshot([...buffer.lines]);
    else if (snapshot && isAtEnd && scrollTop > top) setSnapshot(null);
    if (snapshot || !isAtEnd) setTop(scrollTop);
  };
  const toggle = () => {
    setTop(viewport.current?.scrollTop ?? 0);
    setSnapshot(snapshot ? null : [...buffer.lines]);
  };

  const singleSource = labelled ? undefined : sources[0];
  return (
    <>
      <div class="toolbar">
        {children}
        <Search label="Search log" value={search} onChange={setSearch} />
        <span class="muted log-count">
          {pattern && `${count(lines.length)} of `}
          {plural(allLines.length, "line")}
        </span>
        <button onClick={toggle}>{snapshot ? "Follow" : "Pause"}</button>
        {singleSource && (
          <Action
            label="Download"
            run={() =>
              download(
                url(`/v1/client/fs/logs/${singleSource.allocation}`, {
                  task: singleSource.task,
                  type: singleSource.type,
                  plain: true,
                }),
                `${singleSource.task}.${singleSource.type}.log`,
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
        {lines.length === 0 && (
          <div class="log-row muted">{allLines.length ? "No line matches." : "No output yet."}</div>
        )}
        <div style={{ height: `${lines.length * ROW_HEIGHT}px`, paddingTop: `${first * ROW_HEIGHT}px` }}>
          {lines.slice(first, first + rows).map((line, index) => (
            <Row key={first + index} line={line} pattern={pattern} labelled={labelled} />
          ))}
        </div>
      </div>
    </>
  );
}
