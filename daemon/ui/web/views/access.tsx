// Access control: the frame around the pages for policies, roles and tokens.

import { useAccess } from "../api/session";
import { Card, Empty, Header, Loading, Tabs } from "../components/basics";
import { links, pageUrl } from "../lib/router";
import { Policies, PolicyPage } from "./access/policies";
import { Roles } from "./access/roles";
import { Tokens } from "./access/tokens";

const TABS = [
  ["policies", "Policies"],
  ["roles", "Roles"],
  ["tokens", "Tokens"],
] as const;

export function AccessControl({ tab, id }: { tab: string; id: string }) {
  const { isLoaded, aclEnabled, management } = useAccess();
  const current = tab === "roles" || tab === "tokens" ? tab : "policies";
  if (!aclEnabled || !management) {
    const placeholder = aclEnabled ? (
      <Empty title="This needs a management token">
        <a class="button" href={links.signIn()}>
          Sign in
        </a>
      </Empty>
    ) : (
      <Empty title="ACLs are off">
        Anyone who can reach the agent has full access. Enable ACLs with <code>acl {"{ enabled = true }"}</code>.
      </Empty>
    );
    return (
      <>
        <Header title="Access control" />
        <Card>{isLoaded ? placeholder : <Loading />}</Card>
      </>
    );
  }
  if (current === "policies" && id)
    return <PolicyPage name={id === "new" && !location.search.includes("existing") ? "" : id} />;
  return (
    <>
      <Header title="Access control" />
      <Tabs current={current} tabs={TABS.map(([name, label]) => [name, label, pageUrl(`administration/${name}`)])} />
      {current === "policies" ? <Policies /> : current === "roles" ? <Roles /> : <Tokens />}
    </>
  );
}
