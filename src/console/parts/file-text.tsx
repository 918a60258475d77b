/** A text area that can be filled from a file. */
import { legacyHookDecode } from '@exodus/bytes/encoding-browser.js';
import { useState } from 'preact/hooks';
import { Failure } from './notice.tsx';

interface FileTextProps {
  readonly label: string;
  readonly hint: string;
  readonly placeholder?: string;
  readonly isRequired?: boolean;
  readonly value: string;
  readonly onChange: (text: string) => void;
}

export function FileText({ label, hint, placeholder, isRequired, value, onChange }: FileTextProps) {
  const [error, setError] = useState<string>();
  const load = async (input: HTMLInputElement) => {
    const file = input.files?.[0];
    if (file === undefined) return;
    const text = await file.arrayBuffer().then(legacyHookDecode, () => undefined);
    if (text === undefined || /[\0\uFFFD]/.test(text)) {
      setError(`Could not read ${file.name} as text. Save it as UTF-8.`);
    } else {
      onChange(text);
      setError(undefined);
    }
    // Without this, selecting the same file again after editing it would do nothing.
    input.value = '';
  };
  return (
    <>
      <label class="field">
        {label}
        <small>{hint}</small>
        <textarea
          {...{ value, placeholder }}
          required={isRequired}
          rows={6}
          spellcheck={false}
          onInput={(event) => onChange(event.currentTarget.value)}
        />
      </label>
      <label class="button small file">
        Load a file…<span class="unseen"> for {label}</span>
        <input type="file" class="unseen" onChange={(event) => void load(event.currentTarget)} />
      </label>
      {error !== undefined && <Failure error={error} />}
    </>
  );
}
