import { getOption, type MessageInitShape } from "@bufbuild/protobuf";
import { type ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";
import { pinned } from "@/api/client";
import { rpc } from "@/api/rpc";
import { type Meta } from "@/gen/argon/v1/meta_pb";
import { AccessScope } from "@/gen/argon/v1/permission_pb";
import { type Resource, ResourceSchema } from "@/gen/argon/v1/resource_service_pb";
import { kind as kindOption } from "@/gen/argon/v1/rules_pb";
import { action, type Field, nameField, on, removal, type Values } from "@/lib/action";
import { useQuery } from "@/lib/hooks";

type Case = NonNullable<Resource["kind"]["case"]>;
type Kinds = { [K in Case]: Extract<Resource["kind"], { case: K }>["value"] };
type ResourceInit = MessageInitShape<typeof ResourceSchema>;
type Inits = { [K in Case]: Extract<ResourceInit["kind"], { case: K }>["value"] };

interface Form<K extends Case> {
  /** The CLI's command group, such as "device-pool". */
  command: string;
  /** The name of the kind in titles, if it differs from the command. */
  noun?: string;
  /** Returns the form's fields, named by their paths in the spec if they can be edited. */
  fields(spec?: Kinds[K]["spec"]): Record<string, Field>;
  /** Returns the CLI's verb and arguments for a creation, if they are not "create NAME". */
  createWords?(values: Values): string[];
  /** Returns the flags of the create command that do not follow from a single field. */
  createFlags?(values: Values): string[];
  spec(values: Values): Inits[K]["spec"];
}

const kindOf = (field: Case) => getOption(ResourceSchema.field[field].message!, kindOption);

/** Lists the resources of one kind. */
export function useResources<K extends Case>(field: K, options: { refreshMs?: number; project?: string }) {
  const { name: kind, read } = kindOf(field);
  const list = useMemo(() => ({ ...rpc.resource.listResources, requires: read }), [field]);
  const { data, error } = useQuery(list, { kind }, options);
  return { rows: data?.resources.map((r) => r.kind.value as Kinds[K]), error };
}

/** Binds the standard methods to one kind, and returns its list and its actions. */
export function resourceKind<K extends Case>(field: K, form: Form<K>) {
  const { name: kind, read, write } = kindOf(field);
  const reading = <M>(method: M) => ({ ...method, requires: read });
  const writing = <M>(method: M) => ({ ...method, requires: write });
  const wrap = (meta: { name: string; revision?: bigint }, spec: Inits[K]["spec"]) =>
    ({ kind: { case: field, value: { meta, spec } } }) as ResourceInit;
  const subject = (meta: Meta) => ({
    ...pinned(kind, meta),
    project: write?.scope === AccessScope.PROJECT ? meta.project || "default" : undefined,
  });
  const update = (
    meta: Meta,
    label: string,
    fields: Record<string, Field>,
    spec: Form<K>["spec"],
    flags?: Form<K>["createFlags"],
  ) =>
    action(writing(rpc.resource.updateResource), {
      ...on(subject(meta), label, `${form.command} set`),
      edit: true,
      command: (v) => [...form.command.split(" "), "set", meta.name, ...(flags?.(v) ?? [])],
      fields,
      request: (v, { changed }) => ({
        resource: wrap(meta, spec(v)),
        updateMask: { paths: changed.map((path) => `spec.${path}`) },
      }),
    });
  return {
    useList: (refreshMs?: number) => useResources(field, { refreshMs }),
    show: ({ meta }: Kinds[K], label: string, render: (current: Kinds[K]) => ComponentChildren) =>
      meta &&
      action(reading(rpc.resource.getResource), {
        ...on(subject(meta), label, `${form.command} show`),
        immediate: true,
        request: () => ({ kind, name: meta.name }),
        done: (r) => render(r.resource?.kind.value as Kinds[K]),
      }),
    create: (label: string) =>
      action(writing(rpc.resource.createResource), {
        label,
        command: (v) => [
          ...form.command.split(" "),
          ...(form.createWords?.(v) ?? ["create", v.name || "NAME"]),
          ...(form.createFlags?.(v) ?? []),
        ],
        fields: { name: nameField, ...form.fields() },
        request: (v) => ({ resource: wrap({ name: v.name }, form.spec(v)) }),
      }),
    /** Changes only the given fields. */
    update,
    edit: ({ meta, spec }: Kinds[K], moreFlags?: (values: Values) => string[]) =>
      meta && update(meta, "Edit", form.fields(spec), form.spec, moreFlags),
    remove: ({ meta }: Kinds[K], danger: string) =>
      meta &&
      action(writing(rpc.resource.deleteResource), {
        ...removal(subject(meta), form.command, danger),
        title: `Remove ${form.noun ?? form.command} ${meta.name}`,
        request: () => ({ kind, name: meta.name }),
      }),
  };
}
