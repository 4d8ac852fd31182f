// Live CPU and memory charts. Agents keep no history, so a chart starts when it is opened.

import { useEffect, useState } from "preact/hooks";
import { bytes, megahertz } from "../lib/format";
import { Chart } from "./lazy";

export const SAMPLE_INTERVAL = 1000;
const MAX_SAMPLES = 300;

/** CPU in MHz and memory in bytes. */
export interface Sample {
  cpu: number;
  memory: number;
}

interface Props {
  /** The latest stats response. A sample is recorded whenever this is a new object. */
  response: object | undefined;
  sample: Sample | undefined;
  limit: Sample;
}

export function UsageCharts({ response, sample, limit }: Props) {
  const [history, setHistory] = useState<(Sample & { time: number })[]>([]);
  const [cpu, memory] = [sample?.cpu, sample?.memory];
  useEffect(() => {
    if (cpu === undefined || memory === undefined) return;
    setHistory((previous) => [...previous.slice(1 - MAX_SAMPLES), { cpu, memory, time: Date.now() / 1000 }]);
  }, [response, cpu, memory]);
  const chart = (name: string, key: keyof Sample, format: (value: number) => string) => (
    <figure class="chart">
      <figcaption>
        <span class="muted">{name}</span> <strong>{sample ? format(sample[key]) : "–"}</strong>{" "}
        <span class="muted">of {format(limit[key])}</span>
      </figcaption>
      <Chart
        times={history.map((point) => point.time)}
        values={history.map((point) => point[key])}
        limit={limit[key]}
        format={format}
      />
    </figure>
  );
  return (
    <div class="charts">
      {chart("CPU", "cpu", megahertz)}
      {chart("Memory", "memory", bytes)}
    </div>
  );
}
