import { type UpdateResourceResponse } from "@/gen/argon/v1/resource_service_pb";
import { changedFields, type Field, initialValue, type Values } from "@/lib/action";
import { Notices } from "@/ui/display";

/** Shows the old and the new value. Of a list, it shows only the elements that differ, unless only their order does. */
function Change({ field, value }: { field: Field; value: string }) {
  const [before, after] = [initialValue(field), value].map((text) => field.describe?.(text) ?? [text].filter(Boolean));
  const [removed, added] = [before.filter((x) => !after.includes(x)), after.filter((x) => !before.includes(x))];
  const reordered = !removed.length && !added.length;
  return (
    <div>
      <dt>{field.group && field.group !== "General" ? `${field.group} › ${field.label}` : field.label}</dt>
      <dd>
        {(reordered ? before : removed).map((text) => (
          <del>{text}</del>
        ))}
        {(reordered ? after : added).map((text) => (
          <ins>{text}</ins>
        ))}
      </dd>
    </div>
  );
}

const dangerOf = (field: Field, value: string) =>
  typeof field.danger === "function" ? field.danger(initialValue(field), value) : field.danger;

interface Props {
  fields: Record<string, Field>;
  /** The values that the fields will have. */
  values: Values;
  /** The input, if it can differ from the values. */
  input?: Values;
  /** The response to the dry run of a resource's update. */
  effects?: UpdateResourceResponse;
}

/** Shows what the input of a form changes, what restarts, and what data is destroyed. */
export function Review({ fields, values, input = values, effects }: Props) {
  const changed = changedFields(fields, values);
  const ignored = changedFields(fields, input).filter((name) => !changed.includes(name));
  const consequences = [
    ...ignored.map((name) => `Your input does not change the field ${fields[name].label}.`),
    ...changed.flatMap((name) => dangerOf(fields[name], values[name]) || []),
    ...Object.keys(effects?.updatedApps ?? {}).map(
      (app) => `The instances of app ${app} are replaced, and their files outside volumes and shares are lost.`,
    ),
    ...(effects?.pendingRestart ?? []).map((change) => `At the next start: ${change}`),
    ...(effects?.warnings ?? []),
  ];
  return (
    <>
      <dl class="changes">
        {changed.map((name) => (
          <Change field={fields[name]} value={values[name]} />
        ))}
      </dl>
      <Notices items={consequences} />
      {!consequences.length && <p class="muted">The dry run has found no restart and no loss of data.</p>}
    </>
  );
}
