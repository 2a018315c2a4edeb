import { durationMs } from "@bufbuild/protobuf/wkt";
import { rpc } from "@/api/rpc";
import { can } from "@/api/session";
import { type Live, live, serverName } from "@/api/store";
import { type Protection, type PublishedPort } from "@/gen/argon/v1/machine_pb";
import { Acceleration } from "@/gen/argon/v1/server_pb";
import { count } from "@/lib/format";
import { resourcePath } from "@/lib/kind";
import { ObjectEvents } from "@/pages/events";
import { Exec } from "@/pages/exec";
import { isSystemContainer, machineAddresses, machineMenu, machineState, powerActions } from "@/pages/machines/actions";
import { Checkpoints, MachineDisks, MachineNics, MachineSnapshots } from "@/pages/machines/devices";
import { machines } from "@/pages/machines/form";
import { Configuration, UsedBy, Yaml } from "@/pages/resource";
import { runningTasks, TaskTable } from "@/pages/tasks";
import { WorkloadCharts } from "@/ui/charts";
import { Facts, Notices, serverLink, Tags, Time } from "@/ui/display";
import { Card, lazy, NotFound, Page, Tabs } from "@/ui/layout";
import { Links } from "@/ui/links";

const MachineScreen = lazy(async () => (await import("@/remote/screen")).MachineScreen);
const SerialConsole = lazy(async () => (await import("@/remote/terminal")).SerialConsole);

function portRangeName(first: PublishedPort, count: number) {
  const range = (port: number) => (count > 1 ? `${port}-${port + count - 1}` : port);
  const address = first.address.includes(":") ? `[${first.address}]` : first.address;
  const options = (first.udp ? "/udp" : "") + (first.preserveClientIp ? ",preserve-client-ip" : "");
  return [address, range(first.clusterPort), range(first.guestPort)].filter(Boolean).join(":") + options;
}

/** Formats ports in the syntax of --publish, with consecutive ports as ranges. */
export function portNames(ports: PublishedPort[] = []) {
  const follows = (a: PublishedPort, b: PublishedPort) =>
    portRangeName({ ...a, clusterPort: a.clusterPort + 1, guestPort: a.guestPort + 1 }, 1) === portRangeName(b, 1);
  const starts = ports.flatMap((p, i) => (i > 0 && follows(ports[i - 1], p) ? [] : [i]));
  return starts.map((start, i) => portRangeName(ports[start], (starts[i + 1] ?? ports.length) - start));
}

function ProtectionFact({ of }: { of: Protection }) {
  if (!of.protected) return <>None: {of.reason}</>;
  return (
    <>
      Standby on {serverLink(of.standby)}, ready <Time at={of.since} />; adds{" "}
      {of.addedLatency ? durationMs(of.addedLatency) : 0} ms to each packet
    </>
  );
}

function Summary({ machine }: { machine: Live<"machine"> }) {
  const { spec, status } = machine.record;
  const last = status?.lastMigration;
  return (
    <>
      <Card title="Status">
        <Facts
          of={{
            Server: serverLink(machine.status.serverName),
            Protection: status?.protection && <ProtectionFact of={status.protection} />,
            Project: machine.project,
            Type: isSystemContainer(machine) && "System container",
            Acceleration: status?.acceleration ? Acceleration[status.acceleration] : "",
            "State changed": <Time at={status?.since} />,
            Guest: [status?.guest?.hostname, status?.guest?.os].filter(Boolean).join(", "),
            "cloud-init":
              status?.cloudInit &&
              [status.cloudInit.user || "Default user", count(status.cloudInit.sshKeys.length, "SSH key")].join(", "),
            Addresses: <Tags items={machineAddresses(machine.record)} />,
            "Published ports": <Tags items={portNames(spec?.ports)} />,
            Disks: machine.status.volumeNames.length > 0 && (
              <Links
                to={machine.status.volumeNames.map((name) => ({ kind: "volume", name, project: machine.project }))}
              />
            ),
            "Host devices": <Tags items={machine.status.devices.map((device) => device.address)} />,
            "Last migration":
              last && (last.failure || `${serverName(last.fromServerId)} to ${serverName(last.toServerId)}`),
          }}
        />
      </Card>
      <Configuration
        field="machine"
        record={machine.record}
        omit={["ports", "networks", "volumeIds", "container.system"]}
      />
      <UsedBy field="machine" record={machine.record} />
      <WorkloadCharts of={machine} />
    </>
  );
}

export function MachinePage({ project, name }: { project: string; name: string }) {
  const machine = live.machine.find(name, project);
  if (!machine) return <NotFound what={`Machine ${name}`} />;
  const { status, record } = machine;
  const vm = !isSystemContainer(machine);
  const mayConnect = can(rpc.machine.console, project);
  return (
    <Page
      title={name}
      parent={["Machines", "/machines"]}
      state={machineState(record)}
      actions={[...powerActions(machine), machines.edit(record)]}
      menu={machineMenu(machine)}
    >
      <Notices
        tone="idle"
        items={[
          status.reason,
          ...status.activity,
          ...status.pendingHotplug,
          ...status.pendingRestart.map((change) => `At the next start: ${change}`),
        ]}
      />
      <Notices items={[status.devicesDetail, status.limitsDetail, ...status.closedPorts]} />
      <TaskTable tasks={runningTasks().filter((t) => t.record.subjectId === machine.id)} />
      <Tabs
        base={resourcePath("machine", machine)}
        tabs={{
          Summary: <Summary machine={machine} />,
          Screen: mayConnect && vm && <MachineScreen machine={machine} />,
          "Serial console": mayConnect && <SerialConsole machine={machine} />,
          Shell: !vm && can(rpc.machine.execInMachine, project) && (
            <Exec method={rpc.machine.execInMachine} workload={machine} />
          ),
          Disks: <MachineDisks machine={machine} />,
          NICs: <MachineNics machine={machine} />,
          Snapshots: <MachineSnapshots machine={machine} />,
          Checkpoints: vm && <Checkpoints machine={machine} />,
          YAML: <Yaml field="machine" record={record} />,
          Events: <ObjectEvents kind="machine" name={name} project={project} />,
        }}
      />
    </Page>
  );
}
