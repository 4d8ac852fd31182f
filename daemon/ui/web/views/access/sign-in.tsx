// Signing in with a token, a JWT or an OIDC provider, and signing out.

import { call, token } from "../../api/client";
import { useLiveQuery, useQuery } from "../../api/query";
import { signInError, signInWithJwt, signInWithToken, startOidc, useAccess } from "../../api/session";
import type { AuthMethod, List, Token } from "../../api/types";
import { Action, CliHint, Form, field } from "../../components/action";
import { Card, Empty, ErrorNotice, DescriptionList, Field, Header, Loading } from "../../components/basics";
import { navigate, pageUrl } from "../../lib/router";
import { useStore } from "../../lib/store";
import { Expiry } from "./tokens";

async function completeSignIn(signingIn: Promise<void>): Promise<void> {
  signInError.set(undefined);
  await signingIn;
  navigate(pageUrl(""));
}

function SignInMethods() {
  const methods =
    useLiveQuery("auth methods", (signal) => call<List<AuthMethod>>("/v1/acl/auth-methods", { signal, secret: "" }), {})
      .data ?? [];
  const methodsOfType = (type: string) =>
    methods.filter((method) => method.Type === type).sort((a, b) => Number(b.Default) - Number(a.Default));
  return (
    <>
      {methodsOfType("OIDC").length > 0 && (
        <Card title="Single sign-on">
          <div class="body row">
            {methodsOfType("OIDC").map(({ Name }) => (
              <Action key={Name} kind="primary" label={`Sign in with ${Name}`} run={() => startOidc(Name)} />
            ))}
          </div>
        </Card>
      )}
      <Card title="With a token">
        <div class="body">
          <Form submitLabel="Sign in" run={(form) => completeSignIn(signInWithToken(field(form, "secret").trim()))}>
            <Field label="Secret ID" hint="It is kept in this browser until you sign out.">
              <input name="secret" type="password" required autocomplete="off" />
            </Field>
            <CliHint args={["ui", "-authenticate"]} />
          </Form>
        </div>
      </Card>
      {methodsOfType("JWT").length > 0 && (
        <Card title="With a JWT">
          <div class="body">
            <Form
              submitLabel="Sign in with JWT"
              run={(form) => completeSignIn(signInWithJwt(field(form, "method"), field(form, "jwt").trim()))}
            >
              <Field label="Auth method">
                <select name="method">
                  {methodsOfType("JWT").map(({ Name }) => (
                    <option key={Name}>{Name}</option>
                  ))}
                </select>
              </Field>
              <Field label="JWT">
                <input name="jwt" type="password" required autocomplete="off" />
              </Field>
            </Form>
          </div>
        </Card>
      )}
    </>
  );
}

export function SignIn() {
  const { isLoaded, aclEnabled } = useAccess();
  const self = useQuery<Token>(aclEnabled && token.value ? "/v1/acl/token/self" : null, { uncached: true }).data;
  return (
    <div class="stack narrow-page">
      <Header title={self ? "Your token" : "Sign in"}>
        {token.value && <button onClick={() => token.set("")}>Sign out</button>}
      </Header>
      <ErrorNotice error={useStore(signInError)} />
      {self && (
        <Card>
          <DescriptionList
            items={{
              Name: self.Name,
              Type: self.Type,
              Policies: self.Policies?.join(", "),
              Roles: self.Roles?.map((role) => role.Name).join(", "),
              Expires: <Expiry token={self} />,
              "Accessor ID": <span class="mono">{self.AccessorID}</span>,
            }}
          />
        </Card>
      )}
      {aclEnabled ? (
        <SignInMethods />
      ) : (
        <Card>{isLoaded ? <Empty title="ACLs are off">This cluster needs no sign-in.</Empty> : <Loading />}</Card>
      )}
    </div>
  );
}
