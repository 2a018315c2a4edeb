import { rpc } from "@/api/rpc";
import { type Live, live, names } from "@/api/store";
import { action, type Field } from "@/lib/action";
import { commaList, match } from "@/lib/parse";
import { resourceKind } from "@/lib/resource";
import { Firewall } from "@/pages/networks/firewall";
import { Domains, Routes } from "@/pages/networks/routes";
import { col } from "@/ui/columns";
import { Bullets, Notices } from "@/ui/display";
import { Form } from "@/ui/form";
import { Page, Tabs } from "@/ui/layout";
import { List } from "@/ui/table";

const workloads = () => [
  ...live.machine.visible.map((m) => m.record),
  ...live.app.visible.flatMap((a) => a.status.instances),
];
const machineNames = (project: string) => names(live.machine.in(project));

const networks = resourceKind("network", {
  command: "network",
  fields: () => ({
    subnets: { label: "Subnets", flag: "subnet", placeholder: "Automatic" },
    bridge: { label: "Host bridge", flag: "bridge", placeholder: "None (overlay network)" },
    vlan: { label: "VLAN", type: "number", flag: "vlan", when: (v) => v.bridge },
    range: { label: "Address range", flag: "range", when: (v) => v.bridge },
    gateway: { label: "Gateway", flag: "gateway", when: (v) => v.bridge },
    mtu: { label: "MTU", type: "number", flag: "mtu", placeholder: "Automatic", when: (v) => !v.bridge },
    isolated: { label: "Block outbound traffic", type: "checkbox", flag: "isolated", when: (v) => !v.bridge },
  }),
  spec: (v) => ({
    kind: v.bridge
      ? {
          case: "bridged" as const,
          value: {
            subnets: commaList(v.subnets),
            bridge: v.bridge,
            vlan: Number(v.vlan),
            range: v.range,
            gateway: v.gateway,
          },
        }
      : {
          case: "overlay" as const,
          value: { subnets: commaList(v.subnets), isolated: !!v.isolated, mtu: Number(v.mtu) },
        },
  }),
});

function Networks() {
  return (
    <List<Live<"network">>
      label="networks"
      rows={live.network.visible}
      actions={[networks.create("Create network")]}
      menu={(n) => [networks.remove(n.record, "The network's configuration is lost, and its subnets are released.")]}
      columns={[
        col.name(),
        col.project(),
        col.text("Type", (n) => n.record.spec?.kind.case, 90),
        col.tags("Subnets", (n) => n.record.spec?.kind.value?.subnets),
        col.text("NICs", (n) => n.record.status?.interfaces, 70),
        col.text("Warnings", (n) => [n.record.status?.problems, n.record.status?.warnings].flat().join("; ")),
      ]}
    />
  );
}

function Addresses() {
  const rows = workloads().flatMap(({ meta, spec, status }) =>
    (spec?.networks ?? []).flatMap(({ addresses, mac, networkId }) =>
      addresses.map((ip) => ({
        id: mac + ip,
        ip,
        mac,
        serverName: status?.serverName,
        network: networkId,
        name: meta?.name,
        project: meta?.project || "default",
      })),
    ),
  );
  return (
    <List<(typeof rows)[number]>
      label="addresses"
      rows={rows}
      columns={[
        col.text("Address", (a) => a.ip),
        col.text("Workload", (a) => a.name),
        col.project(),
        col.text("Network", (a) => a.network),
        col.text("MAC address", (a) => a.mac),
        col.server((a) => a.serverName),
      ]}
    />
  );
}

function parseTarget(text: string) {
  const [machineId, ports = ""] = match(
    text,
    /^([^:]+)(?::((?:\d{1,5}(?:\/udp)?(?:,|$))+))?$/,
    "target",
    "MACHINE[:PORT[/udp],...]",
  );
  return { machineId, ports: commaList(ports).map((port) => ({ port: parseInt(port), udp: port.endsWith("/udp") })) };
}

const bridgedNetworks = (project: string) => [
  ...names(live.network.in(project).filter((n) => n.record.spec?.kind.case === "bridged")),
  ...(live.project.find(project)?.record.spec?.networkIds ?? []),
];

function FloatingIPs() {
  const to: Field = {
    label: "Target",
    flag: "to",
    required: true,
    suggestions: machineNames,
    hint: "MACHINE[:PORT[/udp],...]",
  };
  const target = (f: Live<"floatingIp">) =>
    [f.record.spec?.to?.machineId, f.record.spec?.to?.ports.map((p) => p.port + (p.udp ? "/udp" : "")).join()]
      .filter(Boolean)
      .join(":");
  const floatingIPs = resourceKind("floatingIp", {
    command: "floating-ip",
    fields: () => ({
      network: { label: "Bridged network", flag: "network", required: true, options: bridgedNetworks },
      ip: { label: "IP address", type: "commas", flag: "ip", required: true },
      to,
    }),
    spec: (v) => ({ networkId: v.network, ips: commaList(v.ip), to: parseTarget(v.to) }),
  });
  return (
    <List<Live<"floatingIp">>
      label="floating IPs"
      rows={live.floatingIp.visible}
      actions={[floatingIPs.create("Create floating IP")]}
      columns={[
        col.name(),
        col.project(),
        col.tags("Addresses", (f) => f.record.spec?.ips),
        col.text("Target", target),
        col.server((f) => f.record.status?.server),
        col.text("Problem", (f) => f.record.status?.problem),
      ]}
      menu={(f) => [
        floatingIPs.update(f.meta, "Change target", { to: { ...to, value: target(f) } }, (v) => ({
          to: parseTarget(v.to),
        })),
        floatingIPs.remove(f.record, "Connections to the address are dropped."),
      ]}
    />
  );
}

const trace = () =>
  action(rpc.network.traceNetwork, {
    label: "Trace",
    description: "The path is computed from the configuration. No packet is sent.",
    fields: {
      from: { label: "Source", required: true, suggestions: machineNames },
      to: { label: "Destination", required: true, suggestions: machineNames },
      port: { label: "Port", type: "number", placeholder: "Ping" },
      udp: { label: "UDP", type: "checkbox", flag: "udp" },
    },
    command: ({ from, to, port }) => [
      "network",
      "trace",
      from || "FROM",
      port && to.includes(":") ? `[${to}]:${port}` : (to || "TO") + (port && `:${port}`),
    ],
    request: (v) => ({ from: v.from, to: v.to, port: Number(v.port), udp: !!v.udp }),
    done: ({ hops, dropReason }) => (
      <>
        <Bullets items={hops} />
        <Notices tone={dropReason ? "warn" : "good"} items={[dropReason ? `Dropped: ${dropReason}` : "Delivered"]} />
      </>
    ),
  });

export function NetworksPage() {
  return (
    <Page title="Networks">
      <Tabs
        base="/networks"
        tabs={{
          Networks: <Networks />,
          Addresses: <Addresses />,
          "Floating IPs": <FloatingIPs />,
          Routes: <Routes />,
          Domains: <Domains />,
          Firewall: <Firewall />,
          "Packet trace": <Form action={trace()} />,
        }}
      />
    </Page>
  );
}
