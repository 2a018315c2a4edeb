import { useId, useState } from "preact/hooks";
import { choices, type Field, shownFields, type Values } from "@/lib/action";
import { lines } from "@/lib/parse";
import { formatRow } from "@/lib/schema";

interface Props {
  field: Field;
  value: string;
  project: string;
  error?: string;
  set(value: string, files?: File[]): void;
}

function Control({ field, value, project, error, set, id }: Props & { id: string }) {
  const { type, required, placeholder, suggestions } = field;
  const common = { id, required, "aria-describedby": `${id}-hint`, "aria-invalid": !!error };
  const onInput = (event: { currentTarget: { value: string } }) => set(event.currentTarget.value);
  const text = { ...common, value, onInput, placeholder, spellcheck: false, autocapitalize: "off" as const };
  if (field.options)
    return (
      <select {...common} value={value} onInput={onInput}>
        {(placeholder || !required) && <option value="">{placeholder ?? "None"}</option>}
        {choices(field, project).map(([key, label]) => (
          <option value={key}>{label}</option>
        ))}
      </select>
    );
  switch (type) {
    case "checkbox":
      return (
        <input
          {...common}
          type="checkbox"
          checked={!!value}
          onChange={(e) => set(e.currentTarget.checked ? "on" : "")}
        />
      );
    case "file":
    case "directory":
      return (
        <input
          {...common}
          type="file"
          multiple={field.multiple}
          ref={(input) => void input?.toggleAttribute("webkitdirectory", type === "directory")}
          onChange={({ currentTarget }) => {
            const files = Array.from(currentTarget.files ?? []);
            set(files[0]?.webkitRelativePath.split("/")[0] || (files[0]?.name ?? ""), files);
          }}
        />
      );
    case "list":
    case "document":
      return <textarea {...text} rows={Math.min(8, value.split("\n").length + 1)} />;
    case "number":
      return <input {...text} type="number" min={field.min ?? 1} />;
    case "password":
      return <input {...text} type="password" autocomplete="new-password" />;
  }
  if (!suggestions) return <input {...text} type="text" autocomplete="off" />;
  return (
    <>
      <input {...text} type="text" list={`${id}-list`} />
      <datalist id={`${id}-list`}>
        {suggestions(project)
          .slice(0, 500)
          .map((s) => (
            <option value={s} />
          ))}
      </datalist>
    </>
  );
}

function CheckboxGroup({ field, value, project, set }: Props) {
  const checked = lines(value);
  const toggle = (key: string) =>
    set((checked.includes(key) ? checked.filter((k) => k !== key) : [...checked, key]).join("\n"));
  const options = choices(field, project);
  return (
    <div class="row">
      {options.map(([key, label]) => (
        <label class="chip">
          <input type="checkbox" checked={checked.includes(key)} onChange={() => toggle(key)} />
          {label}
        </label>
      ))}
      {options.length === 0 && <span class="muted">None available</span>}
    </div>
  );
}

/** Unfolds the groups around a message, and scrolls to it. */
function reveal(message: Element | null) {
  for (let at = message?.parentElement; at; at = at.parentElement) if (at instanceof HTMLDetailsElement) at.open = true;
  message?.scrollIntoView({ block: "center" });
}

export function FormField({ name, ...props }: Props & { name?: string }) {
  const { field, value, error, project, set } = props;
  const id = useId();
  const notes = (
    <small id={`${id}-hint`}>
      {error && (
        <strong ref={reveal} key={error} class="error" role="alert">
          {error}
        </strong>
      )}
      {field.hint}
    </small>
  );
  const group =
    field.render?.(value, set, project) ?? (field.type === "list" && field.options && <CheckboxGroup {...props} />);
  return (
    <>
      {field.section && <h3>{field.section}</h3>}
      {group ? (
        <fieldset class="field" data-field={name}>
          <legend>{field.label}</legend>
          {group}
          {notes}
        </fieldset>
      ) : (
        <div class={`field ${field.type ?? ""}`} data-field={name}>
          <label for={id}>{field.label}</label>
          <Control {...props} id={id} />
          {notes}
        </div>
      )}
    </>
  );
}

interface FieldsProps {
  fields: Record<string, Field>;
  values: Values;
  project: string;
  errors?: Values;
  set(name: string, value: string, files?: File[]): void;
}

/** More folded fields than this are grouped, and can be searched. */
const maxUngrouped = 12;

/** Shows the fields that apply. Those in a group are folded. */
export function Fields({ fields, values, project, errors = {}, set }: FieldsProps) {
  const [query, setQuery] = useState("");
  const shown = shownFields(fields, values);
  const grid = (names: string[]) =>
    names.length > 0 && (
      <div class="fields">
        {names.map((name) => (
          <FormField
            key={name}
            {...{ name, field: fields[name], value: values[name], project, error: errors[name] }}
            set={(value, files) => set(name, value, files)}
          />
        ))}
      </div>
    );
  const folded = shown.filter((name) => fields[name].group);
  const matches = (name: string) =>
    errors[name] || `${name} ${fields[name].label} ${fields[name].hint}`.toLowerCase().includes(query.toLowerCase());
  const groups = () => (
    <div class="stack">
      <input
        type="search"
        aria-label="Find a setting"
        placeholder="Find a setting"
        value={query}
        onInput={(e) => setQuery(e.currentTarget.value)}
        onKeyDown={(e) => e.key === "Enter" && e.preventDefault()}
      />
      {[...Map.groupBy(folded.filter(matches), (name) => fields[name].group)].map(([group, names]) => (
        <details key={group} open={!!query}>
          <summary>{group}</summary>
          {grid(names)}
        </details>
      ))}
    </div>
  );
  return (
    <>
      {grid(shown.filter((name) => !fields[name].group))}
      {folded.length > 0 && (
        <details class="folded">
          <summary>More settings</summary>
          {folded.length > maxUngrouped ? groups() : grid(folded)}
        </details>
      )}
    </>
  );
}

/** Edits a list of messages. Each line of the value holds the input of one row. */
export function Rows({ fields, value, project, set }: Omit<Props, "field"> & { fields: Record<string, Field> }) {
  const rows = lines(value);
  const splice = (i: number, ...row: string[]) => set(rows.toSpliced(i, 1, ...row).join("\n"));
  return (
    <>
      {rows.map((line, i) => {
        const input: Values = JSON.parse(line);
        return (
          <div class="entry" role="group" aria-label={`Entry ${i + 1}`}>
            <div class="stack">
              <Fields
                fields={fields}
                project={project}
                values={Object.fromEntries(Object.keys(fields).map((name) => [name, input[name] ?? ""]))}
                set={(name, text) => splice(i, formatRow({ ...input, [name]: text }))}
              />
            </div>
            <button type="button" onClick={() => splice(i)}>
              Remove
            </button>
          </div>
        );
      })}
      <button type="button" class="add" onClick={() => splice(rows.length, "{}")}>
        Add
      </button>
    </>
  );
}
