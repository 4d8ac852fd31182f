// Reads task logs into a bounded buffer, and resumes where it was after a lost connection.

import { sleep } from "../lib/store";
import { messageOf, textChunks, request, statusOf, url } from "./client";
import { decodeBase64, printable } from "../lib/format";

export interface LogSource {
  allocation: string;
  task: string;
  type: string;
  label: string;
}
export interface LogLine {
  label: string;
  text: string;
  notice?: boolean;
}

interface Frame {
  Data?: string;
  File?: string;
  Offset?: number;
}

export const MAX_LINES = 50_000;
const MAX_CHARACTERS = 8_000_000;
/** Longer lines continue on the next row. */
const MAX_LINE_LENGTH = 2000;
/** Browsers allow six connections to a host. With more sources than this, they are polled in turn. */
const MAX_STREAMS = 2;
const POLL_INTERVAL = 1000;
const INITIAL_BYTES = 1 << 20;
const POLL_BYTES = 8 << 10;

/** The newest lines of one or more logs, in the order of their arrival. */
export class LogBuffer {
  lines: LogLine[] = [];
  /** Incremented on every change. */
  version = 0;
  /** The reason why a source cannot be read, by its label. */
  readonly errors = new Map<string, string>();
  #characters = 0;

  push(line: LogLine): void {
    this.lines.push(line);
    this.#characters += line.text.length;
    this.version++;
    if (this.lines.length <= MAX_LINES && this.#characters <= MAX_CHARACTERS) return;
    // Dropping a tenth at once keeps the cost per line constant.
    for (const old of this.lines.splice(0, Math.ceil(this.lines.length / 10))) this.#characters -= old.text.length;
  }

  setError(label: string, error?: string): void {
    if (this.errors.get(label) === error) return;
    if (error === undefined) this.errors.delete(label);
    else this.errors.set(label, error);
    this.version++;
  }
}

/** The frames of a log response, which are flat JSON objects with nothing between them. */
async function* frames(response: Response): AsyncGenerator<Frame> {
  let rest = "";
  for await (const chunk of textChunks(response)) {
    let from = rest.length;
    rest += chunk;
    for (let end; (end = rest.indexOf("}", from)) >= 0;) {
      let frame: Frame;
      try {
        frame = JSON.parse(rest.slice(0, end + 1)) as Frame;
      } catch {
        // The brace is part of a file name.
        from = end + 1;
        continue;
      }
      rest = rest.slice(end + 1);
      from = 0;
      yield frame;
    }
  }
}

/** One log, with the position up to which it has been read. */
export class LogReader {
  readonly #source: LogSource;
  readonly #buffer: LogBuffer;
  readonly #decoder = new TextDecoder();
  /** The number of the rotated file and the offset in it; the file is -1 before the first read. */
  #file = -1;
  #offset = 0;
  #partial = "";
  #skipPartialLine = false;

  constructor(source: LogSource, buffer: LogBuffer) {
    this.#source = source;
    this.#buffer = buffer;
  }

  /** Reads new output, starting at most `limit` bytes before the end of the log. */
  async read(follow: boolean, limit: number, signal: AbortSignal): Promise<void> {
    const { label } = this.#source;
    try {
      const isResumed = this.#file >= 0;
      if (!isResumed || !(await this.#readTail(follow, POLL_BYTES, false, signal)))
        await this.#readTail(follow, limit, true, signal);
    } catch (error) {
      if (!signal.aborted)
        this.#buffer.setError(label, statusOf(error) === undefined ? "The connection was lost." : messageOf(error));
    }
  }

  /** Returns false, having read nothing, if the tail leaves a gap and `acceptGap` is false. */
  async #readTail(follow: boolean, bytes: number, acceptGap: boolean, signal: AbortSignal): Promise<boolean> {
    const { allocation, task, type, label } = this.#source;
    const attempt = new AbortController();
    const abort = () => attempt.abort();
    signal.addEventListener("abort", abort);
    try {
      const path = url(`/v1/client/fs/logs/${allocation}`, { task, type, follow, origin: "end", offset: bytes });
      const response = await request(path, { signal: attempt.signal });
      this.#buffer.setError(label);
      let isFirst = true;
      let isIdle = true;
      for await (const frame of frames(response)) {
        if (!frame.Data) {
          // A heartbeat. A prompt or a progress line has no line end, and is shown once output pauses.
          this.#flush();
          continue;
        }
        const data = decodeBase64(frame.Data);
        const file = Number(/\d+$/.exec(frame.File ?? "")?.[0] ?? 0);
        const end = frame.Offset ?? 0;
        const start = end - data.length;
        if (isFirst && (file > this.#file ? file > 0 || start > 0 : file === this.#file && start > this.#offset)) {
          if (!acceptGap) return false;
          this.#flush();
          this.#buffer.push({
            label,
            notice: true,
            text: "Earlier output is left out. Download the log to see all of it.",
          });
          this.#skipPartialLine = start > 0 && data.includes(10);
        }
        isFirst = false;
        if (file < this.#file || (file === this.#file && end <= this.#offset)) continue;
        this.#append(data.subarray(file === this.#file ? Math.max(0, this.#offset - start) : 0));
        [this.#file, this.#offset, isIdle] = [file, end, false];
      }
      if (isIdle || follow) this.#flush();
      return true;
    } finally {
      abort();
      signal.removeEventListener("abort", abort);
    }
  }

  #append(data: Uint8Array): void {
    const lines = (this.#partial + this.#decoder.decode(data, { stream: true })).split("\n");
    this.#partial = lines.pop() ?? "";
    if (this.#skipPartialLine) lines.shift();
    this.#skipPartialLine = false;
    for (const line of lines) this.#emit(line.endsWith("\r") ? line.slice(0, -1) : line);
    if (this.#partial.length > MAX_LINE_LENGTH) this.#flush();
  }

  #flush(): void {
    if (this.#partial) this.#emit(this.#partial);
    this.#partial = "";
  }

  #emit(line: string): void {
    const text = printable(line);
    for (let offset = 0; offset === 0 || offset < text.length; offset += MAX_LINE_LENGTH) {
      this.#buffer.push({ label: this.#source.label, text: text.slice(offset, offset + MAX_LINE_LENGTH) });
    }
  }
}

/** Follows logs until the signal aborts. */
export function followLogs(readers: LogReader[], signal: AbortSignal): void {
  const follow = readers.length <= MAX_STREAMS;
  const limit = Math.max(64 << 10, Math.floor(INITIAL_BYTES / readers.length));
  for (let worker = 0; worker < Math.min(MAX_STREAMS, readers.length); worker++) {
    void (async () => {
      while (!signal.aborted) {
        for (const reader of readers.filter((_, index) => index % MAX_STREAMS === worker)) {
          if (!signal.aborted) await reader.read(follow, limit, signal);
        }
        await sleep(POLL_INTERVAL, signal);
      }
    })();
  }
}
