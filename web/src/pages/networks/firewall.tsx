import { rpc } from "@/api/rpc";
import { type Live, live } from "@/api/store";
import { FirewallAction, type FirewallPeer, FirewallProtocol } from "@/gen/argon/v1/firewall_pb";
import { action, nameField, networkField, on, removal } from "@/lib/action";
import { compare, enumName } from "@/lib/format";
import { commaList, match, parseEnum } from "@/lib/parse";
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

const peers = { placeholder: "Any", hint: "Machines, label:KEY=VALUE or subnets, separated by commas." };

const createRule = () =>
  action(rpc.firewall.createFirewallRule, {
    label: "Create rule",
    fields: {
      name: nameField,
      network: { ...networkField, required: true, placeholder: undefined },
      action: { label: "Action", required: true, options: ["allow", "deny"] },
      from: { label: "From", flag: "from", ...peers },
      to: { label: "To", flag: "to", ...peers },
      protocol: { label: "Protocol", flag: "protocol", options: ["tcp", "udp", "icmp"], placeholder: "Any" },
      ports: { label: "Ports", type: "commas", flag: "port", placeholder: "Any" },
      priority: { label: "Priority", type: "number", flag: "priority", placeholder: "After all other rules" },
      out: { label: "Match outbound traffic", type: "checkbox", flag: "out" },
    },
    command: (v) => ["firewall", "create", v.name || "NAME", `--${v.action}`],
    request: (v) => ({
      name: v.name,
      spec: {
        networkId: v.network,
        action: parseEnum(FirewallAction, v.action),
        from: commaList(v.from).map(parsePeer),
        to: commaList(v.to).map(parsePeer),
        protocol: parseEnum(FirewallProtocol, v.protocol),
        ports: commaList(v.ports).map(parseRange),
        priority: Number(v.priority),
        egress: !!v.out,
      },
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
  const rows = live.firewallRule.visible.toSorted(
    (a, b) => compare(a.project, b.project) || compare(a.view.network, b.view.network) || priority(a) - priority(b),
  );
  return (
    <List<Live<"firewallRule">>
      label="rules"
      rows={rows}
      actions={[createRule()]}
      columns={[
        col.name(),
        col.project(),
        col.text("Network", (r) => r.view.network, 100),
        col.text("Priority", priority, 75),
        col.state((r) => enumName(FirewallAction, r.record.spec?.action), "Action"),
        col.text("From", (r) => r.view.from.join(", ") || "any"),
        col.text("To", (r) => r.view.to.join(", ") || "any"),
        col.text("Traffic", traffic),
        col.text("Problem", (r) => r.view.inactiveReasons.join("; ")),
      ]}
      menu={(r) => [
        action(rpc.firewall.setFirewallRule, {
          ...on(r, "Change priority", "firewall set"),
          fields: {
            priority: { label: "Priority", type: "number", flag: "priority", required: true, value: priority(r) },
          },
          request: (v) => ({ name: r.name, spec: { priority: Number(v.priority) } }),
        }),
        action(rpc.firewall.removeFirewallRule, {
          ...removal(r, "firewall", "The remaining rules decide on the traffic that this rule matches."),
          title: `Remove rule ${r.name}`,
        }),
      ]}
    />
  );
}
