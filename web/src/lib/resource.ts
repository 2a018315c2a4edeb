import { getOption, type MessageInitShape } from "@bufbuild/protobuf";
import { type ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";
import { pinned } from "@/api/client";
import { rpc } from "@/api/rpc";
import { showUpdate } from "@/api/store";
import { type Meta } from "@/gen/argon/v1/meta_pb";
import { AccessScope } from "@/gen/argon/v1/permission_pb";
import { type DeleteResourceRequest, type Resource, ResourceSchema } from "@/gen/argon/v1/resource_service_pb";
import { kind as kindOption } from "@/gen/argon/v1/rules_pb";
import { action, type Field, nameField, on, removal, type UnaryAction, type Values } from "@/lib/action";
import { useQuery } from "@/lib/hooks";

type Case = NonNullable<Resource["kind"]["case"]>;
type Kinds = { [K in Case]: Extract<Resource["kind"], { case: K }>["value"] };
type ResourceInit = MessageInitShape<typeof ResourceSchema>;
type Inits = { [K in Case]: Extract<ResourceInit["kind"], { case: K }>["value"] };
type Fields<M> = Partial<Omit<M, "$typeName" | "$unknown">>;

interface Form<K extends Case> {
  /** The CLI's command group, such as "device-pool". */
  command: string;
  /** The name of the kind in titles, if it differs from the command. */
  noun?: string;
  /** Replaces the rule that the form shows for a name. */
  nameHint?: string;
  /** Returns the form's fields, named by their paths in the spec if they can be edited. */
  fields(spec?: Kinds[K]["spec"]): Record<string, Field>;
  /** Returns the CLI's verb and arguments for a creation, if they are not "create NAME". */
  createWords?(values: Values): string[];
  /** Returns the flags of the create command that do not follow from a single field. */
  createFlags?(values: Values): string[];
  spec(values: Values): Inits[K]["spec"];
}

/** The writable fields of a resource. An update fails if it has an outdated revision. */
type Draft<K extends Case> = Fields<Meta> & { name: string; spec?: Inits[K]["spec"] };

/** An update. Its paths are within the spec, and may be omitted if it sets only the spec's populated fields. */
type Change<K extends Case> = Draft<K> & { paths?: string[]; removeLabels?: string[]; newName?: string };

const kindOf = (field: Case) => getOption(ResourceSchema.field[field].message!, kindOption);
const reading = <M>(field: Case, method: M) => ({ ...method, requires: kindOf(field).read });
/** Returns a standard method that requires a kind's write permission. */
export const writing = <M>(field: Case, method: M) => ({ ...method, requires: kindOf(field).write });
const wrap = <K extends Case>(field: K, { spec, ...meta }: Draft<K>) =>
  ({ kind: { case: field, value: { meta, spec } } }) as ResourceInit;

export const getAction = <K extends Case>(field: K, spec: UnaryAction<{ name: string }, Kinds[K]>) =>
  action(reading(field, rpc.resource.getResource), {
    ...spec,
    request: async (...input) => ({ ...(await spec.request(...input)), kind: kindOf(field).name }),
    done: (r, v) => spec.done?.(r.resource?.kind.value as Kinds[K], v),
  });

export const createAction = <K extends Case>(field: K, spec: UnaryAction<Draft<K>, unknown>) =>
  action(writing(field, rpc.resource.createResource), {
    ...spec,
    request: async (...input) => ({ resource: wrap(field, await spec.request(...input)) }),
  });

export const updateAction = <K extends Case>(field: K, spec: UnaryAction<Change<K>, unknown>) =>
  action(writing(field, rpc.resource.updateResource), {
    ...spec,
    async request(...input) {
      const { paths = [], removeLabels = [], newName, ...draft } = await spec.request(...input);
      const labels = [...Object.keys(draft.labels ?? {}), ...removeLabels];
      const mask = [...paths.map((path) => `spec.${path}`), ...labels.map((key) => `meta.labels.${key}`)];
      if (draft.deletionProtection !== undefined) mask.push("meta.deletion_protection");
      return { resource: wrap(field, draft), updateMask: { paths: mask }, newName };
    },
    done(response, values) {
      showUpdate(response.resource?.kind.value ?? {});
      return spec.done?.(response, values);
    },
  });

export const deleteAction = (field: Case, spec: UnaryAction<Fields<DeleteResourceRequest>, unknown>) =>
  action(writing(field, rpc.resource.deleteResource), {
    ...spec,
    request: async (...input) => ({ ...(await spec.request(...input)), kind: kindOf(field).name }),
  });

/** Lists the resources of one kind. */
export function useResources<K extends Case>(field: K, options: { refreshMs?: number; project?: string }) {
  const list = useMemo(() => reading(field, rpc.resource.listResources), [field]);
  const { data, error } = useQuery(list, { kind: kindOf(field).name }, options);
  return { rows: data?.resources.map((r) => r.kind.value as Kinds[K]), error };
}

/** Binds the standard methods to one kind, and returns its list and its actions. */
export function resourceKind<K extends Case>(field: K, form: Form<K>) {
  const { name: kind, write } = kindOf(field);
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
    updateAction(field, {
      ...on(subject(meta), label, `${form.command} set`),
      edit: true,
      command: (v) => [...form.command.split(" "), "set", meta.name, ...(flags?.(v) ?? [])],
      fields,
      request: (v, { changed }) => ({ name: meta.name, revision: meta.revision, spec: spec(v), paths: changed }),
    });
  return {
    useList: (refreshMs?: number) => useResources(field, { refreshMs }),
    show: ({ meta }: Kinds[K], label: string, render: (current: Kinds[K]) => ComponentChildren) =>
      meta &&
      getAction(field, {
        ...on(subject(meta), label, `${form.command} show`),
        immediate: true,
        done: render,
      }),
    create: (label: string) =>
      createAction(field, {
        label,
        command: (v) => [
          ...form.command.split(" "),
          ...(form.createWords?.(v) ?? ["create", v.name || "NAME"]),
          ...(form.createFlags?.(v) ?? []),
        ],
        fields: { name: { ...nameField, hint: form.nameHint ?? nameField.hint }, ...form.fields() },
        request: (v) => ({ name: v.name, spec: form.spec(v) }),
      }),
    /** Changes only the given fields. */
    update,
    edit: ({ meta, spec }: Kinds[K], moreFlags?: (values: Values) => string[]) =>
      meta && update(meta, "Edit", form.fields(spec), form.spec, moreFlags),
    remove: ({ meta }: Kinds[K], danger: string) =>
      meta &&
      deleteAction(field, {
        ...removal(subject(meta), form.command, danger),
        title: `Remove ${form.noun ?? form.command} ${meta.name}`,
      }),
  };
}
