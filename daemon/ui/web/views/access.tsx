// Access control: the frame around the pages for policies, roles and tokens.

import { useAccess } from "../api/session";
import { Card, Empty, Header, Loading, Tabs } from "../components/basics";
import { links, page } from "../lib/router";
import { Policies, PolicyPage } from "./access/policies";
import { Roles } from "./access/roles";
import { Tokens } from "./access/tokens";

const TABS = [
  ["policies", "Policies"],
  ["roles", "Roles"],
  ["tokens", "Tokens"],
] as const;

export function AccessControl({ tab, id }: { tab: string; id: string }) {
  const { known, aclEnabled, management } = useAccess();
  const current = tab === "roles" || tab === "tokens" ? tab : "policies";
  if (!aclEnabled || !management) {
    const refusal = aclEnabled ? (
      <Empty title="This needs a management token">
        <a class="button" href={links.signIn()}>
          Sign in
        </a>
      </Empty>
    ) : (
      <Empty title="ACLs are off">
        Whoever reaches the agent may do everything. Turn them on with <code>acl {"{ enabled = true }"}</code>.
      </Empty>
    );
    return (
      <>
        <Header title="Access control" />
        <Card>{known ? refusal : <Loading />}</Card>
      </>
    );
  }
  if (current === "policies" && id)
    return <PolicyPage name={id === "new" && !location.search.includes("existing") ? "" : id} />;
  return (
    <>
      <Header title="Access control" />
      <Tabs current={current} tabs={TABS.map(([name, label]) => [name, label, page(`administration/${name}`)])} />
      {current === "policies" ? <Policies /> : current === "roles" ? <Roles /> : <Tokens />}
    </>
  );
}
