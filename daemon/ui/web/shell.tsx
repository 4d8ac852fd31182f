// The frame around every view: navigation, the state of the connection, and the theme.

import { useEffect, useErrorBoundary, useLayoutEffect, useState } from "preact/hooks";
import { leaderless, messageOf, region, token, url } from "./api/client";
import { connection } from "./api/events";
import { useList, useQuery } from "./api/query";
import { agentUi, useAccess } from "./api/session";
import type { Token } from "./api/types";
import { Toasts } from "./components/action";
import { Empty, ExternalLink, Notice, type WithChildren, Select, Status } from "./components/basics";
import { QuickSearch } from "./components/search";
import { currentUrl, links, pageUrl } from "./lib/router";
import { persistentStore, useStore } from "./lib/store";
import { route } from "./routes";

const theme = persistentStore("nomadd.theme");

/** The path of each section, its name, and its 16×16 icon. */
const SECTIONS = [
  ["", "Overview", "M2 2h5v7H2zM9 2h5v4H9zM9 8h5v6H9zM2 11h5v3H2z"],
  ["jobs", "Jobs", "M8 1.5 14 5v6l-6 3.5L2 11V5zM2 5l6 3.5L14 5M8 8.5v6"],
  ["services", "Services", "M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2M2 8h12M8 2c-3 3-3 9 0 12 3-3 3-9 0-12"],
  ["storage", "Storage", "M3 4c0-2.7 10-2.7 10 0v8c0 2.7-10 2.7-10 0zM3 4c0 2.7 10 2.7 10 0M3 8c0 2.7 10 2.7 10 0"],
  ["variables", "Variables", "M6 2C2 2 6 8 2 8c4 0 0 6 4 6M10 2c4 0 0 6 4 6-4 0 0 6-4 6"],
  ["clients", "Nodes", "M4 4h8v8H4zM6 1v3M10 1v3M6 12v3M10 12v3M1 6h3M1 10h3M12 6h3M12 10h3"],
  ["topology", "Topology", "M2 3h12v4H2zM2 9h12v4H2zM9 3v4M6 9v4"],
  ["servers", "Servers", "M6 2h4v4H6zM1 10h4v4H1zM11 10h4v4h-4zM3 10V8h10v2M8 6v2"],
  ["evaluations", "Evaluations", "M2 4l1.5 1.5L6 3M2 11l1.5 1.5L6 10M9 4.5h5M9 11.5h5"],
  ["administration", "Access control", "M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2"],
] as const;

const Icon = ({ path }: { path: string }) => (
  <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
    <path d={path} />
  </svg>
);

function Navigation({ section }: { section: string }) {
  const access = useAccess();
  const isHidden = (path: string) =>
    path === "administration"
      ? !(access.aclEnabled && access.management)
      : ["clients", "topology", "servers"].includes(path) && access.aclEnabled && !access.has("Node", "read");
  return (
    <nav aria-label="Main">
      {SECTIONS.filter(([path]) => !isHidden(path)).map(([path, name, icon]) => (
        <a key={path} href={pageUrl(path)} aria-current={path === section ? "page" : undefined}>
          <Icon path={icon} />
          {name}
        </a>
      ))}
    </nav>
  );
}

function Footer() {
  const { Consul, Vault } = useStore(agentUi);
  const { aclEnabled } = useAccess();
  const self = useQuery<Token>(aclEnabled && token.value ? "/v1/acl/token/self" : null, { uncached: true }).data;
  const regions = useList<string>("/v1/regions").data ?? [];
  const state = useStore(connection);
  const selectedTheme = useStore(theme);
  useLayoutEffect(() => {
    document.documentElement.dataset.theme = selectedTheme;
  }, [selectedTheme]);
  return (
    <div class="sidebar-foot">
      {Consul?.BaseUIURL && <ExternalLink href={Consul.BaseUIURL}>Consul</ExternalLink>}
      {Vault?.BaseUIURL && <ExternalLink href={Vault.BaseUIURL}>Vault</ExternalLink>}
      {aclEnabled && (
        <a class="button" href={links.signIn()}>
          {self ? self.Name || "Signed in" : "Sign in"}
        </a>
      )}
      {regions.length > 1 && (
        <Select
          label="Region"
          value={region}
          options={[["", "This agent's region"], ...regions]}
          onChange={(name) => location.assign(url("/ui/", { region: name }))}
        />
      )}
      <div class="row">
        <Status
          value={state === "lost" ? "offline" : state}
          tone={state === "live" ? "good" : state === "lost" ? "bad" : "neutral"}
        />
        <Select
          label="Theme"
          value={selectedTheme}
          options={[
            ["", "System"],
            ["light", "Light"],
            ["dark", "Dark"],
          ]}
          onChange={(name) => theme.set(name)}
        />
      </div>
    </div>
  );
}

function Banner() {
  const [state, hasNoLeader, { tokenError }] = [useStore(connection), useStore(leaderless), useAccess()];
  if (state === "lost")
    return (
      <Notice tone="bad">
        <strong>The agent at {location.host} does not respond.</strong> This page shows the last known state and
        reconnects automatically.
      </Notice>
    );
  if (hasNoLeader)
    return (
      <Notice tone="bad">
        <strong>The cluster has no leader.</strong> Tasks keep running, but nothing can be changed or scheduled until a
        quorum of the <a href={pageUrl("servers")}>servers</a> is reachable.
      </Notice>
    );
  if (tokenError && token.value)
    return (
      <Notice tone="warn">
        <strong>Your token is no longer accepted:</strong> {messageOf(tokenError)}.{" "}
        <a href={links.signIn()}>Sign in again</a>
      </Notice>
    );
  return null;
}

/** Keeps the navigation usable when a view throws while rendering. */
function ErrorBoundary({ children }: WithChildren) {
  const [error, reset] = useErrorBoundary((caught) => console.error(caught)) as [unknown, () => void];
  useEffect(() => currentUrl.subscribe(reset), [reset]);
  return error ? (
    <Empty title="This view has failed">
      <p>{messageOf(error)}</p>
      <button onClick={reset}>Try again</button>
    </Empty>
  ) : (
    <>{children}</>
  );
}

export function Shell() {
  const currentPath = useStore(currentUrl);
  const secret = useStore(token);
  const label = useStore(agentUi).Label;
  const [isSearching, setSearching] = useState(false);
  const [isMenuOpen, setMenuOpen] = useState(false);
  const [section, view] = route(location.pathname, new URLSearchParams(location.search));

  useEffect(() => {
    const onKey = (event: KeyboardEvent) => {
      const target = event.target instanceof Element ? event.target : null;
      const isTyping = target?.closest("input, textarea, select, [contenteditable]");
      const isShortcut = event.key === "k" && (event.ctrlKey || event.metaKey) && !target?.closest(".console");
      if (!isShortcut && (event.key !== "/" || isTyping)) return;
      event.preventDefault();
      setSearching(true);
    };
    addEventListener("keydown", onKey);
    return () => removeEventListener("keydown", onKey);
  }, []);
  useEffect(() => setMenuOpen(false), [currentPath]);

  // The key discards everything that was read with another token.
  return (
    <div class="shell" key={secret}>
      <a class="skip-link" href="#main">
        Skip to content
      </a>
      <aside class={isMenuOpen ? "sidebar open" : "sidebar"}>
        <div class="sidebar-head">
          <a class="brand" href={pageUrl("")}>
            <svg viewBox="0 0 32 32" aria-hidden="true">
              <rect width="32" height="32" rx="8" />
              <path d="M7 23 16 8l9 15h-6l-3-5-3 5z" />
            </svg>
            nomadd
          </a>
          {label?.Text && (
            <span class="tag label" style={{ backgroundColor: label.BackgroundColor, color: label.TextColor }}>
              {label.Text}
            </span>
          )}
          <button class="search-button" aria-label="Search" onClick={() => setSearching(true)}>
            <Icon path="M7 2a5 5 0 1 0 0 10A5 5 0 0 0 7 2M11 11l3 3" />
            <span>Search</span>
            <kbd>/</kbd>
          </button>
          <button class="menu" aria-label="Menu" aria-expanded={isMenuOpen} onClick={() => setMenuOpen(!isMenuOpen)}>
            <Icon path="M2 4h12M2 8h12M2 12h12" />
          </button>
        </div>
        <Navigation section={section} />
        <Footer />
      </aside>
      <main id="main">
        <Banner />
        <ErrorBoundary>{view}</ErrorBoundary>
      </main>
      {isSearching && (
        <QuickSearch
          pages={SECTIONS.map(([path, name]) => ({ kind: "Page", name, href: pageUrl(path) }))}
          onClose={() => setSearching(false)}
        />
      )}
      <Toasts />
    </div>
  );
}
