import { pinned } from "@/api/client";
import { rpc } from "@/api/rpc";
import { userName } from "@/api/session";
import { live, names } from "@/api/store";
import { type Group, type User } from "@/gen/argon/v1/access_pb";
import { type RoleView } from "@/gen/argon/v1/access_service_pb";
import { AccessRole } from "@/gen/argon/v1/permission_pb";
import { action, type Actions, type Field } from "@/lib/action";
import { count, enumName } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { lines, parseEnum } from "@/lib/parse";
import { resourceKind } from "@/lib/resource";
import { currentProject } from "@/lib/router";
import { bindingName, disableTotp, setPassword } from "@/pages/access/account";
import { col } from "@/ui/columns";
import { List } from "@/ui/table";

/** Returns a flag for each item that is in before but not in the list field after. */
export const removalFlags = (flag: string, before: string[] = [], after: string) =>
  before.filter((item) => !lines(after).includes(item)).flatMap((item) => [flag, item]);

const newUserFields: Record<string, Field> = {
  name: { label: "Name", required: true },
  password: { label: "Password", type: "password", hint: "Leave empty for a user with API tokens only." },
};

const userKind = (groups: string[]) =>
  resourceKind("user", {
    command: "user",
    fields: (spec) => ({
      ...(!spec && newUserFields),
      display_name: { label: "Display name", flag: "display-name", value: spec?.displayName },
      groups: { label: "Groups", type: "list", flag: "group", options: groups, value: spec?.groups },
      ...(spec && { disabled: { label: "Disabled", type: "checkbox", flag: "disabled", value: spec.disabled } }),
    }),
    createFlags: (v) => (v.password ? [] : ["--no-password"]),
    spec: (v) => ({
      displayName: v.display_name,
      groups: lines(v.groups),
      disabled: !!v.disabled,
      password: v.password,
    }),
  });

function userActions(user: User, users: ReturnType<typeof userKind>): Actions {
  const { name, pin } = pinned("user", user.meta!);
  const oidc = user.status?.oidc;
  return [
    users.edit(user, (v) => removalFlags("--remove-group", user.spec?.groups, v.groups)),
    !oidc && setPassword(name, pin),
    name !== userName() && user.status?.totpEnabled && disableTotp(name, pin),
    users.remove(
      user,
      "The user's roles, sessions, API tokens and client certificates are revoked." +
        (oidc ? " The next OIDC login creates the user again. To keep the user out, disable the user instead." : ""),
    ),
  ];
}

export function Users() {
  const users = userKind(groupKind.useList().rows?.map((g) => g.meta?.name ?? "") ?? []);
  const { rows, error } = users.useList();
  return (
    <List<User>
      label="users"
      rows={rows}
      error={error}
      actions={[users.create("Create user")]}
      menu={(u) => userActions(u, users)}
      columns={[
        col.text("Name", (u) => u.meta?.name),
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
}

const oidcGroups: Field = {
  label: "Identity provider groups",
  type: "list",
  flag: "oidc-group",
  hint: "One on each line. Their members belong to this group.",
};

const groupKind = resourceKind("group", {
  command: "group",
  fields: (spec) => ({ oidc_groups: { ...oidcGroups, value: spec?.oidcGroups } }),
  spec: (v) => ({ oidcGroups: lines(v.oidc_groups) }),
});

const groupActions = (group: Group): Actions => [
  groupKind.edit(group, (v) => removalFlags("--remove-oidc-group", group.spec?.oidcGroups, v.oidc_groups)),
  groupKind.remove(group, `The group's roles are revoked from ${count(group.status?.members.length ?? 0, "member")}.`),
];

export function Groups() {
  const { rows, error } = groupKind.useList();
  const add = groupKind.create("Create group");
  return (
    <List<Group>
      label="groups"
      rows={rows}
      error={error}
      actions={[add]}
      menu={groupActions}
      columns={[
        col.text("Name", (g) => g.meta?.name),
        col.tags("Members", (g) => g.status?.members),
        col.tags("Identity provider groups", (g) => g.spec?.oidcGroups),
        col.tags("Roles", (g) => g.spec?.roles.map(bindingName)),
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
