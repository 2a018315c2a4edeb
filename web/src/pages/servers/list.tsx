import { rpc } from "@/api/rpc";
import { can, seesCluster } from "@/api/session";
import { type Live, live, names } from "@/api/store";
import { Balance, type Token } from "@/gen/argon/v1/cluster_pb";
import {
  type BalanceMove,
  type SimulateResponse,
  type SimulateResponse_Summary,
} from "@/gen/argon/v1/cluster_service_pb";
import { action, on } from "@/lib/action";
import { bytes, compare, cores, enumName } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { lines } from "@/lib/parse";
import { serverPath } from "@/lib/router";
import { serverActions, serverState } from "@/pages/servers/detail";
import { DevicePools } from "@/pages/servers/devices";
import { useUsage } from "@/ui/charts";
import { col } from "@/ui/columns";
import { Copyable, Facts, Failure, Notices, Time } from "@/ui/display";
import { Form } from "@/ui/form";
import { Card, Page, Tabs } from "@/ui/layout";
import { type Column, List, Table } from "@/ui/table";

export const serversByZone = () => live.server.all.toSorted((a, b) => compare(a.record.zone, b.record.zone));

function useServerColumns(): Column<Live<"server">>[] {
  const usage = useUsage({ serversOnly: true });
  const ifUp = <T,>(s: Live<"server">, value: T) => (s.view.alive ? value : undefined);
  const basic: Column<Live<"server">>[] = [
    col.name((s) => serverPath(s.name)),
    col.text("Zone", (s) => s.record.zone, 100),
    col.state(serverState),
  ];
  if (!seesCluster()) return basic;
  return [
    ...basic,
    col.text("Workloads", (s) => s.view.machines + s.view.instances, 100),
    col.meter("CPUs busy", (s) => [ifUp(s, usage.get(s.id)?.cpuCores), s.record.capacity?.cpus], cores),
    col.meter("Memory allocated", (s) => [ifUp(s, s.view.allocated?.memoryBytes ?? 0), s.record.capacity?.memoryBytes]),
    col.meter("Disk used", ({ view: { usage, alive } }) => [
      alive && usage ? usage.totalBytes - usage.freeBytes : undefined,
      usage?.totalBytes,
    ]),
  ];
}

function Rebalancing() {
  const { data, error } = useQuery(rpc.cluster.showBalance, {}, { refreshMs: 10_000 });
  const run = action(rpc.cluster.runBalance, {
    label: "Rebalance now",
    description: "The proposed moves start regardless of the rebalancing mode.",
    command: () => ["balance", "run"],
    request: () => ({}),
    done: (r) => r.blockedReason || (data?.moves.length === 0 && "No move would improve the balance."),
  });
  return (
    <>
      <Failure error={error} />
      <Notices items={[data?.blockedReason]} />
      <Card title="Balance" actions={[run]}>
        <Facts
          of={{
            Mode: data && (data.balance ? enumName(Balance, data.balance) : "replicas and opted-in machines"),
            "Imbalance (0 is even)": data?.score.toFixed(1),
            "After the moves": data?.scoreAfter.toFixed(1),
            Started: <Time at={data?.running} />,
          }}
        />
      </Card>
      <Table<BalanceMove>
        label="proposed moves"
        rows={data?.moves}
        rowKey={(m) => [m.machineName, m.volumeName, m.imageName, m.fromServerName].join()}
        columns={[
          col.text("Object", (m) => m.machineName || m.volumeName || m.imageName),
          col.state((m) => (m.inProgress ? "moving" : "proposed")),
          col.text("From", (m) => m.fromServerName),
          col.text("To", (m) => m.toServerName),
          col.size("Data", (m) => m.bytes),
          col.text("Improves", (m) => m.violatedRule || m.improves.replace("_", " ")),
          col.text("On source", (m) => utilizationChange(m.fromBefore, m.fromAfter)),
          col.text("On target", (m) => utilizationChange(m.toBefore, m.toAfter)),
          col.text("Note", (m) => m.skipReason),
        ]}
      />
    </>
  );
}

function utilizationChange(before: number, after: number): string {
  return before === after ? "" : `${Math.round(100 * before)} → ${Math.round(100 * after)} %`;
}

function Prediction({ of: { before, after, copiedBytes, waiting, volumes } }: { of: SimulateResponse }) {
  const change = (key: keyof SimulateResponse_Summary) =>
    [before, after].map((s) => Math.round(Number(s?.[key]))).join(" → ");
  return (
    <>
      <Facts
        of={{
          Servers: change("servers"),
          "Workloads running": change("running"),
          "Workloads waiting": change("waiting"),
          "Volumes degraded": change("volumesDegraded"),
          "Volumes unavailable": change("volumesUnavailable"),
          "Memory allocated (%)": change("memoryPercent"),
          "Disk allocated (%)": change("diskPercent"),
          "Data to copy": bytes(copiedBytes),
        }}
      />
      <Notices items={[...waiting, ...volumes].map((p) => `${p.name}: ${p.reason}`)} />
    </>
  );
}

const simulate = () =>
  action(rpc.cluster.simulate, {
    label: "Simulate",
    description: "Predicts the effect of losing or adding servers. Nothing is changed.",
    fields: {
      lose: {
        label: "Servers and zones that fail",
        type: "list",
        flag: "lose",
        options: [...new Set([...names(live.server.all), ...live.server.all.flatMap((s) => s.record.zone || [])])],
      },
      add: { label: "Servers to add", type: "number", min: 0, flag: "add" },
    },
    command: () => ["sim"],
    request: (v) => ({ lose: lines(v.lose), add: Number(v.add) }),
    done: (r) => <Prediction of={r} />,
  });

function JoinTokens() {
  const { data, error } = useQuery(rpc.cluster.listTokens, {});
  const remove = ({ id }: Token) =>
    action(rpc.cluster.deleteToken, {
      ...on({ name: id }, "Remove", "token rm"),
      danger: "No further server can join with this token.",
      request: () => ({ id }),
    });
  return (
    <List<Token>
      label="join tokens"
      rows={data?.tokens}
      error={error}
      menu={(t) => [remove(t)]}
      columns={[
        col.text("ID", (t) => t.id),
        col.time("Created", (t) => t.created),
        col.time("Expires", (t) => t.expires),
        col.text("Used by", (t) => t.usedBy),
      ]}
    />
  );
}

export function ServersPage() {
  const columns = useServerColumns();
  const add = action(rpc.cluster.createToken, {
    label: "Add server",
    description: "Creates a join token that is valid for one hour.",
    command: () => ["token", "create"],
    request: () => ({}),
    done: (r) => (
      <>
        <p>Run this command on the new server:</p>
        <Copyable text={r.installCommand || `argon join ${r.address} ${r.token}`} />
      </>
    ),
  });
  return (
    <Page title="Servers">
      <Tabs
        base="/servers"
        tabs={{
          Servers: (
            <List label="servers" rows={serversByZone()} columns={columns} menu={serverActions} actions={[add]} />
          ),
          "Join tokens": can(rpc.cluster.listTokens) && <JoinTokens />,
          "Device pools": <DevicePools />,
          Rebalancing: seesCluster() && <Rebalancing />,
          "What if": seesCluster() && <Form action={simulate()} />,
        }}
      />
    </Page>
  );
}
