// The labelled fields of forms.

import { useState, type ComponentProps } from "react";

interface Field<T> {
  label: string;
  value: T;
  onChange(value: T): void;
}

/** The values of a form, and a function that gives the `value` and `onChange` of one field. */
export function useForm<T extends object>(first: T) {
  const [values, setValues] = useState(first);
  const bind = <K extends keyof T>(key: K) => ({
    value: values[key],
    onChange: (value: T[K]) => setValues((old) => ({ ...old, [key]: value })),
  });
  return [values, bind] as const;
}

export function TextField({
  label,
  hint,
  onChange,
  ...rest
}: Field<string> & { hint?: string } & Omit<ComponentProps<"input">, "onChange">) {
  return (
    <label className="field">
      {label}
      <input
        aria-label={label}
        autoComplete="off"
        autoCapitalize="none"
        spellCheck={false}
        onChange={(event) => onChange(event.target.value)}
        {...rest}
      />
      {hint && <small>{hint}</small>}
    </label>
  );
}

/** Whether a text is a duration with a unit. SQL reads a bare number as seconds. */
export const hasUnit = (duration: string) => /[a-z:]/i.test(duration);

/** A field for a duration, which asks for a missing unit. Its form must stay incomplete until `hasUnit` holds. */
export function DurationField({ hint, ...field }: Field<string> & { hint?: string }) {
  const lacksUnit = !!field.value && !hasUnit(field.value);
  return (
    <TextField {...field} aria-invalid={lacksUnit} hint={lacksUnit ? "Add a unit, such as hours or days." : hint} />
  );
}

/** A field for SQL or JSON, which grows with its text. */
export function CodeField({ label, value, onChange, placeholder }: Field<string> & { placeholder?: string }) {
  return (
    <label className="field">
      {label}
      <textarea
        className="mono"
        aria-label={label}
        spellCheck={false}
        placeholder={placeholder}
        value={value}
        onChange={(event) => onChange(event.target.value)}
      />
    </label>
  );
}

export function SelectField({ label, value, onChange, options }: Field<string> & { options: string[] }) {
  return (
    <label className="field">
      {label}
      <select aria-label={label} value={value} onChange={(event) => onChange(event.target.value)}>
        {options.map((option) => (
          <option key={option} value={option}>
            {option}
          </option>
        ))}
      </select>
    </label>
  );
}

export function CheckField({ label, value, onChange }: Field<boolean>) {
  return (
    <label className="check">
      <input type="checkbox" checked={value} onChange={(event) => onChange(event.target.checked)} />
      {label}
    </label>
  );
}

/** A choice of any number of options. */
export function SetField({ label, value, onChange, options }: Field<string[]> & { options: string[] }) {
  return (
    <div className="field" role="group" aria-label={label}>
      {label}
      <div className="checks">
        {options.map((option) => (
          <CheckField
            key={option}
            label={option}
            value={value.includes(option)}
            onChange={(isOn) => onChange(isOn ? [...value, option] : value.filter((other) => other !== option))}
          />
        ))}
      </div>
    </div>
  );
}
