// The servers of all regions, and every gossip member of this one.

import { get } from "../api/client";
import { useList, useLive } from "../api/query";
import type { Host, List, Member } from "../api/types";
import { Card, Header, Loaded, None, Status, Tag } from "../components/basics";
import { Table } from "../components/table";
import { compare, hostPort } from "../lib/format";
import { links } from "../lib/router";

/** Gossip has no events. */
const INTERVAL = 3000;

interface Server extends Member {
  isLeader: boolean;
  isLocal: boolean;
}

async function loadServers(signal: AbortSignal): Promise<Server[]> {
  const [members, leader] = await Promise.all([
    get<{ ServerRegion: string; Members: List<Member> }>("/v1/agent/members", signal),
    // The servers matter most when there is no leader.
    get<string>("/v1/status/leader?stale=true", signal).catch(() => ""),
  ]);
  const servers = (members.Members ?? []).map((member) => ({
    ...member,
    isLeader: [member.Tags?.rpc_addr, member.Addr].some(
      (host) => host && hostPort(host, Number(member.Tags?.port)) === leader,
    ),
    isLocal: member.Tags?.region === members.ServerRegion,
  }));
  return servers.sort((a, b) => Number(b.isLocal) - Number(a.isLocal) || compare(a.Name, b.Name));
}

export const useServers = (isWanted = true) => useLive(isWanted ? "servers" : null, loadServers, { every: INTERVAL });

export function Servers() {
  const hosts = useList<Host>("/v1/agent/hosts", { topics: ["Node"], every: INTERVAL });
  return (
    <>
      <Header title="Servers" />
      <Card>
        <Loaded query={useServers()} what="servers">
          {(servers) => (
            <Table
              rows={servers}
              rowKey={(server) => server.Name}
              empty="No servers are known"
              columns={[
                ["Server", (server) => <strong>{server.Name}</strong>, "text"],
                [
                  "Status",
                  (server) => (
                    <span class="badges">
                      <Status is={server.Status} />
                      {server.isLeader && <Tag>leader</Tag>}
                    </span>
                  ),
                ],
                ["Address", (server) => hostPort(server.Addr, server.Port), "mono wide"],
                ["Region", (server) => server.Tags?.region, "wide"],
                ["Datacenter", (server) => server.Tags?.dc, "wide"],
              ]}
            />
          )}
        </Loaded>
      </Card>
      <Card title="Gossip members">
        <Loaded query={hosts} what="gossip members">
          {(all) => (
            <Table
              rows={[...all].sort(
                (a, b) => Number(a.Status === "alive") - Number(b.Status === "alive") || compare(a.Name, b.Name),
              )}
              rowKey={(host) => host.ID + host.Name}
              empty="No members are known"
              columns={[
                [
                  "Member",
                  (host) => (host.Role.includes("client") ? <a href={links.node(host.ID)}>{host.Name}</a> : host.Name),
                  "text",
                ],
                ["Status", (host) => <Status is={host.Status} />],
                ["Role", (host) => host.Role, "wide"],
                ["Address", (host) => host.Address || <None />, "mono wide"],
                ["Datacenter", (host) => host.Datacenter, "wide"],
                ["Version", (host) => host.Version, "wide"],
              ]}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}
