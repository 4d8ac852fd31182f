// Small building blocks that every view uses.

import type { ComponentChildren } from "preact";
import { useEffect, useId, useLayoutEffect, useRef } from "preact/hooks";
import { messageOf, statusOf, token } from "../api/client";
import type { Query } from "../api/query";
import { httpUrl, epochMillis, printable, relative, shortId } from "../lib/format";
import { links } from "../lib/router";
import { type Tone, toneOf } from "../lib/status";
import { clock, useStore } from "../lib/store";

export interface WithChildren {
  children?: ComponentChildren;
}

export function Status({ value, tone = toneOf(value) }: { value: string; tone?: Tone }) {
  return <span class={`status ${tone}`}>{value}</span>;
}

export const Tag = ({ children }: WithChildren) => <span class="tag">{children}</span>;
export const Placeholder = () => <span class="muted">–</span>;

export const IdLink = ({ id, href }: { id: string; href: string }) => (
  <a class="mono" href={href}>
    {shortId(id)}
  </a>
);

/** A link to another site. Anything but an http(s) URL stays text. */
export function ExternalLink({ href, children }: WithChildren & { href: string | undefined }) {
  const safeUrl = httpUrl(href);
  if (!safeUrl)
    return (
      <span class="muted" title="Only http and https links are followed">
        {children}
      </span>
    );
  return (
    <a href={safeUrl} target="_blank" rel="noopener noreferrer">
      {children}
      <span aria-hidden="true"> ↗</span>
    </a>
  );
}

export function Time({ value }: { value: number | string | null | undefined }) {
  useStore(clock);
  const time = epochMillis(value);
  if (!time) return <Placeholder />;
  const date = new Date(time);
  return (
    <time dateTime={date.toISOString()} title={date.toString()}>
      {relative(time, Date.now())}
    </time>
  );
}

interface HeaderProps extends WithChildren {
  title: string;
  breadcrumbs?: [label: string, href: string][];
  badges?: ComponentChildren;
}

/** The top of a view. Its children are the view's actions. */
export function Header({ title, breadcrumbs = [], badges, children }: HeaderProps) {
  useEffect(() => {
    document.title = `${title} · nomadd`;
  }, [title]);
  return (
    <header class="header">
      <div>
        {breadcrumbs.length > 0 && (
          <nav class="breadcrumbs" aria-label="Breadcrumb">
            {breadcrumbs.map(([label, href]) => (
              <a key={href} href={href}>
                {label}
              </a>
            ))}
          </nav>
        )}
        <div class="title">
          <h1>{printable(title)}</h1>
          {badges}
        </div>
      </div>
      <div class="actions">{children}</div>
    </header>
  );
}

export function Card({
  title,
  actions,
  children,
}: WithChildren & { title?: ComponentChildren; actions?: ComponentChildren }) {
  return (
    <section class="card">
      {title && (
        <div class="card-head">
          <h2>{title}</h2>
          <div class="actions">{actions}</div>
        </div>
      )}
      {children}
    </section>
  );
}

export function Tabs({ tabs, current }: { tabs: [id: string, label: string, href: string][]; current: string }) {
  const tabBar = useRef<HTMLElement>(null);
  // On a phone the tab bar is wider than the screen.
  useLayoutEffect(() => {
    const activeTab = tabBar.current?.querySelector<HTMLElement>("[aria-current]");
    if (activeTab) tabBar.current?.scrollTo(activeTab.offsetLeft - (innerWidth - activeTab.offsetWidth) / 2, 0);
  }, [current]);
  return (
    <nav class="tabs" ref={tabBar} aria-label="Sections">
      {tabs.map(([id, label, href]) => (
        <a key={id} href={href} aria-current={id === current ? "page" : undefined}>
          {label}
        </a>
      ))}
    </nav>
  );
}

/** Labelled values. Those that are empty are left out. */
export function DescriptionList({ items }: { items: Record<string, ComponentChildren> }) {
  return (
    <dl class="description-list">
      {Object.entries(items)
        .filter(([, value]) => value === 0 || Boolean(value))
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

export function Empty({ title, children }: WithChildren & { title: string }) {
  return (
    <div class="empty">
      <strong>{title}</strong>
      {children && <div>{children}</div>}
    </div>
  );
}

export function Notice({ tone, children }: WithChildren & { tone: Tone }) {
  return (
    <div class={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      {children}
    </div>
  );
}

export const ErrorNotice = ({ error }: { error: unknown }) =>
  error === undefined ? null : (
    <Notice tone="bad">
      <span class="lines">{printable(messageOf(error)).replace(/\n\s*\n+/g, "\n")}</span>
    </Notice>
  );

export const Loading = () => (
  <div class="loading" role="status" aria-label="Loading">
    <i />
    <i />
    <i />
  </div>
);

/** The error state of a query. */
function QueryError({ query, subject }: { query: Query<unknown>; subject: string }) {
  const message = printable(messageOf(query.error));
  switch (statusOf(query.error)) {
    case 403:
      return (
        <Empty title={token.value ? `Your token may not read ${subject}` : `Sign in to see ${subject}`}>
          <p>{message}</p>
          <a class="button" href={links.signIn()}>
            {token.value ? "Use another token" : "Sign in"}
          </a>
        </Empty>
      );
    case 404:
      return query.deleted ? (
        <Empty title={`${subject.replace(/^./, (first) => first.toUpperCase())} no longer exists`}>
          It was purged or garbage collected while this page was open.
        </Empty>
      ) : (
        <Empty title={`Cannot find ${subject}`}>
          It does not exist, or it has been purged. The agent reports: {message}
        </Empty>
      );
    default:
      return (
        <Empty title={`Cannot load ${subject}`}>
          <p>{message}</p>This page keeps trying.
        </Empty>
      );
  }
}

/** Shows the loading and error states of a query, or its data. `subject` is a phrase such as "this job". */
export function QueryView<T>({
  query,
  subject,
  children,
}: {
  query: Query<T>;
  subject: string;
  children: (data: T) => ComponentChildren;
}) {
  if (query.data === undefined)
    return query.error === undefined ? <Loading /> : <QueryError query={query} subject={subject} />;
  // An unreachable agent has its own banner.
  const isStale = Boolean(statusOf(query.error));
  return (
    <>
      {isStale && <Notice tone="warn">This may be out of date: {messageOf(query.error)}</Notice>}
      {children(query.data)}
    </>
  );
}

/** A bar of coloured parts, as shares of `max` or of their sum. */
export function Bar({ parts, max = 0, label }: { parts: [Tone | "accent", number][]; max?: number; label: string }) {
  const fullScale = Math.max(
    max,
    parts.reduce((total, [, value]) => total + value, 0),
    1,
  );
  return (
    <div class="bar" role="img" aria-label={label} title={label}>
      {parts.map(
        ([tone, value], index) =>
          value > 0 && <i key={index} class={tone} style={{ width: `${(100 * value) / fullScale}%` }} />,
      )}
    </div>
  );
}

export function Meter({
  name,
  used,
  capacity,
  format,
}: {
  name: string;
  used: number;
  capacity: number;
  format: (value: number) => string;
}) {
  const percent = capacity > 0 ? Math.round((100 * used) / capacity) : 0;
  return (
    <div class="stat">
      <span class="muted">{name}</span>
      <strong>{percent}%</strong>
      <Bar parts={[[percent > 90 ? "warn" : "accent", used]]} max={capacity} label={`${name}: ${percent}%`} />
      <span class="muted">
        {format(used)} of {format(capacity)}
      </span>
    </div>
  );
}

export function Field({ label, hint, children }: WithChildren & { label: string; hint?: string }) {
  return (
    <div class="field">
      <label>
        <span>{label}</span>
        {children}
      </label>
      {hint && <small>{hint}</small>}
    </div>
  );
}

export function Checkbox({
  name,
  value,
  checked,
  children,
}: WithChildren & { name: string; value?: string; checked?: boolean }) {
  return (
    <label class="checkbox">
      <input type="checkbox" name={name} value={value ?? "on"} defaultChecked={checked} />
      {children}
    </label>
  );
}

export function Search({
  label,
  value,
  onChange,
}: {
  label: string;
  value: string;
  onChange: (value: string) => void;
}) {
  return (
    <input
      type="search"
      aria-label={label}
      placeholder={label}
      maxLength={200}
      value={value}
      onInput={(event) => onChange(event.currentTarget.value)}
    />
  );
}

interface SelectProps {
  label: string;
  value: string;
  options: (string | [value: string, label: string])[];
  onChange: (value: string) => void;
}

export function Select({ label, value, options, onChange }: SelectProps) {
  const pairs = options.map((option) => (typeof option === "string" ? ([option, option] as const) : option));
  if (!pairs.some(([optionValue]) => optionValue === value)) pairs.push([value, value]);
  return (
    <select aria-label={label} value={value} onChange={(event) => onChange(event.currentTarget.value)}>
      {pairs.map(([optionValue, text]) => (
        <option key={optionValue} value={optionValue}>
          {text}
        </option>
      ))}
    </select>
  );
}

export function Code({ label, children }: { label: string; children: string }) {
  return (
    <pre class="code" tabIndex={0} role="region" aria-label={label}>
      {printable(children)}
    </pre>
  );
}

/** A group of checkboxes. */
export function CheckboxGroup({ label, children }: WithChildren & { label: string }) {
  const id = useId();
  return (
    <div class="field" role="group" aria-labelledby={id}>
      <span id={id}>{label}</span>
      <div class="checkbox-group">{children}</div>
    </div>
  );
}
