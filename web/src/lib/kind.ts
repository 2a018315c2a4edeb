// This file describes the kinds of ResourceService, and reads resources of any kind.

import { type DescField, type DescMessage, getOption, type JsonObject, type Message, toJson } from "@bufbuild/protobuf";
import { useMemo } from "preact/hooks";
import { call } from "@/api/client";
import { rpc } from "@/api/rpc";
import { live } from "@/api/store";
import { type Meta } from "@/gen/argon/v1/meta_pb";
import { AccessScope } from "@/gen/argon/v1/permission_pb";
import { type Resource, ResourceSchema } from "@/gen/argon/v1/resource_service_pb";
import { kind as kindOption } from "@/gen/argon/v1/rules_pb";
import { useQuery } from "@/lib/hooks";
import { currentProject } from "@/lib/router";

/** The name of a kind in the Resource message, such as "floatingIp". */
export type Case = NonNullable<Resource["kind"]["case"]>;
export type Kinds = { [K in Case]: Extract<Resource["kind"], { case: K }>["value"] };

export const cases = ResourceSchema.fields.map((f) => f.localName as Case);
const messageOf = (field: Case) => ResourceSchema.field[field].message!;
const kinds = new Map(cases.map((field) => [field, getOption(messageOf(field), kindOption)]));
export const kindOf = (field: Case) => kinds.get(field)!;
export const caseOf = (kind: string) => cases.find((field) => kindOf(field).name === kind);
export const nounOf = (field: Case) => kindOf(field).name.replaceAll("-", " ").replace(/ ip$/, " IP");
export const inProjects = (field: Case) => kindOf(field).write?.scope === AccessScope.PROJECT;
export const projectOf = (field: Case, meta?: Meta) => (inProjects(field) ? meta?.project || "default" : undefined);

export const partOf = (field: Case, part: "meta" | "spec" | "status"): DescMessage =>
  (messageOf(field).field[part] as DescField).message!;

export function partJson(field: Case, part: "meta" | "spec" | "status", record?: Kinds[Case]): JsonObject {
  return record?.[part] ? (toJson(partOf(field, part), record[part] as Message) as JsonObject) : {};
}

export const plural = (noun: string) => `${noun.replace(/y$/, "ie")}s`;

/** Returns the path of the page of a resource or a server. */
export function resourcePath(kind: string, { name, project }: { name: string; project?: string }): string {
  const field = caseOf(kind);
  return `/${plural(kind)}/${field && inProjects(field) ? project || "default" : "all"}/${encodeURIComponent(name)}`;
}

export const reading = <M>(field: Case, method: M) => ({ ...method, requires: kindOf(field).read });
/** Returns a standard method that requires a kind's write permission. */
export const writing = <M>(field: Case, method: M) => ({ ...method, requires: kindOf(field).write });

/** Returns the watched objects of a kind, unless the watch stream does not carry that kind. */
export const watched = (field: string) =>
  Object.hasOwn(live, field) ? (live[field as keyof typeof live] as Omit<typeof live.project, "put">) : undefined;

const unwrap = <K extends Case>(resources: Resource[]) => resources.map((r) => r.kind.value as Kinds[K]);

/** Returns the resources of a kind. Of a kind that is not watched, it returns none that the user may not list. */
export async function listResources<K extends Case>(field: K, project?: string): Promise<Kinds[K][]> {
  const entries = watched(field)?.all;
  if (entries) return entries.map((entry) => entry.record as Kinds[K]);
  return call(rpc.resource.listResources, { kind: kindOf(field).name }, { project }).then(
    ({ resources }) => unwrap<K>(resources),
    () => [],
  );
}

const refreshMs = 10_000;

/** Follows the resources of one kind in a project. The default is the selected project. */
export function useResources<K extends Case>(field: K, project = currentProject.value || undefined) {
  const list = useMemo(() => reading(field, rpc.resource.listResources), [field]);
  const entries = watched(field)?.all;
  const { data, error } = useQuery(list, { kind: kindOf(field).name }, { project, refreshMs, skip: !!entries });
  const visible = entries?.filter((entry) => !project || !inProjects(field) || entry.project === project);
  return { rows: visible?.map((entry) => entry.record as Kinds[K]) ?? (data && unwrap<K>(data.resources)), error };
}
