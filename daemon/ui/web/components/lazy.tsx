// The editor, the terminal and the charts are large, and are loaded when a view first needs them.

import type { ComponentType } from "preact";
import { useEffect, useState } from "preact/hooks";
import { Empty, Loading } from "./basics";

function lazy<Props extends object>(load: () => Promise<{ default: ComponentType<Props> }>) {
  let Component: ComponentType<Props> | undefined;
  return function Lazy(props: Props) {
    const [state, setState] = useState("loading");
    useEffect(() => {
      if (Component) return;
      load().then(
        (module) => {
          Component = module.default;
          setState("loaded");
        },
        () => setState("failed"),
      );
    }, []);
    if (Component) return <Component {...props} />;
    if (state !== "failed") return <Loading />;
    return (
      <Empty title="This part of the UI did not load">
        <p>The agent is unreachable, or it has been upgraded since this page was opened.</p>
        <button type="button" onClick={() => location.reload()}>
          Reload
        </button>
      </Empty>
    );
  };
}

export const Editor = lazy(() => import("../lazy/editor"));
export const Terminal = lazy(() => import("../lazy/terminal"));
export const Chart = lazy(() => import("../lazy/chart"));
