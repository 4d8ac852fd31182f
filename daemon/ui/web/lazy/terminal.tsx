// A terminal, drawn by xterm.js, that is connected to a command in a task.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal as Xterm } from "@xterm/xterm";
import "@xterm/xterm/css/xterm.css";
import { useEffect, useRef } from "preact/hooks";
import { region, token, url } from "../api/client";
import { encodeBase64, decodeBase64 } from "../lib/format";

interface Props {
  allocation: string;
  task: string;
  command: string[];
  /** Called once, with a message that describes how the session ended. */
  onClose: (message: string) => void;
}

interface Frame {
  stdout?: { data?: string };
  stderr?: { data?: string };
  exited?: boolean;
  result?: { exit_code?: number };
}

const KEEPALIVE_INTERVAL = 10_000;
/** A paste is sent in chunks of this many bytes, well below the agent's limit for a frame. */
const MAX_INPUT = 64 << 10;

function connect(terminal: Xterm, { allocation, task, command, onClose }: Props): () => void {
  const path = url(`/v1/client/allocation/${allocation}/exec`, {
    task,
    tty: true,
    command: JSON.stringify(command),
    region,
    ws_handshake: true,
  });
  const socket = new WebSocket(location.origin.replace(/^http/, "ws") + path);
  const send = (frame: object) => socket.readyState === WebSocket.OPEN && socket.send(JSON.stringify(frame));
  const sendSize = () => send({ tty_size: { width: terminal.cols, height: terminal.rows } });
  let closeMessage = "The session could not be opened. The agent is unreachable, or it refused the connection.";

  socket.onopen = () => {
    closeMessage = "The connection was lost.";
    // Browsers cannot set headers on a WebSocket, so the token is its first message.
    send({ version: 1, auth_token: token.value });
    sendSize();
    terminal.options.disableStdin = false;
    terminal.focus();
  };
  socket.onmessage = (event: MessageEvent<string>) => {
    const frame = JSON.parse(event.data) as Frame;
    for (const data of [frame.stdout?.data, frame.stderr?.data]) if (data) terminal.write(decodeBase64(data));
    if (frame.exited) closeMessage = `The command exited with code ${frame.result?.exit_code ?? 0}.`;
  };
  socket.onclose = (event) => {
    terminal.options.disableStdin = true;
    onClose(event.reason || closeMessage);
  };
  terminal.onResize(sendSize);
  terminal.onData((text) => {
    const data = new TextEncoder().encode(text);
    for (let offset = 0; offset < data.length; offset += MAX_INPUT)
      send({ stdin: { data: encodeBase64(data.subarray(offset, offset + MAX_INPUT)) } });
  });
  const keepalive = setInterval(() => send({}), KEEPALIVE_INTERVAL);
  return () => {
    clearInterval(keepalive);
    socket.onclose = socket.onmessage = null;
    socket.close();
  };
}

/** One session, which lasts as long as the component is mounted. */
export default function Terminal(props: Props) {
  const element = useRef<HTMLDivElement>(null);
  const initial = useRef(props);
  useEffect(() => {
    const parent = element.current;
    if (!parent) return;
    const style = getComputedStyle(parent);
    const terminal = new Xterm({
      fontFamily: style.getPropertyValue("--mono"),
      fontSize: 13,
      scrollback: 10_000,
      disableStdin: true,
      minimumContrastRatio: 4.5,
      theme: { background: style.getPropertyValue("--console"), foreground: style.getPropertyValue("--console-text") },
    });
    const fit = new FitAddon();
    terminal.loadAddon(fit);
    terminal.open(parent);
    fit.fit();
    const observer = new ResizeObserver(() => fit.fit());
    observer.observe(parent);
    const disconnect = connect(terminal, initial.current);
    return () => {
      disconnect();
      observer.disconnect();
      terminal.dispose();
    };
  }, []);
  return (
    <div class="console">
      <div ref={element} />
    </div>
  );
}
