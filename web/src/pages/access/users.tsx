import { rpc } from "@/api/rpc";
import { userName } from "@/api/session";
import { live, names } from "@/api/store";
import { type RoleView } from "@/gen/argon/v1/access_service_pb";
import { type ClientCertificate } from "@/gen/argon/v1/cluster_pb";
import { AccessRole } from "@/gen/argon/v1/permission_pb";
import { action, on } from "@/lib/action";
import { count, enumName } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { parseEnum } from "@/lib/parse";
import { resourceKind } from "@/lib/resource";
import { currentProject } from "@/lib/router";
import { bindingName, disableTotp, setPassword } from "@/pages/access/account";
import { type Kind, ResourceList } from "@/pages/resource";
import { col } from "@/ui/columns";
import { List } from "@/ui/table";

export const users: Kind<"user"> = {
  ...resourceKind("user", {
    command: "user",
    list: "/access/users",
    fields: (user) => ({
      name: { hint: "" },
      password: { hint: "Leave empty for a user with API tokens only." },
      displayName: { flag: "display-name" },
      groups: { flag: "group", choose: true },
      ...(user && { disabled: { flag: "disabled" } }),
      roles: {},
    }),
  }),
  actions(user) {
    const { name, pin } = users.subject(user.meta!);
    const oidc = user.status?.oidc;
    return [
      users.edit(user),
      !oidc && setPassword(name, pin),
      name !== userName() && user.status?.totpEnabled && disableTotp(name, pin),
      users.remove(
        user,
        "The user's roles, sessions, API tokens and client certificates are revoked." +
          (oidc ? " The next OIDC login creates the user again. To keep the user out, disable the user instead." : ""),
      ),
    ];
  },
};

export const Users = () => (
  <ResourceList<"user">
    kind={users}
    actions={[users.create({ command: (v) => ["user", "create", v.name || "NAME", "--no-password"] })]}
    columns={[
      col.state((u) => (u.spec?.disabled ? "disabled" : "active")),
      col.text("Display name", (u) => u.spec?.displayName),
      col.text("Login", (u) =>
        [u.status?.hasPassword && "password", u.status?.totpEnabled && "TOTP", u.status?.oidc && "OIDC"]
          .filter(Boolean)
          .join(", "),
      ),
      col.tags("Groups", (u) => u.status?.groups ?? []),
      col.tags("Roles", (u) => u.status?.roles.map(bindingName) ?? []),
    ]}
  />
);

export const groups: Kind<"group"> = {
  ...resourceKind("group", {
    command: "group",
    list: "/access/groups",
    fields: () => ({
      description: { flag: "description" },
      oidcGroups: { label: "Identity provider groups", flag: "oidc-group" },
      roles: {},
    }),
  }),
  actions: (g) => [
    groups.edit(g),
    groups.remove(g, `The group's roles are revoked from ${count(g.status?.members.length ?? 0, "member")}.`),
  ],
};

export const Groups = () => (
  <ResourceList<"group">
    kind={groups}
    columns={[
      col.tags("Members", (g) => g.status?.members),
      col.tags("Identity provider groups", (g) => g.spec?.oidcGroups),
      col.tags("Roles", (g) => g.spec?.roles.map(bindingName)),
    ]}
  />
);

export function Certificates() {
  const { data, error } = useQuery(rpc.cluster.listClients, {});
  const revoke = ({ serial, client }: ClientCertificate) =>
    action(rpc.cluster.revokeClient, {
      ...on({ name: serial }, "Revoke", "client rm"),
      title: `Revoke a certificate of ${client}`,
      danger: "Every server rejects the certificate, and ends its calls.",
      request: () => ({ client: serial }),
    });
  return (
    <List<ClientCertificate>
      label="client certificates"
      rows={data?.clients}
      error={error}
      empty="No client certificates. The command argon client create issues one, because its key must stay on the client."
      rowKey={(c) => c.serial}
      menu={(c) => [!c.revoked && revoke(c)]}
      columns={[
        col.text("Client", (c) => c.client),
        col.state((c) => (c.revoked ? "revoked" : "active")),
        col.text("User", (c) => (c.metricsOnly ? "metrics only" : c.user)),
        col.time("Created", (c) => c.created),
        col.time("Expires", (c) => c.expires),
      ]}
    />
  );
}

const scopeFlags = (project?: string) => (project ? ["--project", project] : ["--cluster"]);

const grant = () =>
  action(rpc.access.grantRole, {
    label: "Grant role",
    fields: {
      kind: { label: "Grant to", required: true, options: ["user", "group"] },
      name: { label: "Name", required: true },
      role: { label: "Role", required: true, options: ["viewer", "operator", "editor", "admin"] },
      scope: {
        label: "Project",
        placeholder: "The whole cluster",
        value: currentProject.value || live.project.all[0]?.name,
        options: names(live.project.all),
      },
    },
    command: (v) => ["role", "grant", v.role, `--${v.kind}`, v.name || "NAME", ...scopeFlags(v.scope)],
    request: (v) => ({
      [v.kind]: v.name,
      binding: { role: parseEnum(AccessRole, v.role), project: v.scope, cluster: !v.scope },
    }),
  });

const revoke = ({ user, group, binding }: RoleView) =>
  binding &&
  action(rpc.access.revokeRole, {
    label: "Revoke",
    project: binding.project,
    danger: `${user || group} will no longer be ${bindingName(binding)}.`,
    command: () => [
      "role",
      "revoke",
      enumName(AccessRole, binding.role),
      user ? "--user" : "--group",
      user || group,
      ...scopeFlags(binding.project),
    ],
    request: () => ({ user, group, binding }),
  });

export function Roles() {
  const { data, error } = useQuery(rpc.access.listRoles, {});
  return (
    <List<RoleView>
      label="roles"
      rows={data?.roles}
      error={error}
      rowKey={(r) => [r.user, r.group, r.binding?.project].join()}
      actions={[grant()]}
      menu={(r) => [revoke(r)]}
      columns={[
        col.text("Name", (r) => r.user || r.group),
        col.text("Kind", (r) => (r.user ? "user" : "group")),
        col.text("Role", (r) => r.binding && bindingName(r.binding)),
      ]}
    />
  );
}
