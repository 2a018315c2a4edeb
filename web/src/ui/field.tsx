import { useId } from "preact/hooks";
import { choices, type Field } from "@/lib/action";
import { lines } from "@/lib/parse";

interface Props {
  field: Field;
  value: string;
  project: string;
  set(value: string, files?: File[]): void;
}

function Control({ field, value, project, set, id }: Props & { id: string }) {
  const { type, required, placeholder, suggestions } = field;
  const common = { id, required, "aria-describedby": field.hint && `${id}-hint` };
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
          ref={(input) => void input?.toggleAttribute("webkitdirectory", type === "directory")}
          onChange={({ currentTarget }) => {
            const files = Array.from(currentTarget.files ?? []);
            set(files[0]?.webkitRelativePath.split("/")[0] || (files[0]?.name ?? ""), files);
          }}
        />
      );
    case "list":
    case "document":
      return <textarea {...text} rows={2} />;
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

export function FormField(props: Props) {
  const { field, value, set } = props;
  const id = useId();
  const hint = field.hint && <small id={`${id}-hint`}>{field.hint}</small>;
  const group = field.render?.(value, set) ?? (field.type === "list" && field.options && <CheckboxGroup {...props} />);
  return (
    <>
      {field.section && <h3>{field.section}</h3>}
      {group ? (
        <fieldset class="field">
          <legend>{field.label}</legend>
          {group}
          {hint}
        </fieldset>
      ) : (
        <div class={`field ${field.type ?? ""}`}>
          <label for={id}>{field.label}</label>
          <Control {...props} id={id} />
          {hint}
        </div>
      )}
    </>
  );
}
