import { type Live, live } from "@/api/store";
import { FirewallAction, type FirewallPeer, FirewallProtocol } from "@/gen/argon/v1/firewall_pb";
import { type Field, networkField } from "@/lib/action";
import { compare, enumName } from "@/lib/format";
import { commaList, match, parseEnum } from "@/lib/parse";
import { resourceKind } from "@/lib/resource";
import { col } from "@/ui/columns";
import { List } from "@/ui/table";

function parsePeer(text: string): Pick<FirewallPeer, "kind"> {
  if (text.startsWith("label:")) return { kind: { case: "label", value: text.slice("label:".length) } };
  return { kind: { case: /[.:]/.test(text) ? "subnet" : "machineId", value: text } };
}

function parseRange(text: string) {
  const [first, last = "0"] = match(text, /^(\d{1,5})(?:-(\d{1,5}))?$/, "port", "PORT or FIRST-LAST");
  return { first: Number(first), last: Number(last) };
}

const priorityField: Field = { label: "Priority", type: "number", flag: "priority" };
const peers = { placeholder: "Any", hint: "Machines, label:KEY=VALUE or subnets, separated by commas." };

const rules = resourceKind("firewallRule", {
  command: "firewall",
  noun: "rule",
  fields: () => ({
    network: { ...networkField, required: true, placeholder: undefined },
    action: { label: "Action", required: true, options: ["allow", "deny"] },
    from: { label: "From", flag: "from", ...peers },
    to: { label: "To", flag: "to", ...peers },
    protocol: { label: "Protocol", flag: "protocol", options: ["tcp", "udp", "icmp"], placeholder: "Any" },
    ports: { label: "Ports", type: "commas", flag: "port", placeholder: "Any" },
    priority: { ...priorityField, placeholder: "After all other rules" },
    out: { label: "Match outbound traffic", type: "checkbox", flag: "out" },
  }),
  createFlags: (v) => [`--${v.action}`],
  spec: (v) => ({
    networkId: v.network,
    action: parseEnum(FirewallAction, v.action),
    from: commaList(v.from).map(parsePeer),
    to: commaList(v.to).map(parsePeer),
    protocol: parseEnum(FirewallProtocol, v.protocol),
    ports: commaList(v.ports).map(parseRange),
    priority: Number(v.priority),
    egress: !!v.out,
  }),
});

function traffic({ record: { spec } }: Live<"firewallRule">) {
  return [
    spec?.egress ? "out" : "in",
    spec?.protocol && FirewallProtocol[spec.protocol],
    spec?.ports.map((p) => (p.last ? `${p.first}-${p.last}` : p.first)).join(),
  ]
    .filter(Boolean)
    .join(" ");
}

export function Firewall() {
  const priority = (r: Live<"firewallRule">) => r.record.spec?.priority ?? 0;
  const network = (r: Live<"firewallRule">) => r.record.spec?.networkId ?? "";
  const rows = live.firewallRule.visible.toSorted(
    (a, b) => compare(a.project, b.project) || compare(network(a), network(b)) || priority(a) - priority(b),
  );
  return (
    <List<Live<"firewallRule">>
      label="rules"
      rows={rows}
      actions={[rules.create("Create rule")]}
      columns={[
        col.name(),
        col.project(),
        col.text("Network", network, 100),
        col.text("Priority", priority, 75),
        col.state((r) => enumName(FirewallAction, r.record.spec?.action), "Action"),
        col.text("From", (r) => r.record.status?.from.join(", ") || "any"),
        col.text("To", (r) => r.record.status?.to.join(", ") || "any"),
        col.text("Traffic", traffic),
        col.text("Problem", (r) => r.record.status?.inactiveReasons.join("; ")),
      ]}
      menu={(r) => [
        rules.update(
          r.meta,
          "Change priority",
          { priority: { ...priorityField, required: true, value: priority(r) } },
          (v) => ({ priority: Number(v.priority) }),
        ),
        rules.remove(r.record, "The remaining rules decide on the traffic that this rule matches."),
      ]}
    />
  );
}
