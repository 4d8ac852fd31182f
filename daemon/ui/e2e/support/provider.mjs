// A minimal mock OIDC provider that approves every sign-in as the user "ada".

import { generateKeyPairSync, sign } from "node:crypto";
import { createServer } from "node:http";
import { listen } from "./agent.mjs";

export const CLIENT_ID = "nomadd-ui-test";

export async function startProvider() {
  const { publicKey, privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const encode = (part) => Buffer.from(JSON.stringify(part)).toString("base64url");
  const jwt = (claims = {}) => {
    const now = Math.floor(Date.now() / 1000);
    const text = `${encode({ alg: "RS256", kid: "only" })}.${encode({ iss: issuer, aud: CLIENT_ID, sub: "ada", iat: now, exp: now + 600, ...claims })}`;
    return `${text}.${sign("sha256", Buffer.from(text), privateKey).toString("base64url")}`;
  };
  let nonce;
  const issuer = await listen(
    createServer((request, response) => {
      const { pathname, searchParams: params } = new URL(request.url, issuer);
      response.setHeader("Connection", "close");
      if (pathname === "/authorize") {
        nonce = params.get("nonce");
        const callbackQuery = new URLSearchParams({ code: "approved", state: params.get("state") });
        return response.writeHead(302, { Location: `${params.get("redirect_uri")}?${callbackQuery}` }).end();
      }
      const body = {
        "/.well-known/openid-configuration": {
          issuer,
          authorization_endpoint: `${issuer}/authorize`,
          token_endpoint: `${issuer}/token`,
          jwks_uri: `${issuer}/keys`,
          userinfo_endpoint: `${issuer}/user`,
          response_types_supported: ["code"],
          subject_types_supported: ["public"],
          id_token_signing_alg_values_supported: ["RS256"],
        },
        "/keys": { keys: [{ ...publicKey.export({ format: "jwk" }), kid: "only", alg: "RS256", use: "sig" }] },
        "/token": { access_token: "opaque", token_type: "Bearer", id_token: jwt({ nonce }) },
        "/user": { sub: "ada" },
      }[pathname];
      response.writeHead(body ? 200 : 404, { "Content-Type": "application/json" }).end(JSON.stringify(body));
    }),
  );
  return { issuer, jwt };
}
