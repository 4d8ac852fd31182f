// The servers of all regions, and every gossip member of this one.

import { get } from "../api/client";
import { useList, useLiveQuery } from "../api/query";
import type { Host, List, Member } from "../api/types";
import { Card, Header, QueryView, Placeholder, Status, Tag } from "../components/basics";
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

export const useServers = (enabled = true) =>
  useLiveQuery(enabled ? "servers" : null, loadServers, { interval: INTERVAL });

export function Servers() {
  const hosts = useList<Host>("/v1/agent/hosts", { topics: ["Node"], interval: INTERVAL });
  return (
    <>
      <Header title="Servers" />
      <Card>
        <QueryView query={useServers()} subject="servers">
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
                      <Status value={server.Status} />
                      {server.isLeader && <Tag>leader</Tag>}
                    </span>
                  ),
                ],
                ["Address", (server) => hostPort(server.Addr, server.Port), "mono desktop-only"],
                ["Region", (server) => server.Tags?.region, "desktop-only"],
                ["Datacenter", (server) => server.Tags?.dc, "desktop-only"],
              ]}
            />
          )}
        </QueryView>
      </Card>
      <Card title="Gossip members">
        <QueryView query={hosts} subject="gossip members">
          {(rows) => (
            <Table
              rows={[...rows].sort(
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
                ["Status", (host) => <Status value={host.Status} />],
                ["Role", (host) => host.Role, "desktop-only"],
                ["Address", (host) => host.Address || <Placeholder />, "mono desktop-only"],
                ["Datacenter", (host) => host.Datacenter, "desktop-only"],
                ["Version", (host) => host.Version, "desktop-only"],
              ]}
            />
          )}
        </QueryView>
      </Card>
    </>
  );
}
