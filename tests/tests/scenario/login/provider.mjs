// An OIDC provider on a loopback port, whose one user signs in and consents without a form.
// /callback stands in for the relying party's page, and returns its query parameters as JSON.

import { createServer } from "node:http";
import Provider from "oidc-provider";

const port = Number(process.argv[2]);
const issuer = `http://127.0.0.1:${port}`;

const provider = new Provider(issuer, {
  clients: [{ client_id: "nomad", client_secret: "client-secret", redirect_uris: [`${issuer}/callback`] }],
  claims: { openid: ["sub"], groups: ["groups"] },
  features: { devInteractions: { enabled: false } },
  pkce: { required: () => true },
  findAccount: (_, accountId) => ({ accountId, claims: () => ({ sub: accountId, groups: ["ops"] }) }),
});
const serve = provider.callback();

createServer(async (request, response) => {
  const url = new URL(request.url, issuer);
  if (url.pathname === "/callback") {
    response.end(JSON.stringify(Object.fromEntries(url.searchParams)));
  } else if (url.pathname.startsWith("/interaction/")) {
    const { params } = await provider.interactionDetails(request, response);
    const grant = new provider.Grant({ accountId: "ada", clientId: params.client_id });
    grant.addOIDCScope(params.scope);
    const result = { login: { accountId: "ada" }, consent: { grantId: await grant.save() } };
    await provider.interactionFinished(request, response, result);
  } else {
    serve(request, response);
  }
}).listen(port, "127.0.0.1");
