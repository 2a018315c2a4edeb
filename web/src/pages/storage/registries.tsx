import { stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { PullPolicy } from "@/gen/argon/v1/image_pb";
import { type Field, type Submission, type Values } from "@/lib/action";
import { bytes } from "@/lib/format";
import { resourceKind } from "@/lib/resource";
import { currentProject } from "@/lib/router";
import { type Kind, ResourceList } from "@/pages/resource";
import { col } from "@/ui/columns";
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

export const registries: Kind<"registry"> = {
  ...resourceKind("registry", {
    command: "registry",
    list: "/storage/registries",
    fields: () => ({
      name: { label: "Registry", hint: "HOST or HOST:PORT." },
      username: { label: "User name", placeholder: "Anonymous" },
      password: { label: "Password or token", when: (v) => v.username },
      caPem: { label: "CA certificates" },
      plainHttp: { label: "Allow unencrypted HTTP", when: (v) => !v.caPem },
      labels: { group: "General", flag: undefined },
      deletionProtection: { group: "General", flag: undefined },
    }),
    // The API requires the canonical name.
    prepare: (v) => ({ ...v, name: v.name?.toLowerCase().replace(/^docker\.io$/, "index.docker.io") }),
  }),
  actions: (r) => [
    registries.edit(r),
    registries.remove(r, "Later pulls from this registry are anonymous.", {
      command: () => ["registry", "logout", r.meta!.name],
    }),
  ],
};

export function Registries() {
  const project = currentProject.value || "default";
  return (
    <ResourceList<"registry">
      kind={registries}
      project={project}
      empty={`Project ${project} has no registry logins.`}
      actions={[registries.create({ label: "Add registry", command: (v) => ["registry", "login", v.name || "HOST"] })]}
      columns={[
        col.text("User name", (r) => r.spec?.username),
        col.text("TLS", (r) => (r.spec?.plainHttp ? "optional" : r.spec?.caPem ? "private CA" : "system CAs")),
      ]}
    />
  );
}
