import { stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { PullPolicy } from "@/gen/argon/v1/image_pb";
import type { Registry } from "@/gen/argon/v1/secret_pb";
import { action, type Field, on, type Submission, type Values } from "@/lib/action";
import { bytes } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { currentProject } from "@/lib/router";
import { col } from "@/ui/columns";
import { List } from "@/ui/table";
import { toast } from "@/ui/toast";

const pullPolicies: Record<string, PullPolicy> = {
  always: PullPolicy.ALWAYS,
  missing: PullPolicy.MISSING,
  never: PullPolicy.NEVER,
};

export const pullField: Field = {
  label: "Pull policy",
  flag: "pull",
  options: Object.keys(pullPolicies),
  placeholder: "If the tag has changed",
};

/** Returns the name of the project's image for a name or a reference, and pulls the image if necessary. */
export async function resolveImage({ image, pull, project }: Values, { onProgress }: Submission): Promise<string> {
  let name = "";
  for await (const r of stream(rpc.image.pullImage, { reference: image, pull: pullPolicies[pull] }, { project })) {
    r.warnings.forEach((warning) => toast(warning, "warn"));
    if (r.image?.meta) name = r.image.meta.name;
    else onProgress(`${r.phase} ${bytes(r.doneBytes)}`);
  }
  return name;
}

const logIn = (project: string) =>
  action(rpc.image.setRegistry, {
    label: "Add registry",
    project,
    description: `All pulls in project ${project} use this login. It replaces the registry's earlier settings.`,
    fields: {
      name: { label: "Registry", required: true, hint: "HOST or HOST:PORT." },
      username: { label: "User name", flag: "username", placeholder: "Anonymous" },
      password: { label: "Password or token", type: "password", required: true, when: (v) => v.username },
      ca: { label: "CA certificates", type: "document", hint: "PEM. Needed only for a private CA." },
      plain: { label: "Allow unencrypted HTTP", type: "checkbox", flag: "plain-http", when: (v) => !v.ca },
    },
    command: (v) => ["registry", "login", v.name || "HOST", ...(v.ca ? ["--ca-file", "ca.pem"] : [])],
    request: (v) => ({ name: v.name, username: v.username, password: v.password, caPem: v.ca, plainHttp: !!v.plain }),
  });

const logOut = (name: string, project: string) =>
  action(rpc.image.removeRegistry, {
    ...on({ name, project }, "Remove", "registry logout"),
    danger: "Later pulls from this registry are anonymous.",
  });

export function Registries() {
  const project = currentProject.value || "default";
  const { data, error } = useQuery(rpc.image.listRegistries, {}, { project });
  return (
    <List<Registry>
      label="registries"
      rows={data?.registries}
      error={error}
      empty={`Project ${project} has no registry logins.`}
      actions={[logIn(project)]}
      menu={(r) => [logOut(r.host, project)]}
      columns={[
        col.text("Registry", (r) => r.host),
        col.text("Project", () => project),
        col.text("User name", (r) => r.username),
        col.text("TLS", (r) => (r.plainHttp ? "optional" : r.caPem ? "private CA" : "system CAs")),
      ]}
    />
  );
}
