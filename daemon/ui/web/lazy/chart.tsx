// A line chart over time, drawn by uPlot.

import { useLayoutEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";

interface Props {
  times: number[];
  values: number[];
  limit: number;
  format: (value: number) => string;
}

/** A canvas cannot use the style sheet's colours. These suit both themes. */
const COLORS = { text: "#778290", grid: "#8d98a530", line: "#1fa295", area: "#1fa29524" };
const HEIGHT = 150;
/** The shortest span of the time axis, in seconds. */
const MIN_SPAN = 60;

/** uPlot's own range would spread a single point over years. */
function timeRange(times: ArrayLike<number>): [number, number] {
  const end = times[times.length - 1] ?? Date.now() / 1000;
  return [Math.min(times[0] ?? end, end - MIN_SPAN), end];
}

export default function Chart({ times, values, limit, format }: Props) {
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>();

  useLayoutEffect(() => {
    const parent = element.current;
    if (!parent) return;
    const axis = {
      stroke: COLORS.text,
      grid: { stroke: COLORS.grid, width: 1 },
      ticks: { show: false },
      font: "11px system-ui, sans-serif",
    };
    const clockTime = (seconds: number) => new Date(seconds * 1000).toLocaleTimeString("en-GB");
    const chart = new uPlot(
      {
        width: parent.clientWidth,
        height: HEIGHT,
        legend: { show: false },
        cursor: { show: false },
        padding: [10, 24, 0, 0],
        scales: {
          x: { time: false, range: ({ data: [timestamps] }) => timeRange(timestamps) },
          y: { range: (_, __, highest) => [0, Math.max(limit, highest || 0, 1)] },
        },
        axes: [
          {
            ...axis,
            size: 28,
            gap: 10,
            space: 90,
            incrs: [15, 30, 60, 120, 300, 900, 3600, 86_400],
            grid: { show: false },
            values: (_, ticks) => ticks.map(clockTime),
          },
          {
            ...axis,
            size: 64,
            splits: (_, __, ___, highest) => [0, highest / 2, highest],
            values: (_, ticks) => ticks.map(format),
          },
        ],
        series: [{}, { stroke: COLORS.line, fill: COLORS.area, width: 2, points: { show: false } }],
      },
      [[], []],
      parent,
    );
    plot.current = chart;
    const observer = new ResizeObserver(() => chart.setSize({ width: parent.clientWidth, height: HEIGHT }));
    observer.observe(parent);
    return () => {
      observer.disconnect();
      chart.destroy();
    };
  }, [limit, format]);

  useLayoutEffect(() => plot.current?.setData([times, values]));
  return <div class="plot" ref={element} />;
}
