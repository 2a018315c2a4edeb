import { timestampFromMs } from "@bufbuild/protobuf/wkt";
import { rpc } from "@/api/rpc";
import { seesCluster } from "@/api/session";
import { live, recentEvents } from "@/api/store";
import { type Event as ClusterEvent } from "@/gen/argon/v1/event_pb";
import { type Machine } from "@/gen/argon/v1/machine_pb";
import { VolumeHealth } from "@/gen/argon/v1/volume_pb";
import { count, duration } from "@/lib/format";
import { useQuery, useThrottled } from "@/lib/hooks";
import { type Failover, failovers, type Incident, latestIncident, secondsOf, timeline } from "@/lib/incident";
import { subjectOf } from "@/pages/events";
import { machineState } from "@/pages/machines/actions";
import { confirmOff } from "@/pages/servers/detail";
import { col } from "@/ui/columns";
import { Facts, Failure, Time } from "@/ui/display";
import { Card } from "@/ui/layout";
import { LinkedText, Links, placedWorkloads, ResourceLink } from "@/ui/links";
import { Table } from "@/ui/table";

/** The overview keeps showing an incident for this long after its last server has returned. */
const lingerSeconds = 3600;
const maxEvents = 1000;
const maxSteps = 20;
const reloadMs = 1000;
const maxConfirmations = 3;

function Step({ events, start }: { events: ClusterEvent[]; start: number }) {
  const [first, last] = [events[0], events.at(-1)!].map((e) => duration(secondsOf(e) - start));
  const subjects = [...new Map(events.map((e) => [e.subjectId, subjectOf(e)])).values()];
  const [{ kind, reason, message, project }] = events;
  const isUniform = events.every((e) => e.message === message);
  return (
    <li>
      <small class="offset">+{first === last ? first : `${first} to ${last}`}</small>
      <span>
        {!(isUniform && kind === "server") && (
          <>
            <span class="muted">{kind}</span> <Links to={subjects} />:{" "}
          </>
        )}
        {isUniform ? (
          <LinkedText text={message} project={project} />
        ) : (
          reason.replace(`${kind}-`, "").replaceAll("-", " ")
        )}
      </span>
    </li>
  );
}

function Workloads({ rows, start }: { rows: Failover[]; start: number }) {
  const machines = new Map(placedWorkloads().map(({ machine }) => [machine.meta?.id, machine]));
  const now = (f: Failover): Machine | undefined => machines.get(f.lost.subjectId);
  const server = (f: Failover) => (now(f)?.status?.serverLost ? "" : now(f)?.status?.serverName);
  const state = (f: Failover) => (now(f) ? machineState(now(f)) : "removed");
  return (
    <Table<Failover>
      label="lost workloads"
      rows={rows.toSorted((a, b) => Number(!!a.started) - Number(!!b.started))}
      rowKey={(f) => f.lost.subjectId}
      empty="No workload was lost."
      columns={[
        {
          title: "Workload",
          value: (f) => f.lost.subjectName,
          cell: (f) => <ResourceLink {...subjectOf(f.lost)} />,
        },
        col.state(state),
        { ...col.server(server), title: "New server" },
        col.text("Started after", (f) => f.started && duration(secondsOf(f.started) - start), 110),
        {
          title: "Detail",
          value: (f) => now(f)?.status?.reason,
          cell: (f) =>
            state(f) !== "running" && <LinkedText text={now(f)?.status?.reason ?? ""} project={f.lost.project} />,
        },
      ]}
    />
  );
}

function volumesThatAre(health: VolumeHealth) {
  const found = live.volume.visible.filter((v) => v.status.health === health);
  return found.length > 0 && <Links to={found.map(({ name, project }) => ({ kind: "volume", name, project }))} />;
}

function Course({ incident }: { incident: Incident }) {
  const { losses, ended } = incident;
  const start = secondsOf(losses[0]);
  // The events of workloads can precede that of their server.
  const since = timestampFromMs(1000 * (start - 5));
  const until = timestampFromMs(1000 * (secondsOf(ended ?? losses.at(-1)!) + lingerSeconds));
  // A failure causes many events in each second.
  const options = { version: useThrottled(recentEvents.value[0]?.id, reloadMs) };
  const { data, error } = useQuery(rpc.event.listEvents, { since, until, limit: maxEvents }, options);
  const events = data?.events ?? [];
  const lost = failovers(events);
  const started = lost.flatMap((f) => (f.started ? secondsOf(f.started) - start : []));
  const awaited = new Set(placedWorkloads().map(({ machine }) => machine.status?.assignedServerId));
  const holding = live.server.all.filter((s) => !s.view.alive && awaited.has(s.id)).slice(0, maxConfirmations);
  const steps = timeline(events, incident);
  return (
    <Card
      title={ended ? "Last failure" : "Failure"}
      actions={holding.map((s) => ({ ...confirmOff(s), label: `Confirm that ${s.name} is off` }))}
    >
      <Failure error={error} />
      <Facts
        of={{
          "Lost servers": <Links to={losses.map(subjectOf)} />,
          Detected: <Time at={losses[0].time} exact />,
          "Back after": ended && duration(secondsOf(ended) - start),
          Workloads: data && `${started.length} of ${lost.length} started again`,
          "Last start after": started.length > 0 && duration(Math.max(...started)),
          "Unavailable volumes": volumesThatAre(VolumeHealth.UNAVAILABLE) || "None",
          "Degraded volumes": volumesThatAre(VolumeHealth.DEGRADED),
        }}
      />
      {data?.nextPageToken && <p class="muted">Only the latest {count(maxEvents, "event")} are considered.</p>}
      <details open={!ended}>
        <summary>Workloads and timeline</summary>
        <div class="stack">
          {data && <Workloads rows={lost} start={start} />}
          <ol class="feed timeline" aria-label="Timeline">
            {steps.slice(0, maxSteps).map((events) => (
              <Step key={events[0].id} events={events} start={start} />
            ))}
          </ol>
          <small>All durations count from the detection, when the server's lease had expired.</small>
        </div>
      </details>
    </Card>
  );
}

/** Shows the current failure of servers, or a recent one. */
export function LatestIncident() {
  const version = recentEvents.value.find((e) => e.kind === "server")?.id;
  const { data } = useQuery(
    rpc.event.listEvents,
    { kind: "server", limit: maxEvents },
    { version, skip: !seesCluster() },
  );
  const incident = latestIncident(data?.events ?? [], (id) => !!live.server.get(id));
  const isOver = incident?.ended && Date.now() / 1000 - secondsOf(incident.ended) > lingerSeconds;
  return incident && !isOver ? <Course incident={incident} /> : null;
}
