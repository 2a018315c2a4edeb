import { create } from "@bufbuild/protobuf";
import { call, stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { live } from "@/api/store";
import { type ApplyStep, type ManifestFile, ManifestFileSchema } from "@/gen/argon/v1/apply_service_pb";
import { type Action, type Values } from "@/lib/action";
import { lines } from "@/lib/parse";
import { col } from "@/ui/columns";
import { Bullets } from "@/ui/display";
import { Form } from "@/ui/form";
import { List } from "@/ui/table";

const projectLabel = "compose.project";

/** The upload must fit in one request. */
const maxUploadBytes = 3 << 20;

/** Returns the files of the chosen directory, or else the pasted Compose file. */
async function readProject({ directory, text }: Values, chosen: File[]) {
  if (!directory) return [{ name: "compose.yaml", content: new TextEncoder().encode(text) }];
  const files = chosen.filter((file) => !file.webkitRelativePath.includes("/.git/"));
  if (files.reduce((sum, file) => sum + file.size, 0) > maxUploadBytes)
    throw new Error("The directory is larger than 3 MiB. Use argon apply, which uploads only the files in use.");
  return Promise.all(
    files.map(async (file) => ({
      name: file.webkitRelativePath.slice(directory.length + 1),
      content: new Uint8Array(await file.arrayBuffer()),
    })),
  );
}

function Report({ title, warnings }: { title: string; warnings: string[] }) {
  return (
    <>
      <p>{title}</p>
      {warnings.length > 0 && (
        <div class="notice warn">
          <Bullets items={warnings} />
        </div>
      )}
    </>
  );
}

function applyCommand(v: Values): string[] {
  const profiles = lines(v.profiles).flatMap((profile) => ["--profile", profile]);
  const variables = v.variables ? ["--env-file", "FILE"] : [];
  return [
    "apply",
    "-f",
    v.directory || "compose.yaml",
    ...(v.name ? ["--name", v.name] : []),
    ...profiles,
    ...variables,
  ];
}

/** Runs the steps of a plan that the user has seen. */
const applyPlan = (project: string, command: string[], files: ManifestFile[], steps: ApplyStep[]): Action => ({
  label: "Apply",
  method: rpc.apply.apply,
  project,
  description: <Bullets items={steps.map((step) => step.summary)} />,
  command: () => command,
  async run({ project }, { onProgress }) {
    const warnings = [];
    for await (const progress of stream(rpc.apply.apply, { files, steps }, { project })) {
      onProgress(`${progress.resource?.kind} ${progress.resource?.name}`);
      warnings.push(...progress.warnings);
    }
    return <Report title="The changes are applied. The apps start in the background." warnings={warnings} />;
  },
});

async function plan(project: string, command: string[], files: ManifestFile[], earlier: string[] = []) {
  const { steps, warnings } = await call(rpc.apply.planApply, { files }, { project });
  return (
    <>
      <Report
        title={steps.length ? "Review the changes." : "Nothing to change."}
        warnings={[...earlier, ...warnings]}
      />
      {steps.length > 0 && <Form action={applyPlan(project, command, files, steps)} />}
    </>
  );
}

export const applyYaml: Action = {
  label: "Apply YAML",
  method: rpc.apply.planApply,
  description: "Creates or updates resources. Omitted fields keep their values. You review the changes first.",
  fields: { text: { label: "Documents", type: "document", required: true } },
  command: () => ["apply", "-f", "FILE", "--dry-run"],
  run({ project, text }) {
    const file = create(ManifestFileSchema, { name: "input", content: new TextEncoder().encode(text) });
    return plan(project, ["apply", "-f", "FILE"], [file]);
  },
};

const loadProject: Action = {
  label: "Load Compose project",
  method: rpc.apply.convertCompose,
  description: "Creates or updates a project. You review the changes before they are applied.",
  fields: {
    directory: {
      label: "Directory",
      type: "directory",
      hint: "A directory with compose.yaml and the files that it refers to.",
    },
    text: {
      label: "Compose file",
      type: "document",
      required: true,
      hint: "Paste a file instead of choosing a directory.",
      when: (v) => !v.directory,
    },
    name: { label: "Name", hint: "Defaults to the name in the file, or else the directory's name." },
    variables: { label: "Variables", type: "list", hint: "One NAME=VALUE on each line." },
    profiles: { label: "Profiles", type: "list" },
  },
  command: (v) => [...applyCommand(v), "--dry-run"],
  async run(v, { files: chosen = [] }) {
    const { name, directory, project } = v;
    const { resources } = await call(rpc.resource.listResources, { kind: "external-share" }, { project });
    const converted = await call(
      rpc.apply.convertCompose,
      {
        name,
        directory,
        files: await readProject(v, chosen),
        environment: lines(v.variables),
        profiles: lines(v.profiles),
        externalShares: resources.flatMap((r) => (r.kind.case === "externalShare" ? [r.kind.value] : [])),
      },
      { project },
    );
    return plan(project, applyCommand(v), [converted.manifest!], converted.warnings);
  },
};

interface ComposeProject {
  id: string;
  name: string;
  project: string;
  apps: string[];
  storage: string[];
}

const removeProject = ({ name, project, storage }: ComposeProject): Action => ({
  label: "Remove",
  title: `Remove Compose project ${name}`,
  method: rpc.apply.prune,
  project,
  danger: "The project's apps stop and are removed, together with its networks and secrets.",
  fields: {
    volumes: {
      label: "Also destroy the data",
      type: "checkbox",
      flag: "volumes",
      hint: storage.join(", "),
      when: () => storage.length,
    },
  },
  command: () => ["delete", "--selector", `${projectLabel}=${name}`],
  async run({ volumes }, { acceptedLosses, onProgress }) {
    const selector = { [projectLabel]: name };
    const scope = { delete: true, keepData: !volumes };
    const { removals, warnings } = await call(rpc.apply.planApply, { ...scope, pruneSelector: selector }, { project });
    for (const { resource, revision } of removals) {
      const { kind, name } = resource!;
      onProgress(`${kind} ${name}`);
      await call(
        rpc.apply.prune,
        { ...scope, selector, kind, name, revision, force: true, acceptedLosses },
        { project },
      );
    }
    return warnings.length ? <Report title="Some resources were kept." warnings={warnings} /> : undefined;
  },
});

/** Groups the visible apps and their storage by Compose project. */
function composeProjects(): ComposeProject[] {
  const found = new Map<string, ComposeProject>();
  const members = { apps: live.app.visible, storage: [...live.volume.visible, ...live.share.visible] };
  for (const column of ["apps", "storage"] as const) {
    for (const member of members[column]) {
      const { project } = member;
      const name = member.meta.labels[projectLabel];
      if (!name) continue;
      const id = `${project}/${name}`;
      if (!found.has(id)) found.set(id, { id, name, project, apps: [], storage: [] });
      found.get(id)![column].push(member.name);
    }
  }
  return [...found.values()];
}

export function ComposeProjects() {
  return (
    <List<ComposeProject>
      label="Compose projects"
      rows={composeProjects()}
      actions={[loadProject]}
      menu={(p) => [removeProject(p)]}
      columns={[
        col.text("Name", (p) => p.name),
        col.project(),
        col.tags("Apps", (p) => p.apps),
        col.tags("Storage", (p) => p.storage),
      ]}
    />
  );
}
