import { useMemo } from "preact/hooks";
import { stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { can, seesCluster } from "@/api/session";
import { type Live, live } from "@/api/store";
import { Role } from "@/gen/argon/v1/server_pb";
import { action, type Actions, labelsField, on, removal } from "@/lib/action";
import { bytes, count, enumName, pairs } from "@/lib/format";
import { lines, parseEnum, parseLabels, removedKeys } from "@/lib/parse";
import { leave, serverPath } from "@/lib/router";
import { HostDevices } from "@/pages/servers/devices";
import { ObjectEvents } from "@/pages/events";
import { powerActions } from "@/pages/machines/actions";
import { useMachineColumns } from "@/pages/machines/list";
import { Disks } from "@/pages/storage/page";
import { ServerCharts } from "@/ui/charts";
import { Bullets, Facts, Notices, Tags } from "@/ui/display";
import { Card, NotFound, Page, Tabs } from "@/ui/layout";
import { Log, type LogSource } from "@/ui/log";
import { List } from "@/ui/table";

export function serverState({ view, record }: Live<"server">): string {
  if (!view.alive) return "down";
  if (!record.drain) return "up";
  return view.draining.length ? "draining" : "drained";
}

const roleNames = (server: Live<"server">) => server.record.roles.map((role) => enumName(Role, role));

function editLabels(server: Live<"server">) {
  const before = pairs(server.meta.labels);
  return action(rpc.server.setServer, {
    ...on(server, "Edit labels", "server set"),
    edit: true,
    fields: { labels: { ...labelsField, value: before } },
    command: (v) => [
      "server",
      "set",
      server.name,
      ...removedKeys(before, v.labels).flatMap((key) => ["--label", `${key}=`]),
    ],
    request: (v) => ({ name: server.name, labels: parseLabels(v.labels), removeLabels: removedKeys(before, v.labels) }),
  });
}

const editAddresses = (server: Live<"server">) =>
  action(rpc.server.setServer, {
    ...on(server, "Edit addresses", "server set"),
    description: "Change one address at a time. The server must already have the new address.",
    edit: true,
    fields: {
      address: { label: "Address", flag: "address", required: true, value: server.record.address },
      data: { label: "Data address", flag: "data-address", value: server.record.dataAddress || "none", required: true },
    },
    request: (v, { changed }) => ({
      name: server.name,
      address: changed.includes("address") ? v.address : "",
      dataAddress: changed.includes("data") ? v.data : "",
    }),
  });

export const confirmOff = (server: Live<"server">) =>
  action(rpc.server.confirmServerOff, {
    ...on(server, "Confirm that it is off", "server confirm-off"),
    danger: "The workloads that wait for this server start elsewhere. If it is still running, they run twice.",
    done: ({ released }) => `Released: ${released.join(", ") || "none"}`,
  });

export function serverActions(server: Live<"server">): Actions {
  const { name, view } = server;
  return [
    server.record.drain
      ? action(rpc.server.activateServer, { ...on(server, "Activate", "server activate"), immediate: true })
      : action(rpc.server.drainServer, {
          ...on(server, "Drain", "server drain"),
          description: "The workloads move to other servers.",
          danger: view.shutdownRisks.length > 0 && <Bullets items={view.shutdownRisks} />,
          fields: {
            evacuate: { label: "Also move replicas and images", type: "checkbox", flag: "evacuate" },
            downtime: { label: "Allow downtime", type: "checkbox", flag: "allow-downtime" },
          },
          request: (v) => ({ name, evacuate: !!v.evacuate, allowDowntime: !!v.downtime }),
        }),
    action(rpc.server.setServerRoles, {
      ...on(server, "Edit roles", "server set"),
      description:
        "Workloads and replicas move off a server that loses their role. The cluster survives the loss of a voter only if three servers have the vote role.",
      edit: true,
      fields: {
        roles: { label: "Roles", type: "list", options: ["compute", "store", "vote"], value: roleNames(server) },
      },
      command: (v) => ["server", "set", name, "--roles", lines(v.roles).join()],
      request: (v) => ({ name, roles: lines(v.roles).map((role) => parseEnum(Role, role)) }),
    }),
    editLabels(server),
    editAddresses(server),
    !view.alive && confirmOff(server),
    action(rpc.server.removeServer, {
      ...removal(
        server,
        "server",
        <>
          The server leaves the cluster with its {count(view.replicas, "replica")}.<Bullets items={view.removalRisks} />
        </>,
      ),
      fields: { force: { label: "The server is permanently lost", type: "checkbox", flag: "force" } },
      request: (v) => ({ name, force: !!v.force }),
      done: () => leave(serverPath(name), "/servers"),
    }),
  ];
}

function serverLog(server: string): LogSource {
  let cursor = "";
  return async function* (signal) {
    for await (const r of stream(
      rpc.server.readLog,
      { server, follow: true, cursor, lines: cursor ? 0 : 500 },
      { signal },
    )) {
      cursor = r.cursor;
      yield r.lines.map((text) => ({ text }));
    }
  };
}

const Logs = ({ name }: { name: string }) => <Log source={useMemo(() => serverLog(name), [name])} />;

function Machines({ server }: { server: string }) {
  const rows = live.machine.visible.filter((m) => m.status.serverName === server);
  return <List label="machines" rows={rows} columns={useMachineColumns()} menu={powerActions} />;
}

export function ServerPage({ name }: { name: string }) {
  const server = live.server.find(name);
  if (!server) return <NotFound what={`Server ${name}`} />;
  const { record, view } = server;
  const summary = (
    <>
      <Card title="Details">
        <Facts
          of={{
            Address: record.address,
            Zone: record.zone,
            Roles: roleNames(server).join(", "),
            CPUs: record.capacity?.cpus,
            Memory: record.capacity && bytes(record.capacity.memoryBytes),
            Standbys: view.standbys || undefined,
            Version: record.version,
            Labels: <Tags items={pairs(server.meta.labels)} />,
          }}
        />
      </Card>
      {seesCluster() && <ServerCharts name={name} />}
    </>
  );
  return (
    <Page title={name} parent={["Servers", "/servers"]} state={serverState(server)} actions={serverActions(server)}>
      <Notices items={[record.directoryProblem]} />
      {view.draining.length > 0 && (
        <Card title="Still on this server">
          <Bullets items={view.draining} />
        </Card>
      )}
      <Tabs
        base={serverPath(name)}
        tabs={{
          Summary: summary,
          Machines: <Machines server={name} />,
          Disks: seesCluster() && <Disks servers={[server]} />,
          Logs: can(rpc.server.readLog) && <Logs name={name} />,
          Devices: seesCluster() && <HostDevices server={name} />,
          Events: seesCluster() && <ObjectEvents kind="server" name={name} />,
        }}
      />
    </Page>
  );
}
