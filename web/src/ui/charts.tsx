import { type Duration } from "@bufbuild/protobuf/wkt";
import { useMemo } from "preact/hooks";
import { rpc } from "@/api/rpc";
import { type Named } from "@/api/store";
import { type Sample } from "@/gen/argon/v1/metrics_service_pb";
import { bytes } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { currentProject, param } from "@/lib/router";
import { Failure, ParamSelect } from "@/ui/display";
import { Card, Empty, lazy } from "@/ui/layout";
import { type Metric } from "@/ui/plot";

const Plot = lazy(async () => (await import("./plot")).Plot);

const rate = { format: (n: number) => `${bytes(n)}/s`, minimumTop: 1024 };
const metrics: Metric[] = [
  { title: "CPU", series: { Cores: (s) => s.cpuCores }, format: (n) => n.toFixed(2), minimumTop: 1 },
  { title: "Memory", series: { Used: (s) => s.memoryBytes }, format: bytes, minimumTop: 1 << 20 },
  {
    title: "Disk",
    series: { Read: (s) => s.diskReadBytesPerSecond, Written: (s) => s.diskWrittenBytesPerSecond },
    ...rate,
  },
  {
    title: "Network",
    series: { Received: (s) => s.networkReceivedBytesPerSecond, Sent: (s) => s.networkSentBytesPerSecond },
    ...rate,
  },
];

const range = () => ({ seconds: 3600n * ({ "6h": 6n, "24h": 24n }[param("range")] ?? 1n) });
const refreshMs = 15_000;

function Charts({ data, error }: { data?: { samples: Sample[]; step?: Duration }; error?: string }) {
  return (
    <>
      <div class="row">
        <h2>Usage</h2>
        <div class="end">
          <ParamSelect
            name="range"
            label="Time range"
            options={[
              ["", "Last hour"],
              ["6h", "Last 6 hours"],
              ["24h", "Last 24 hours"],
            ]}
          />
        </div>
      </div>
      <Failure error={error} />
      <div class="split">
        {metrics.map((metric) => (
          <Card title={metric.title}>
            {data && data.samples.length > 1 ? (
              <Plot metric={metric} samples={data.samples} step={Number(data.step?.seconds)} />
            ) : (
              <Empty>Not enough samples yet.</Empty>
            )}
          </Card>
        ))}
      </div>
    </>
  );
}

export function WorkloadCharts({ of: { name, project } }: { of: Named }) {
  return <Charts {...useQuery(rpc.metrics.getWorkloadMetrics, { name, range: range() }, { project, refreshMs })} />;
}

export function ServerCharts({ name }: { name: string }) {
  return <Charts {...useQuery(rpc.metrics.getServerMetrics, { name, range: range() }, { refreshMs })} />;
}

/** Returns the latest samples of servers and workloads, by ID. */
export function useUsage(request: { serversOnly?: boolean }) {
  const { data } = useQuery(rpc.metrics.listUsage, request, { project: currentProject.value, refreshMs });
  return useMemo(() => new Map(data?.usage.map((u) => [u.id, u.sample])), [data]);
}
