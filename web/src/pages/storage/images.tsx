import { rpc } from "@/api/rpc";
import { live, names } from "@/api/store";
import { importImage, uploadImage } from "@/api/upload";
import { TaskState } from "@/gen/argon/v1/task_service_pb";
import { action, type Action, type Field, nameField, on, replicasField, type Values } from "@/lib/action";
import { getAction, resourceKind } from "@/lib/resource";
import { type Kind, ResourceList } from "@/pages/resource";
import { resolveImage } from "@/pages/storage/registries";
import { TaskTable } from "@/pages/tasks";
import { col } from "@/ui/columns";
import { Facts } from "@/ui/display";
import { toastError } from "@/ui/toast";

export const imagesOfFormat = (format: string) => (project: string) =>
  names(live.image.in(project).filter((i) => i.status.sourceFormat === format));
export const diskImages = (project: string) =>
  names(
    live.image
      .in(project)
      .filter((i) => !["app", "app-disk", "root-disk", "iso", "kernel", "initrd"].includes(i.status.sourceFormat)),
  );

export function imageImports(): Action[] {
  const fields: Record<string, Field> = {
    name: nameField,
    format: {
      label: "Type",
      flag: "format",
      placeholder: "Disk image or ISO",
      options: [
        ["app", "Container image or executable"],
        ["root-disk", "Root file system for system containers"],
        ["raw", "Raw disk"],
        ["kernel", "Kernel"],
        ["initrd", "Initial RAM disk"],
      ],
    },
    sha256: { label: "SHA-256", flag: "sha256", placeholder: "Not checked" },
  };
  const header = ({ name, format, sha256 }: Values) => ({ name, format, sha256 });
  const command = (v: Values) => ["image", "import", v.name || "NAME", v.source || "SOURCE"];
  return [
    {
      label: "Import from URL",
      method: rpc.image.importImage,
      command,
      fields: { source: { label: "URL", required: true }, ...fields },
      run: (v, { onProgress }) => importImage({ ...header(v), url: v.source }, v.project, onProgress),
    },
    {
      label: "Upload image",
      method: rpc.task.createUpload,
      command,
      description: "The upload continues while this tab stays open.",
      fields: { ...fields, source: { label: "File", type: "file", required: true } },
      run: (v, { file }) => uploadImage(header(v), file!, v.project, toastError),
    },
  ];
}

export const images: Kind<"image"> = {
  ...resourceKind("image", {
    command: "image",
    list: "/storage/images",
    fields: () => ({ replicas: replicasField, deletionProtection: {} }),
  }),
  actions: (image) => [
    images.edit(image),
    image.status?.config && showConfig(images.subject(image.meta!)),
    images.remove(image, "All copies of the image are deleted.", {
      fields: {
        flatten: { label: "First flatten the volumes that are based on the image", type: "checkbox", flag: "flatten" },
      },
      request: (v) => ({ name: image.meta!.name, flatten: !!v.flatten }),
    }),
  ],
};

const pull = (): Action => ({
  label: "Pull image",
  method: rpc.image.pullImage,
  fields: { image: { label: "Reference", required: true, hint: "Such as nginx:1.27." } },
  command: (v) => ["image", "pull", v.image || "REFERENCE"],
  async run(v, submission) {
    await resolveImage({ ...v, pull: "always" }, submission);
  },
});

const prune = () =>
  action(rpc.image.pruneImages, {
    label: "Prune images",
    danger: "Automatically imported images that no app revision, instance or volume uses are deleted.",
    command: () => ["image", "prune"],
    request: () => ({}),
    done: ({ images }) => `Removed: ${images.map((i) => i.meta?.name).join(", ") || "none"}`,
  });

const showConfig = (subject: { name: string; project?: string }) =>
  getAction("image", {
    ...on(subject, "Show configuration", "image show"),
    done({ status }) {
      const config = status?.config;
      const labels = Object.entries(config?.labels ?? {}).map((label) => label.join("="));
      return (
        <Facts
          of={{
            Tags: status?.tags.join(" "),
            Digest: status?.sourceDigest,
            Entrypoint: config?.entrypoint.join(" "),
            Command: config?.command.join(" "),
            User: config?.user,
            "Working directory": config?.workDir,
            Environment: config?.environment.join(" "),
            "Stop signal": config?.stopSignal,
            "Exposed ports": config?.exposedPorts.join(" "),
            Volumes: config?.volumes.join(" "),
            "Health check": config?.health?.command.join(" "),
            Labels: labels.join(" "),
            Warnings: config?.warnings.join("; "),
          }}
        />
      );
    },
  });

export function Images() {
  const imports = live.task.visible.filter((t) => t.record.kind === "image");
  return (
    <>
      <TaskTable
        tasks={imports.filter(
          (t) => t.record.state === TaskState.RUNNING || (t === imports.at(-1) && t.record.state === TaskState.FAILED),
        )}
      />
      <ResourceList<"image">
        kind={images}
        actions={[...imageImports(), pull(), prune()]}
        columns={[
          col.state((i) =>
            i.meta?.deleting ? "removing" : i.status?.copies.every((c) => c.ready) ? "ready" : "copying",
          ),
          col.text("Format", (i) => i.status?.sourceFormat, 90),
          col.size("Size", (i) => i.status?.sizeBytes),
          col.tags("Servers", (i) => i.status?.servers),
          col.text("Source", (i) => i.status?.source),
          col.time("Created", (i) => i.meta?.created),
        ]}
      />
    </>
  );
}
