import { useState } from 'preact/hooks';
import { Dialog } from '../parts/dialog.tsx';
import { runSql } from '../sql/run-sql.ts';
import type { TableDetails } from './catalog.ts';
import { type TableName, updateRow } from './rows-query.ts';

interface EditRowProps {
  readonly connectionString: string;
  readonly table: TableName;
  readonly details: TableDetails;
  /** The row's values, by column name. */
  readonly row: Readonly<Record<string, string | null>>;
  readonly onSaved: () => void;
  readonly onClose: () => void;
}

export function EditRow({ connectionString, table, details, row, onSaved, onClose }: EditRowProps) {
  const [values, setValues] = useState(row);
  const save = async () => {
    const after = Object.fromEntries(Object.entries(values).filter(([name, value]) => value !== row[name]));
    if (Object.keys(after).length === 0) return;
    const key = Object.fromEntries(details.key.map((name) => [name, row[name] ?? null]));
    const [result] = await runSql(connectionString, [updateRow(table, key, row, after)]);
    if (result!.rowCount !== 1) {
      throw new Error(
        'Could not save: another session changed or deleted this row after it was loaded. ' +
          'Reload the rows and try again.',
      );
    }
    onSaved();
  };
  return (
    <Dialog title={`Edit row in ${table.name}`} verb="Save" onConfirm={save} onClose={onClose}>
      {details.columns.map(({ name, type, isRequired }) => (
        <div key={name} class="value">
          <label class="field">
            <span>
              {name} <span class="quiet">{type}</span>
            </span>
            <textarea
              rows={1}
              value={values[name] ?? ''}
              placeholder={values[name] === null ? 'NULL' : ''}
              onInput={(event) => setValues({ ...values, [name]: event.currentTarget.value })}
            />
          </label>
          {!isRequired && (
            <button type="button" class="small" onClick={() => setValues({ ...values, [name]: null })}>
              Set NULL<span class="unseen"> for {name}</span>
            </button>
          )}
        </div>
      ))}
    </Dialog>
  );
}
