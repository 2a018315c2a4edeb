import { Code, ConnectError } from "@connectrpc/connect";
import { stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { PullPolicy, type Registry } from "@/gen/argon/v1/image_pb";
import { type Action, type Field, on, type Submission, type Values } from "@/lib/action";
import { bytes } from "@/lib/format";
import { createAction, deleteAction, updateAction, useResources } from "@/lib/resource";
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

const parseLogin = (v: Values) => ({
  name: v.name.toLowerCase().replace(/^docker\.io$/, "index.docker.io"), // The API requires the canonical name.
  spec: { username: v.username, password: v.password, caPem: v.ca, plainHttp: !!v.plain },
});

function logIn(project: string): Action {
  const update = updateAction("registry", {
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
    request: (v) => ({ ...parseLogin(v), paths: ["username", "password", "ca_pem", "plain_http"] }),
  });
  const create = createAction("registry", { ...update, request: parseLogin });
  const run: Action["run"] = (...input) =>
    update
      .run(...input)
      .catch((error) =>
        ConnectError.from(error).code === Code.NotFound ? create.run(...input) : Promise.reject(error),
      );
  return { ...update, run };
}

const logOut = (name: string, project: string) =>
  deleteAction("registry", {
    ...on({ name, project }, "Remove", "registry logout"),
    danger: "Later pulls from this registry are anonymous.",
  });

export function Registries() {
  const project = currentProject.value || "default";
  const { rows, error } = useResources("registry", { project });
  return (
    <List<Registry>
      label="registries"
      rows={rows}
      error={error}
      empty={`Project ${project} has no registry logins.`}
      actions={[logIn(project)]}
      menu={(r) => [logOut(r.meta!.name, project)]}
      columns={[
        col.text("Registry", (r) => r.meta?.name),
        col.text("Project", () => project),
        col.text("User name", (r) => r.spec?.username),
        col.text("TLS", (r) => (r.spec?.plainHttp ? "optional" : r.spec?.caPem ? "private CA" : "system CAs")),
      ]}
    />
  );
}
