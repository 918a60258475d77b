/** Labelled form fields. */
import type { ComponentChildren } from 'preact';
import { useId } from 'preact/hooks';
import { zoneName } from '../format.ts';

interface TextFieldProps {
  readonly label: string;
  readonly value: string;
  readonly onChange: (value: string) => void;
  readonly hint?: ComponentChildren;
  readonly placeholder?: string;
  readonly isRequired?: boolean;
  /** Autocomplete values. At most `SUGGESTED` matches are offered. */
  readonly suggestions?: readonly string[];
}

const SUGGESTED = 50;

export function TextField({ label, value, onChange, hint, placeholder, isRequired, suggestions = [] }: TextFieldProps) {
  const id = useId();
  return (
    <label class="field">
      {label}
      <input
        value={value}
        placeholder={placeholder}
        required={isRequired}
        autocomplete="off"
        list={suggestions.length > 0 ? id : undefined}
        spellcheck={false}
        onInput={(event) => onChange(event.currentTarget.value)}
      />
      {suggestions.length > 0 && (
        <datalist id={id}>
          {suggestions
            .filter((each) => each.includes(value))
            .slice(0, SUGGESTED)
            .map((each) => (
              <option key={each} value={each} />
            ))}
        </datalist>
      )}
      {hint !== undefined && <small>{hint}</small>}
    </label>
  );
}

interface MomentFieldProps {
  readonly label: string;
  readonly momentMs: number | undefined;
  readonly onChange: (momentMs: number | undefined) => void;
  readonly hint?: ComponentChildren;
}

export function MomentField({ label, momentMs, onChange, hint }: MomentFieldProps) {
  return (
    <label class="field">
      {label} ({zoneName})
      <input
        type="datetime-local"
        step="1"
        value={momentMs === undefined ? '' : localText(momentMs)}
        onChange={(event) => {
          const { value } = event.currentTarget;
          onChange(value === '' ? undefined : new Date(value).getTime());
        }}
      />
      {hint !== undefined && <small>{hint}</small>}
    </label>
  );
}

/** Formats a time for a `datetime-local` input: in the viewer's time zone, without an offset. */
function localText(timeMs: number): string {
  const offsetMs = new Date(timeMs).getTimezoneOffset() * 60_000;
  return new Date(timeMs - offsetMs).toISOString().slice(0, 19);
}

interface ChoiceProps {
  readonly label: string;
  readonly value: string;
  readonly options: readonly (readonly [value: string, text: string])[];
  readonly onChange: (value: string) => void;
}

export function Choice({ label, value, options, onChange }: ChoiceProps) {
  return (
    <label class="choice">
      <span>{label}</span>
      <select value={value} onChange={(event) => onChange(event.currentTarget.value)}>
        {options.map(([each, text]) => (
          <option key={each} value={each}>
            {text}
          </option>
        ))}
      </select>
    </label>
  );
}
