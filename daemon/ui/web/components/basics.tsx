// Small building blocks that every view uses.

import type { ComponentChildren } from "preact";
import { useEffect, useId, useLayoutEffect, useRef } from "preact/hooks";
import { messageOf, statusOf, token } from "../api/client";
import type { Query } from "../api/query";
import { httpUrl, instant, printable, relative, shortId } from "../lib/format";
import { links } from "../lib/router";
import { type Tone, toneOf } from "../lib/status";
import { clock, useStore } from "../lib/store";

export interface Parent {
  children?: ComponentChildren;
}

export function Status({ is, tone = toneOf(is) }: { is: string; tone?: Tone }) {
  return <span class={`status ${tone}`}>{is}</span>;
}

export const Tag = ({ children }: Parent) => <span class="tag">{children}</span>;
export const None = () => <span class="muted">–</span>;

export const IdLink = ({ id, href }: { id: string; href: string }) => (
  <a class="mono" href={href}>
    {shortId(id)}
  </a>
);

/** A link to another site. Anything but an http(s) URL stays text. */
export function ExternalLink({ href, children }: Parent & { href: string | undefined }) {
  const safe = httpUrl(href);
  if (!safe)
    return (
      <span class="muted" title="Only http and https links are followed">
        {children}
      </span>
    );
  return (
    <a href={safe} target="_blank" rel="noopener noreferrer">
      {children}
      <span aria-hidden="true"> ↗</span>
    </a>
  );
}

export function Time({ at }: { at: number | string | null | undefined }) {
  useStore(clock);
  const time = instant(at);
  if (!time) return <None />;
  const date = new Date(time);
  return (
    <time dateTime={date.toISOString()} title={date.toString()}>
      {relative(time, Date.now())}
    </time>
  );
}

interface HeaderProps extends Parent {
  title: string;
  trail?: [label: string, href: string][];
  badges?: ComponentChildren;
}

/** The top of a view. Its children are the view's actions. */
export function Header({ title, trail = [], badges, children }: HeaderProps) {
  useEffect(() => {
    document.title = `${title} · nomadd`;
  }, [title]);
  return (
    <header class="header">
      <div>
        {trail.length > 0 && (
          <nav class="trail" aria-label="Breadcrumb">
            {trail.map(([label, href]) => (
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
}: Parent & { title?: ComponentChildren; actions?: ComponentChildren }) {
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
  const strip = useRef<HTMLElement>(null);
  // On a phone the strip is wider than the screen.
  useLayoutEffect(() => {
    const chosen = strip.current?.querySelector<HTMLElement>("[aria-current]");
    if (chosen) strip.current?.scrollTo(chosen.offsetLeft - (innerWidth - chosen.offsetWidth) / 2, 0);
  }, [current]);
  return (
    <nav class="tabs" ref={strip} aria-label="Sections">
      {tabs.map(([id, label, href]) => (
        <a key={id} href={href} aria-current={id === current ? "page" : undefined}>
          {label}
        </a>
      ))}
    </nav>
  );
}

/** Labelled values. Those that are empty are left out. */
export function Facts({ of }: { of: Record<string, ComponentChildren> }) {
  return (
    <dl class="facts">
      {Object.entries(of)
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

export function Empty({ title, children }: Parent & { title: string }) {
  return (
    <div class="empty">
      <strong>{title}</strong>
      {children && <div>{children}</div>}
    </div>
  );
}

export function Notice({ tone, children }: Parent & { tone: Tone }) {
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

/** Why something cannot be shown. */
function Failure({ query, what }: { query: Query<unknown>; what: string }) {
  const message = printable(messageOf(query.error));
  switch (statusOf(query.error)) {
    case 403:
      return (
        <Empty title={token.value ? `Your token may not read ${what}` : `Sign in to see ${what}`}>
          <p>{message}</p>
          <a class="button" href={links.signIn()}>
            {token.value ? "Use another token" : "Sign in"}
          </a>
        </Empty>
      );
    case 404:
      return query.gone ? (
        <Empty title={`${what.replace(/^./, (first) => first.toUpperCase())} no longer exists`}>
          It was purged or garbage collected while this page was open.
        </Empty>
      ) : (
        <Empty title={`Cannot find ${what}`}>It does not exist, or it has been purged. The agent says: {message}</Empty>
      );
    default:
      return (
        <Empty title={`Cannot load ${what}`}>
          <p>{message}</p>This page keeps trying.
        </Empty>
      );
  }
}

/** Shows the loading and error states of a query, or its data. `what` is a phrase such as "this job". */
export function Loaded<T>({
  query,
  what,
  children,
}: {
  query: Query<T>;
  what: string;
  children: (data: T) => ComponentChildren;
}) {
  if (query.data === undefined) return query.error === undefined ? <Loading /> : <Failure query={query} what={what} />;
  // A lost agent has a banner of its own.
  const isStale = Boolean(statusOf(query.error));
  return (
    <>
      {isStale && <Notice tone="warn">This may be out of date: {messageOf(query.error)}</Notice>}
      {children(query.data)}
    </>
  );
}

/** A bar of coloured parts, as shares of `of` or of their sum. */
export function Bar({ parts, of = 0, label }: { parts: [Tone | "accent", number][]; of?: number; label: string }) {
  const whole = Math.max(
    of,
    parts.reduce((total, [, value]) => total + value, 0),
    1,
  );
  return (
    <div class="bar" role="img" aria-label={label} title={label}>
      {parts.map(
        ([tone, value], at) => value > 0 && <i key={at} class={tone} style={{ width: `${(100 * value) / whole}%` }} />,
      )}
    </div>
  );
}

export function Meter({
  name,
  used,
  of,
  format,
}: {
  name: string;
  used: number;
  of: number;
  format: (value: number) => string;
}) {
  const percent = of > 0 ? Math.round((100 * used) / of) : 0;
  return (
    <div class="stat">
      <span class="muted">{name}</span>
      <strong>{percent}%</strong>
      <Bar parts={[[percent > 90 ? "warn" : "accent", used]]} of={of} label={`${name}: ${percent}%`} />
      <span class="muted">
        {format(used)} of {format(of)}
      </span>
    </div>
  );
}

export function Field({ label, hint, children }: Parent & { label: string; hint?: string }) {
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
}: Parent & { name: string; value?: string; checked?: boolean }) {
  return (
    <label class="check">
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
  if (!pairs.some(([known]) => known === value)) pairs.push([value, value]);
  return (
    <select aria-label={label} value={value} onChange={(event) => onChange(event.currentTarget.value)}>
      {pairs.map(([known, text]) => (
        <option key={known} value={known}>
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
export function Choices({ label, children }: Parent & { label: string }) {
  const id = useId();
  return (
    <div class="field" role="group" aria-labelledby={id}>
      <span id={id}>{label}</span>
      <div class="choices">{children}</div>
    </div>
  );
}
