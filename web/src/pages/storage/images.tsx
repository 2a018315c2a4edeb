import { rpc } from "@/api/rpc";
import { live, type Live, type Named, names, serverName } from "@/api/store";
import { importImage, uploadImage } from "@/api/upload";
import { TaskState } from "@/gen/argon/v1/task_service_pb";
import { action, type Action, type Field, nameField, removal, type Values } from "@/lib/action";
import { TaskTable } from "@/pages/tasks";
import { col } from "@/ui/columns";
import { List } from "@/ui/table";
import { toastError } from "@/ui/toast";

export const imagesOfFormat = (format: string) => (project: string) =>
  names(live.image.in(project).filter((i) => i.record.sourceFormat === format));
export const diskImages = (project: string) =>
  names(
    live.image
      .in(project)
      .filter((i) => !["app", "app-disk", "iso", "kernel", "initrd"].includes(i.record.sourceFormat)),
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

const remove = (image: Named) =>
  action(rpc.image.removeImage, {
    ...removal(image, "image", "All copies of the image are deleted."),
    fields: {
      flatten: { label: "First flatten the volumes that are based on the image", type: "checkbox", flag: "flatten" },
    },
    request: (v) => ({ name: image.name, flatten: !!v.flatten }),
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
      <List<Live<"image">>
        label="images"
        rows={live.image.visible}
        actions={imageImports()}
        menu={(i) => [remove(i)]}
        columns={[
          col.name(),
          col.state((i) =>
            i.record.removing ? "removing" : i.record.copies.every((c) => c.ready) ? "ready" : "copying",
          ),
          col.project(),
          col.text("Format", (i) => i.record.sourceFormat, 90),
          col.size("Size", (i) => i.record.sizeBytes),
          col.tags("Servers", (i) => i.record.copies.map((c) => serverName(c.serverId))),
          col.text("Source", (i) => i.record.source),
          col.time("Created", (i) => i.meta.created),
        ]}
      />
    </>
  );
}
