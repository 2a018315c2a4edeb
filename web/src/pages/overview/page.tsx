import { rpc } from "@/api/rpc";
import { can } from "@/api/session";
import { clusterStatus, live, type Live, recentEvents } from "@/api/store";
import { ClusterState, type StatusResponse, type Survivability } from "@/gen/argon/v1/cluster_service_pb";
import { MachineState } from "@/gen/argon/v1/machine_pb";
import { StoreHealth } from "@/gen/argon/v1/store_pb";
import { VolumeHealth } from "@/gen/argon/v1/volume_pb";
import { count, enumName } from "@/lib/format";
import { resourcePath } from "@/lib/kind";
import { currentProject, href } from "@/lib/router";
import { applyYaml } from "@/pages/apps/compose";
import { appState } from "@/pages/apps/list";
import { EventFeed } from "@/pages/events";
import { machineState } from "@/pages/machines/actions";
import { LatestIncident } from "@/pages/overview/incident";
import { Servers } from "@/pages/overview/servers";
import { Warnings } from "@/pages/overview/warnings";
import { serverState } from "@/pages/servers/detail";
import { VolumeActivity, volumeState } from "@/pages/storage/volumes";
import { runningTasks, TaskProgress } from "@/pages/tasks";
import { Link, Notices, serverLink, toneOf } from "@/ui/display";
import { LinkedText, Links } from "@/ui/links";
import { type Tone } from "@/ui/toast";
import { Card, Empty, Page } from "@/ui/layout";

const maxListed = 8;

const needsAttention = (state: string) => ["warn", "bad"].includes(toneOf(state));

/** Summarizes the cluster's health in one sentence. */
function health(status: StatusResponse): [Tone, string] {
  if (status.state !== ClusterState.READY)
    return ["bad", `The cluster is not ready: ${status.detail || enumName(ClusterState, status.state)}.`];
  const volumes = (health: VolumeHealth) => live.volume.visible.filter((v) => v.status.health === health);
  const checks: [unknown[], string, string, Tone][] = [
    [live.server.all.filter((s) => !s.view.alive), "server", "down", "bad"],
    [volumes(VolumeHealth.UNAVAILABLE), "volume", "unavailable", "bad"],
    [volumes(VolumeHealth.DAMAGED), "volume", "damaged", "bad"],
    [volumes(VolumeHealth.DEGRADED), "volume", "degraded", "warn"],
    [
      live.store.all.filter((s) => needsAttention(enumName(StoreHealth, s.status.health))),
      "store",
      "unhealthy",
      "warn",
    ],
    [live.machine.visible.filter((m) => needsAttention(machineState(m.record))), "machine", "unable to run", "warn"],
    [live.app.visible.filter((a) => needsAttention(appState(a))), "app", "unhealthy", "warn"],
  ];
  const failed = checks.filter(([items]) => items.length);
  const clauses = failed.map(
    ([{ length }, noun, state]) => `${count(length, noun)} ${length === 1 ? "is" : "are"} ${state}`,
  );
  if (failed.length) return [failed[0][3], `${new Intl.ListFormat("en").format(clauses)}.`];
  if (status.warnings.length) return ["warn", `All servers are up, with ${count(status.warnings.length, "warning")}.`];
  return ["good", "All servers are up, and all workloads and volumes are healthy."];
}

function Stat({ label, to, states, good }: { label: string; to: string; states: string[]; good: string }) {
  return (
    <a class="card" href={href(to)}>
      <span class="muted">{label}</span>
      <span>
        <strong>{states.filter((s) => s === good).length}</strong>{" "}
        <span class="muted">
          of {states.length} {good}
        </span>
      </span>
    </a>
  );
}

function NextFailure({ of }: { of: Survivability }) {
  const servers = live.server.all.filter((s) => s.view.alive);
  const load = (s: Live<"server">) => s.view.machines + s.view.instances;
  const busiest = servers.toSorted((a, b) => load(b) - load(a)).at(0);
  const risks = servers.flatMap(({ name, view }) =>
    [...new Set(view.shutdownRisks)].map((text) => ({ kind: "server", name, text })),
  );
  return (
    <Card title="Cost of the next failure">
      <p class={`dot ${of.servers ? "good" : "warn"}`}>
        {of.servers
          ? `The cluster survives the loss of any ${count(of.servers, "server")}`
          : "The next server failure can cause an outage"}
        {of.detail && ` (${of.detail})`}.
      </p>
      {of.servers > 0 && busiest && load(busiest) > 0 && (
        <p class="muted">
          Losing {serverLink(busiest.name)}, the busiest server, interrupts {count(load(busiest), "workload")} and takes{" "}
          {count(busiest.view.replicas, "replica")} offline.
        </p>
      )}
      <Notices items={of.criticalZones.map((zone) => `The cluster does not survive the loss of zone ${zone}.`)} />
      <ul class="feed">
        {[...Map.groupBy(risks, (risk) => risk.text)].slice(0, maxListed).map(([text, affected]) => (
          <li key={text}>
            <span>
              Without {affected.length > 1 && "any of "}
              <Links to={affected} />: <LinkedText text={text} />
            </span>
          </li>
        ))}
      </ul>
      {can(rpc.cluster.simulate) && <Link to="/servers/what-if">Simulate a failure</Link>}
    </Card>
  );
}

function Repairs() {
  const volumes = live.volume.visible.filter(
    (v) => v.status.activity.length || v.status.health === VolumeHealth.DEGRADED,
  );
  const items = [
    ...volumes.map((v) => (
      <li>
        <Link to={resourcePath("volume", v)}>{v.name}</Link>
        <span>
          <VolumeActivity volume={v} />
        </span>
      </li>
    )),
    ...runningTasks().map((t) => (
      <li>
        <Link to="/tasks">{t.record.description}</Link>
        <TaskProgress task={t.record} />
      </li>
    )),
  ];
  return (
    <Card title="Repairs and tasks">
      {items.length ? <ul class="feed">{items.slice(0, maxListed)}</ul> : <Empty>No repair or task is running.</Empty>}
      {items.length > maxListed && <small>and {items.length - maxListed} more</small>}
    </Card>
  );
}

export function OverviewPage() {
  const status = clusterStatus.value;
  if (!status) return null;
  const [tone, sentence] = health(status);
  const events = recentEvents.value.filter(
    (e) => e.kind !== "audit" && (!currentProject.value || (e.project || "default") === currentProject.value),
  );
  return (
    <Page title="Overview" actions={[applyYaml]}>
      <p class={`headline dot ${tone}`} role="status">
        {sentence}
      </p>
      <LatestIncident />
      <Warnings status={status} />
      <div class="stats">
        <Stat label="Servers" to="/servers" states={live.server.all.map(serverState)} good="up" />
        <Stat
          label="Machines"
          to="/machines"
          states={live.machine.visible.map((m) => enumName(MachineState, m.status.state))}
          good="running"
        />
        <Stat
          label="Apps"
          to="/apps"
          states={live.app.visible.filter((a) => !a.record.spec?.job).map(appState)}
          good="running"
        />
        <Stat label="Volumes" to="/storage" states={live.volume.visible.map(volumeState)} good="healthy" />
        {can(rpc.backup.listUncoveredSubjects) && (
          <a class="card" href={href("/backups/policies")}>
            <span class="muted">Backups</span>
            <span>
              <strong>{status.withoutBackupTotal}</strong> <span class="muted">not covered</span>
            </span>
          </a>
        )}
      </div>
      <Servers />
      <div class="split">
        <div class="stack">
          {status.survivability && <NextFailure of={status.survivability} />}
          <Repairs />
        </div>
        <Card title="Live events">
          <EventFeed events={events.slice(0, 10)} />
        </Card>
      </div>
    </Page>
  );
}
