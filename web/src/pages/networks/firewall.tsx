import { FirewallAction, FirewallProtocol, type FirewallRule } from "@/gen/argon/v1/firewall_pb";
import { networkField } from "@/lib/action";
import { compare, enumName } from "@/lib/format";
import { resourceKind } from "@/lib/resource";
import { type Kind, ResourceList } from "@/pages/resource";
import { col } from "@/ui/columns";

export const firewallRules: Kind<"firewallRule"> = {
  ...resourceKind("firewallRule", {
    command: "firewall",
    list: "/networks/firewall",
    fields: () => ({
      networkId: { options: networkField.options, required: true, hint: "" },
      action: { required: true, placeholder: undefined, hint: "" },
      protocol: { placeholder: "Any", hint: "" },
      priority: { flag: "priority", placeholder: "After all other rules" },
      egress: { label: "Match outbound traffic", hint: "" },
      from: {},
      to: {},
      ports: {},
    }),
  }),
  actions: (r) => [
    firewallRules.edit(r),
    firewallRules.remove(r, "The remaining rules decide on the traffic that this rule matches."),
  ],
};

function traffic({ spec }: FirewallRule) {
  return [
    spec?.egress ? "out" : "in",
    spec?.protocol && FirewallProtocol[spec.protocol],
    spec?.ports.map((p) => (p.last ? `${p.first}-${p.last}` : p.first)).join(),
  ]
    .filter(Boolean)
    .join(" ");
}

const evaluationOrder = ({ meta: m, spec: a }: FirewallRule, { meta: n, spec: b }: FirewallRule) =>
  compare(m!.project, n!.project) || compare(a!.networkId, b!.networkId) || a!.priority - b!.priority;

export const Firewall = () => (
  <ResourceList<"firewallRule">
    kind={firewallRules}
    order={evaluationOrder}
    columns={[
      col.text("Network", (r) => r.spec?.networkId, 100),
      col.text("Priority", (r) => r.spec?.priority, 75),
      col.state((r) => enumName(FirewallAction, r.spec?.action), "Action"),
      col.text("From", (r) => r.status?.from.join(", ") || "any"),
      col.text("To", (r) => r.status?.to.join(", ") || "any"),
      col.text("Traffic", traffic),
      col.text("Problem", (r) => r.status?.inactiveReasons.join("; ")),
    ]}
  />
);
