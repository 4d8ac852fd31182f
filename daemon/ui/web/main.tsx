// Starts the UI.

import { render } from "preact";
import { get, token } from "./api/client";
import { connect } from "./api/events";
import { agentUi, signInFromUrl } from "./api/session";
import type { AgentUi } from "./api/types";
import { startRouter } from "./lib/router";
import { Shell } from "./shell";
import "./style/base.css";
import "./style/layout.css";
import "./style/components.css";
import "./style/views.css";

function loadAgentUi(): void {
  // A token that may not read the agent gets the defaults.
  get<{ config: { UI?: AgentUi } }>("/v1/agent/self").then(
    (self) => agentUi.set(self.config.UI ?? {}),
    () => agentUi.set({}),
  );
}

await signInFromUrl();
startRouter();
connect();
render(<Shell />, document.getElementById("app") ?? document.body);
loadAgentUi();
token.subscribe(loadAgentUi);
