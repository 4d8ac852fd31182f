// Sign-in and the current token's permissions. The agent enforces ACLs; the UI only hides actions that it would reject.

import { ApiError, call, get, statusOf, token, url } from "./client";
import { Store } from "../lib/store";
import { useLiveQuery } from "./query";
import type { AgentUi, Capabilities, Token } from "./types";

const UNRESTRICTED: Capabilities = {
  Enabled: false,
  Management: true,
  Namespace: [],
  Node: "write",
  Agent: "write",
  Operator: "write",
};
const OIDC_KEY = "nomadd.oidc";

/** The agent's `ui` block. */
export const agentUi = new Store<AgentUi>({});

/** Why the last sign-in by link or by OIDC failed. */
export const signInError = new Store<unknown>(undefined);

export interface Access {
  /** Whether the capabilities request has finished. Until then nothing is allowed. */
  isLoaded: boolean;
  aclEnabled: boolean;
  management: boolean;
  /** The agent's error, if it rejects the stored token. */
  tokenError?: unknown;
  can: (...anyOf: string[]) => boolean;
  has: (scope: "Node" | "Agent" | "Operator" | "Variables", level: "read" | "write") => boolean;
}

/** In-flight requests, shared by components that load capabilities at the same time. */
const pending = new Map<string, Promise<Capabilities>>();

function loadCapabilities(path: string): Promise<Capabilities> {
  const key = `${token.value} ${path}`;
  const promise =
    pending.get(key) ??
    get<Capabilities>(path)
      .catch((error: unknown) => {
        // A request may reach a server of a release that has no ACLs.
        if (statusOf(error) === 404 || statusOf(error) === 501) return UNRESTRICTED;
        throw error;
      })
      .finally(() => pending.delete(key));
  pending.set(key, promise);
  return promise;
}

/** What the token may do in a namespace; with `*`, in at least one. */
export function useAccess(namespace = "*"): Access {
  const path = url("/v1/acl/token/self/capabilities", { namespace });
  const { data, error } = useLiveQuery(path, () => loadCapabilities(path), {});
  const isForbidden = statusOf(error) === 403;
  const isUnrestricted = data !== undefined && (!data.Enabled || data.Management);
  return {
    isLoaded: data !== undefined || error !== undefined,
    aclEnabled: data?.Enabled ?? isForbidden,
    management: isUnrestricted,
    tokenError: isForbidden ? error : undefined,
    can: (...anyOf) => isUnrestricted || anyOf.some((capability) => data?.Namespace?.includes(capability)),
    has: (scope, level) => isUnrestricted || (data !== undefined && [level, "write", undefined].includes(data[scope])),
  };
}

/** Stores a secret after the agent has accepted it. */
export async function signInWithToken(secret: string): Promise<void> {
  if (!/^[\x21-\x7e]+$/.test(secret))
    throw new ApiError(400, "A token has no spaces or special characters. Paste its Secret ID.");
  await call("/v1/acl/token/self", { secret });
  token.set(secret);
}

/** Sign-in requests are anonymous, so that an expired token does not make them fail. */
const putAnonymous = <T>(path: string, body: unknown) => call<T>(path, { method: "PUT", body, secret: "" });

export async function signInWithJwt(method: string, jwt: string): Promise<void> {
  token.set((await putAnonymous<Token>("/v1/acl/login", { AuthMethodName: method, LoginToken: jwt })).SecretID ?? "");
}

interface OidcAttempt {
  AuthMethodName: string;
  ClientNonce: string;
  RedirectURI: string;
}

/** Sends the browser to the provider, which returns it to the sign-in page. */
export async function startOidc(method: string): Promise<void> {
  const nonce = Array.from(crypto.getRandomValues(new Uint8Array(20)), (byte) => byte.toString(16).padStart(2, "0"));
  const attempt: OidcAttempt = {
    AuthMethodName: method,
    ClientNonce: nonce.join(""),
    RedirectURI: `${location.origin}/ui/settings/tokens`,
  };
  const { AuthURL } = await putAnonymous<{ AuthURL: string }>("/v1/acl/oidc/auth-url", attempt);
  if (!/^https?:\/\//i.test(AuthURL)) throw new Error("The provider's address is not an http(s) URL.");
  sessionStorage.setItem(OIDC_KEY, JSON.stringify(attempt));
  location.assign(AuthURL);
}

async function completeOidc(params: URLSearchParams): Promise<Token> {
  const attempt = sessionStorage.getItem(OIDC_KEY);
  sessionStorage.removeItem(OIDC_KEY);
  if (!attempt) throw new Error("This sign-in was not started in this tab. Start it again.");
  if (params.has("error"))
    throw new Error(
      `The provider rejected the sign-in: ${params.get("error_description") ?? params.get("error") ?? ""}`,
    );
  const callback = { Code: params.get("code"), State: params.get("state"), Iss: params.get("iss") ?? "" };
  return putAnonymous<Token>("/v1/acl/oidc/complete-auth", { ...(JSON.parse(attempt) as OidcAttempt), ...callback });
}

/** Finishes a sign-in whose secret is in the URL: a one-time token, or an OIDC provider's callback. */
export async function signInFromUrl(): Promise<void> {
  const params = new URLSearchParams(location.search);
  const oneTimeSecret = params.get("ott");
  const isCallback = location.pathname === "/ui/settings/tokens" && (params.has("code") || params.has("error"));
  if (!oneTimeSecret && !isCallback) return;
  const remainingParams = new URLSearchParams(isCallback ? "" : params);
  remainingParams.delete("ott");
  history.replaceState(null, "", url(location.pathname, Object.fromEntries(remainingParams)));
  try {
    const exchange = () =>
      putAnonymous<{ Token: Token }>("/v1/acl/token/onetime/exchange", { OneTimeSecretID: oneTimeSecret });
    token.set((oneTimeSecret ? (await exchange()).Token : await completeOidc(params)).SecretID ?? "");
  } catch (error) {
    signInError.set(error);
    history.replaceState(null, "", "/ui/settings/tokens");
  }
}
