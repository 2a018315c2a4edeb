import { useLayoutEffect, useRef } from "preact/hooks";
import { type Sample } from "@/gen/argon/v1/metrics_service_pb";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";

const height = 140;
// These colors have enough contrast in both themes.
const colors = ["#8570f0", "#17a398"];
const axis = { stroke: "#80848f", font: "11px Inter", grid: { stroke: "#80848f22", width: 1 }, ticks: { show: false } };
const powersOfTwo = Array.from({ length: 60 }, (_, i) => 2 ** (i - 4));

export interface Metric {
  title: string;
  series: Record<string, (sample: Sample) => number>;
  format(value: number): string;
  minimumTop: number;
}

/** Converts samples to columns, with a null after each sample that is followed by a gap. */
function toColumns(samples: Sample[], step: number, metric: Metric): uPlot.AlignedData {
  const points = samples.flatMap((sample, i): { time: number; sample?: Sample }[] => {
    const time = Number(sample.unixSeconds);
    return Number(samples[i + 1]?.unixSeconds) - time > step
      ? [{ time, sample }, { time: time + 1 }]
      : [{ time, sample }];
  });
  return [
    points.map((p) => p.time),
    ...Object.values(metric.series).map((read) => points.map((p) => (p.sample ? read(p.sample) : null))),
  ];
}

function options({ series, format, minimumTop }: Metric, width: number): uPlot.Options {
  const clock = (seconds: number) => new Date(seconds * 1000).toTimeString().slice(0, 5);
  // The legend shows the latest value unless the pointer is over the chart.
  const legend =
    (show: (n: number) => string): uPlot.Series.Value =>
    (plot, value, column, index) => {
      const shown = index === null ? plot.data[column]?.at(-1) : value;
      return typeof shown === "number" ? show(shown) : "–";
    };
  return {
    width,
    height,
    cursor: { y: false, sync: { key: "metrics" } },
    scales: { y: { range: (_plot, _min, max) => [0, Math.max(minimumTop, 1.1 * max)] } },
    axes: [
      {
        ...axis,
        size: 24,
        space: 70,
        incrs: [60, 300, 600, 1800, 3600, 10800, 21600, 43200],
        values: (_, ticks) => ticks.map(clock),
      },
      { ...axis, size: 72, space: 22, incrs: powersOfTwo, values: (_, ticks) => ticks.map(format) },
    ],
    series: [
      { value: legend(clock) },
      ...Object.keys(series).map((label, i) => ({
        label,
        stroke: colors[i],
        fill: `${colors[i]}1c`,
        width: 1.5,
        value: legend(format),
      })),
    ],
  };
}

export function Plot({ metric, samples, step }: { metric: Metric; samples: Sample[]; step: number }) {
  const ref = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    const element = ref.current!;
    const plot = new uPlot(options(metric, element.clientWidth), toColumns(samples, step, metric), element);
    const observer = new ResizeObserver(() => plot.setSize({ width: element.clientWidth, height }));
    observer.observe(element);
    return () => {
      observer.disconnect();
      plot.destroy();
    };
  }, [metric, samples, step]);
  return <div ref={ref} class="plot" />;
}
