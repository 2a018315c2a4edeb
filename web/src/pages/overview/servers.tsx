import { seesCluster } from "@/api/session";
import { type Live } from "@/api/store";
import { type Sample } from "@/gen/argon/v1/metrics_service_pb";
import { cores, count } from "@/lib/format";
import { machineState } from "@/pages/machines/actions";
import { serverState } from "@/pages/servers/detail";
import { serversByZone } from "@/pages/servers/list";
import { useUsage } from "@/ui/charts";
import { Badge, Link, Meter, serverLink, toneOf } from "@/ui/display";
import { placedWorkloads, ResourceLink, type Workload } from "@/ui/links";

const maxServers = 12;
const maxWorkloads = 15;

function Usage({ server: { view, record }, sample }: { server: Live<"server">; sample?: Sample }) {
  const { usage } = view;
  return (
    <dl class="facts usage">
      {Object.entries({
        CPUs: <Meter label="CPUs busy" used={sample?.cpuCores} total={record.capacity?.cpus} format={cores} />,
        Memory: (
          <Meter
            label="Memory allocated"
            used={view.allocated?.memoryBytes ?? 0}
            total={record.capacity?.memoryBytes}
          />
        ),
        Disk: <Meter label="Disk used" used={usage && usage.totalBytes - usage.freeBytes} total={usage?.totalBytes} />,
      }).map(([term, meter]) => (
        <div>
          <dt>{term}</dt>
          <dd>{meter}</dd>
        </div>
      ))}
    </dl>
  );
}

function ServerCard({
  server,
  workloads = [],
  sample,
}: {
  server: Live<"server">;
  workloads?: Workload[];
  sample?: Sample;
}) {
  const { alive } = server.view;
  return (
    <section class={alive ? "card" : "card bad"} aria-label={`Server ${server.name}`}>
      <header>
        <strong>{serverLink(server.name)}</strong>
        <small>{server.record.zone}</small>
        <span class="end">
          <Badge state={serverState(server)} />
        </span>
      </header>
      {alive && seesCluster() && <Usage server={server} sample={sample} />}
      <div class="row">
        {workloads.slice(0, maxWorkloads).map(({ machine, ...owner }) => (
          <span
            key={machine.meta?.id}
            class={`tag dot ${alive ? toneOf(machineState(machine)) : "bad"}`}
            title={alive ? machineState(machine) : "lost"}
          >
            <ResourceLink {...owner} label={machine.meta?.name} />
          </span>
        ))}
        {workloads.length > maxWorkloads && <small>and {workloads.length - maxWorkloads} more</small>}
        {!workloads.length && <small>No workloads</small>}
      </div>
    </section>
  );
}

/** Shows the servers with their workloads. Those that are not up come first. */
export function Servers() {
  const usage = useUsage({ serversOnly: true });
  const byServer = Map.groupBy(placedWorkloads(), ({ machine }) => machine.status?.assignedServerId);
  const isUp = (s: Live<"server">) => Number(serverState(s) === "up");
  const servers = serversByZone().toSorted((a, b) => isUp(a) - isUp(b));
  return (
    <>
      <h2>Servers and their workloads</h2>
      <div class="servers">
        {servers.slice(0, maxServers).map((s) => (
          <ServerCard key={s.id} server={s} workloads={byServer.get(s.id)} sample={usage.get(s.id)} />
        ))}
      </div>
      {servers.length > maxServers && <Link to="/servers">Show all {count(servers.length, "server")}</Link>}
    </>
  );
}
