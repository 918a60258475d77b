/** The input for a column's value. It shows each line of the value, so that a line break cannot go unnoticed. */
import { withEdit } from './line-endings.ts';

const ROWS_MAX = 8;

interface ValueInputProps {
  readonly value: string;
  readonly placeholder: string;
  readonly onChange: (value: string) => void;
}

/** In a value of one line, Enter submits the form, as in any other field. Shift+Enter adds a line. */
export function ValueInput({ value, placeholder, onChange }: ValueInputProps) {
  // Assigning text that differs from the textarea's own would move the cursor.
  const shown = value.replaceAll(/\r\n?/g, '\n');
  const lineCount = shown.split('\n').length;
  return (
    <textarea
      rows={Math.min(lineCount, ROWS_MAX)}
      {...{ value: shown, placeholder }}
      onInput={(event) => onChange(withEdit(value, event.currentTarget.value))}
      onKeyDown={(event) => {
        if (event.key !== 'Enter' || event.shiftKey || event.isComposing || lineCount > 1) return;
        event.preventDefault();
        event.currentTarget.form?.requestSubmit();
      }}
    />
  );
}
