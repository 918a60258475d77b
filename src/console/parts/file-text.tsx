/** A text area that can be filled from a file. */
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
    try {
      const bytes = new Uint8Array(await file.arrayBuffer());
      const encoding = bytes[0] === 0xff ? 'utf-16le' : bytes[0] === 0xfe ? 'utf-16be' : 'utf-8';
      onChange(new TextDecoder(encoding, { fatal: true }).decode(bytes));
      setError(undefined);
    } catch {
      setError(`Could not read ${file.name} as text. Save it as UTF-8.`);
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
