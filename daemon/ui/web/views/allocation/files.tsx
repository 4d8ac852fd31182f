// A browser for an allocation's directory. File contents are only ever shown as text.

import { download, get, request, url } from "../../api/client";
import { useLiveQuery } from "../../api/query";
import type { FileInfo, List } from "../../api/types";
import { Action } from "../../components/action";
import { Card, Code, Empty, QueryView, Notice, Time } from "../../components/basics";
import { Table } from "../../components/table";
import { bytes, compare, decodeText, printable } from "../../lib/format";
import { encodePath, links } from "../../lib/router";

const MAX_PREVIEW = 256 << 10;

interface Entry {
  info: FileInfo;
  children?: FileInfo[];
  text?: string;
}

async function load(id: string, path: string, signal: AbortSignal): Promise<Entry> {
  const api = (verb: string) => url(`/v1/client/fs/${verb}/${id}`, { path });
  const info = await get<FileInfo>(api("stat"), signal);
  if (info.IsDir) return { info, children: (await get<List<FileInfo>>(api("ls"), signal)) ?? [] };
  // Pipes and sockets have no size, and reading one would never end.
  if (info.Size === 0) return { info, text: "" };
  const response = await request(url(api("readat"), { offset: 0, limit: MAX_PREVIEW }), { signal });
  return { info, text: decodeText(new Uint8Array(await response.arrayBuffer()), info.Size <= MAX_PREVIEW) };
}

export function Files({ id, path }: { id: string; path: string[] }) {
  const fullPath = `/${path.join("/")}`;
  const query = useLiveQuery(`files ${id} ${fullPath}`, (signal) => load(id, fullPath, signal), {
    interval: 5000,
    uncached: true,
  });
  const link = (parts: string[]) => links.allocation(id, ["fs", ...parts.map(encodePath)].join("/"));
  const breadcrumbs = (
    <span class="path mono">
      <a href={link([])}>{id.slice(0, 8)}</a>
      {path.map((part, index) => (
        <span key={index}>
          {" "}
          / <a href={link(path.slice(0, index + 1))}>{printable(part)}</a>
        </span>
      ))}
    </span>
  );
  const view = ({ info, children, text }: Entry) => {
    if (children) {
      return (
        <Table
          rows={[...children].sort((a, b) => Number(b.IsDir) - Number(a.IsDir) || compare(a.Name, b.Name))}
          rowKey={(file) => file.Name}
          empty="This directory is empty"
          columns={[
            [
              "Name",
              (file) => (
                <a href={link([...path, file.Name])}>
                  {printable(file.Name)}
                  {file.IsDir && "/"}
                </a>
              ),
              "mono text",
            ],
            ["Size", (file) => (file.IsDir ? "" : bytes(file.Size))],
            ["Mode", (file) => file.FileMode, "mono desktop-only"],
            ["Modified", (file) => <Time value={file.ModTime} />, "desktop-only"],
          ]}
        />
      );
    }
    if (!text)
      return <Empty title={text === "" ? "This file is empty" : `This is a binary file of ${bytes(info.Size)}`} />;
    return (
      <>
        {info.Size > MAX_PREVIEW && (
          <Notice tone="neutral">
            These are the first {bytes(MAX_PREVIEW)} of {bytes(info.Size)}.
          </Notice>
        )}
        <Code label="File content">{text}</Code>
      </>
    );
  };
  const info = query.data?.info;
  const downloadButton = info && !info.IsDir && info.Size > 0 && (
    <Action label="Download" run={() => download(url(`/v1/client/fs/cat/${id}`, { path: fullPath }), info.Name)} />
  );
  return (
    <Card title={breadcrumbs} actions={downloadButton}>
      <QueryView query={query} subject="this path">
        {view}
      </QueryView>
    </Card>
  );
}
