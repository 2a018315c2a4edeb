import { rpc } from "@/api/rpc";
import { live, names } from "@/api/store";
import { action } from "@/lib/action";
import { resourceKind } from "@/lib/resource";
import { Firewall } from "@/pages/networks/firewall";
import { Domains, Routes } from "@/pages/networks/routes";
import { type Kind, ResourceList } from "@/pages/resource";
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

export const networks: Kind<"network"> = {
  ...resourceKind("network", {
    command: "network",
    list: "/networks",
    applies: (path, v, n) => !/^(overlay|bridged)\./.test(path) || path.startsWith(n?.spec?.kind.case ?? v.type),
    fields: (network) => ({
      ...(!network && { type: { extra: true, label: "Type", required: true, options: ["overlay", "bridged"] } }),
      "overlay.subnets": { flag: "subnet" },
      "overlay.isolated": { label: "Block outbound traffic", flag: "isolated" },
      "overlay.mtu": { flag: "mtu", placeholder: "Automatic" },
      "bridged.bridge": { label: "Host bridge", flag: "bridge", required: true },
      "bridged.vlan": { flag: "vlan" },
      "bridged.subnets": { flag: "subnet" },
      "bridged.range": { label: "Address range", flag: "range" },
      "bridged.gateway": { flag: "gateway" },
    }),
  }),
  actions: (n) => [
    networks.edit(n),
    networks.rename(n),
    networks.remove(n, "The network's configuration is lost, and its subnets are released."),
  ],
};

const Networks = () => (
  <ResourceList<"network">
    kind={networks}
    columns={[
      col.text("Type", (n) => n.spec?.kind.case, 90),
      col.tags("Subnets", (n) => n.spec?.kind.value?.subnets),
      col.text("NICs", (n) => n.status?.interfaces, 70),
      col.text("Warnings", (n) => [n.status?.problems, n.status?.warnings].flat().join("; ")),
    ]}
  />
);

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

const bridgedNetworks = (project: string) => [
  ...names(live.network.in(project).filter((n) => n.record.spec?.kind.case === "bridged")),
  ...(live.project.find(project)?.record.spec?.networkIds ?? []),
];

export const floatingIps: Kind<"floatingIp"> = {
  ...resourceKind("floatingIp", {
    command: "floating-ip",
    list: "/networks/floating-ips",
    fields: () => ({
      networkId: { label: "Bridged network", flag: "network", required: true, options: bridgedNetworks },
      ips: { label: "IP addresses", flag: "ip", required: true },
      "to.machineId": { label: "Target", flag: "to", required: true, danger: "Open connections to the address end." },
      "to.ports": {},
    }),
  }),
  actions: (f) => [floatingIps.edit(f), floatingIps.remove(f, "Connections to the address are dropped.")],
};

const FloatingIPs = () => (
  <ResourceList<"floatingIp">
    kind={floatingIps}
    columns={[
      col.tags("Addresses", (f) => f.spec?.ips),
      col.link("Target", (f) => f.spec?.to && { kind: "machine", name: f.spec.to.machineId, project: f.meta?.project }),
      col.tags("Ports", (f) => f.spec?.to?.ports.map((p) => p.port + (p.udp ? "/udp" : ""))),
      col.server((f) => f.status?.server),
      col.text("Problem", (f) => f.status?.problem),
    ]}
  />
);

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
