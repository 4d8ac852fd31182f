// Maps URLs to views.

import type { ComponentChildren } from "preact";
import { Empty, Header } from "./components/basics";
import { decode, pageUrl, parseNamespaced } from "./lib/router";
import { AccessControl } from "./views/access";
import { SignIn } from "./views/access/sign-in";
import { AllocationPage } from "./views/allocation";
import { DeploymentRedirect, Evaluations } from "./views/evaluations";
import { JOB_TABS, JobPage } from "./views/job";
import { Jobs } from "./views/jobs";
import { NodePage } from "./views/node";
import { Nodes } from "./views/nodes";
import { Overview } from "./views/overview";
import { RunJob } from "./views/run";
import { Servers } from "./views/servers";
import { ServicePage, Services } from "./views/services";
import { PluginPage, Storage, VolumePage } from "./views/storage";
import { Topology } from "./views/topology";
import { NewVariable, VariablePage, Variables } from "./views/variables";

/** The URL's navigation section and its view. Keys remount a view when it shows another object. */
export function route(pathname: string, params: URLSearchParams): [section: string, view: ComponentChildren] {
  const [first = "", ...rest] = pathname.split("/").filter(Boolean).slice(1);
  const [second = "", third = ""] = rest.map(decode);
  const namespace = params.get("namespace")?.replace(/^\*$/, "") || "default";
  const parseId = (from: number, tabs?: string[]) => {
    const found = parseNamespaced(rest.slice(from), namespace, tabs);
    return { ...found, key: `${found.ID}@${found.Namespace}` };
  };
  switch (first) {
    case "":
      return ["", <Overview />];
    case "jobs": {
      if (!second) return [first, <Jobs />];
      if (second === "run" && !third) return [first, <RunJob key={params.get("job")} />];
      const { key, tab, ...job } = parseId(0, JOB_TABS);
      return [first, <JobPage key={key} job={job} tab={tab} />];
    }
    case "allocations":
      return second
        ? ["jobs", <AllocationPage key={second} id={second} path={rest.slice(1).map(decode)} />]
        : ["jobs", <Jobs />];
    case "deployments":
      return ["jobs", <DeploymentRedirect key={second} id={second} />];
    case "evaluations":
      return [first, <Evaluations />];
    case "clients":
    case "nodes":
      return ["clients", second ? <NodePage key={second} id={second} /> : <Nodes />];
    case "topology":
      return [first, <Topology />];
    case "servers":
      return [first, <Servers />];
    case "services": {
      const { key, ID, Namespace } = parseId(0);
      return [first, second ? <ServicePage key={key} name={ID} namespace={Namespace} /> : <Services />];
    }
    case "csi":
    case "storage": {
      if (second === "plugins" && third) return ["storage", <PluginPage key={third} id={third} />];
      if (second !== "volumes" || !third) return ["storage", <Storage />];
      const { key, ID, Namespace } = parseId(rest.length > 2 ? 2 : 1);
      return [
        "storage",
        <VolumePage key={key} kind={third === "host" ? "host" : "csi"} id={ID} namespace={Namespace} />,
      ];
    }
    case "variables": {
      const { key, ID, Namespace } = parseId(1);
      if (second === "new") return [first, <NewVariable />];
      if (second === "var" && ID) return [first, <VariablePage key={key} path={ID} namespace={Namespace} />];
      return [first, <Variables prefix={second === "path" ? ID : ""} />];
    }
    case "administration":
    case "access-control":
      return ["administration", <AccessControl key={pathname} tab={second} id={third} />];
    case "settings":
      return [first, <SignIn />];
    default:
      return [
        "none",
        <>
          <Header title="Page not found" />
          <Empty title="The UI has no page at this address">
            <a href={pageUrl("")}>Go to the overview</a>
          </Empty>
        </>,
      ];
  }
}
