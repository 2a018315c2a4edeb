import { useState } from "preact/hooks";
import { stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { type BackupFile } from "@/gen/argon/v1/backup_service_pb";
import { type Action } from "@/lib/action";
import { download, maxDownload, tooLarge } from "@/lib/download";
import { bytes } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { setParam } from "@/lib/router";
import { col } from "@/ui/columns";
import { Failure, Notices, Select } from "@/ui/display";
import { Empty } from "@/ui/layout";
import { List } from "@/ui/table";

export interface BackupRef {
  project: string;
  target: string;
  name: string;
}

function downloadFile(
  { project, target, name }: BackupRef,
  fileSystem: string,
  path: string,
  file: BackupFile,
): Action {
  const method = rpc.backup.extractBackupFile;
  return {
    label: "Download",
    title: `Download ${path}`,
    method,
    project,
    description: file.directory && "The directory is saved as a tar archive.",
    command: () => ["backup", "extract", name, path, "--target", target, "--file-system", fileSystem],
    async run(_, { onProgress }) {
      if (file.sizeBytes > maxDownload) throw tooLarge();
      const open = (signal: AbortSignal) => stream(method, { name, target, path, fileSystem }, { project, signal });
      const warnings = await download(file.directory ? `${file.name}.tar` : file.name, open, onProgress);
      return warnings.length > 0 && <Notices items={warnings} />;
    },
  };
}

interface DirectoryProps {
  backup: BackupRef;
  fileSystem: string;
  dir: string;
  open(dir: string): void;
}

function Directory({ backup, fileSystem, dir, open }: DirectoryProps) {
  const { project, target, name } = backup;
  const { data, error } = useQuery(
    rpc.backup.listBackupFiles,
    { name, target, fileSystem, path: dir || "/" },
    { project },
  );
  const path = (file: BackupFile) => `${dir}/${file.name}`;
  return (
    <>
      <Notices items={data?.warnings ?? []} />
      <List<BackupFile>
        label="files"
        rows={data?.files}
        error={error}
        menu={(f) => [downloadFile(backup, fileSystem, path(f), f)]}
        columns={[
          {
            title: "Name",
            value: (f) => f.name,
            cell: (f) =>
              f.directory ? (
                <button class="link" onClick={() => open(path(f))}>
                  {f.name}/
                </button>
              ) : (
                f.name
              ),
          },
          { ...col.size<BackupFile>("Size", (f) => f.sizeBytes), cell: (f) => !f.directory && bytes(f.sizeBytes) },
          col.time("Modified", (f) => f.modified, true),
        ]}
      />
    </>
  );
}

export function Files({ backup }: { backup: BackupRef }) {
  const { project, target, name } = backup;
  const { data, error } = useQuery(rpc.backup.listBackupFiles, { name, target }, { project });
  const [{ chosen, dir }, setLocation] = useState({ chosen: "", dir: "" });
  if (!data) return error ? <Failure error={error} /> : <Empty>Loading…</Empty>;
  const fileSystem = chosen || data.fileSystems[0];
  const open = (dir: string, chosen = fileSystem) => {
    setParam("q", "");
    setLocation({ chosen, dir });
  };
  if (!fileSystem)
    return (
      <>
        <Notices items={data.warnings} />
        <Empty>The backup has no readable file system.</Empty>
      </>
    );
  return (
    <>
      <Notices items={data.warnings} />
      <div class="row">
        <Select label="File system" value={fileSystem} options={data.fileSystems} onChange={(to) => open("", to)} />
        <button disabled={!dir} onClick={() => open(dir.slice(0, dir.lastIndexOf("/")))}>
          Parent directory
        </button>
        <code>{dir || "/"}</code>
      </div>
      <Directory key={`${fileSystem}:${dir}`} backup={backup} fileSystem={fileSystem} dir={dir} open={open} />
    </>
  );
}
