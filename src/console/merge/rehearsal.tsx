/** The report of a script's rehearsal: durations, locks, rewrites, and the changed objects and rows. */
import { countRows } from '../../api/v2/client-helpers.ts';
import type { ObjectDifference } from '../../api/v2/diffs.ts';
import type { RecordedStatement } from '../../api/v2/rehearsal/recordings.ts';
import type { ScriptRehearsal } from '../../api/v2/rehearsal/scripts.ts';
import { worstLock } from '../../api/v2/rehearsal/worst-lock.ts';
import { formatBytes, formatCount } from '../../base/format.ts';
import { formatDuration } from '../format.ts';
import { Failure } from '../parts/notice.tsx';
import { TableChanges } from './row-changes.tsx';

export function Rehearsal({ rehearsal }: { readonly rehearsal: ScriptRehearsal }) {
  const { problems, steps, recording, schema, rows } = rehearsal;
  const objects = schema?.databases.flatMap((each) => each.objects) ?? [];
  const tables =
    rows?.databases.flatMap((each) =>
      each.tables.map((table) => ({ ...table, db_name: each.name, cells_by_rule: 0 })),
    ) ?? [];
  const changed = tables.filter((table) => countRows(table) > 0);
  const notes = [
    ...[recording, ...(schema?.databases ?? []), ...(rows?.databases ?? [])].flatMap((each) => each.notes),
    ...tables.flatMap((table) => table.notes.map((note) => `${table.schema_name}.${table.name}: ${note}`)),
  ];
  const ranges = steps.map(({ first, last }) => (first === last ? first : `${first}–${last}`));
  const worst = worstLock(recording);
  return (
    <section aria-labelledby="rehearsal">
      <h2 id="rehearsal">Rehearsal</h2>
      {problems.map((problem) => (
        <Failure key={problem} error={problem} />
      ))}
      <p>
        {worst === undefined
          ? 'No existing table was blocked.'
          : `The worst lock, at statement ${worst.statement.number}, blocks ${worst.lock.table} for ` +
            `${formatDuration(worst.lock.held_ms)}.`}
      </p>
      <p>
        The script ran for {formatDuration(recording.duration_ms)}, of which it waited{' '}
        {formatDuration(recording.storage_wait_ms)} for uncached pages.
        {steps.length > 1 && ` It is not atomic. These statements commit separately: ${ranges.join(', ')}.`}
      </p>
      <div class="scroll" tabIndex={0}>
        <table class="statements">
          <thead>
            <tr>
              <th class="number">#</th>
              <th>Statement</th>
              <th class="number">Duration</th>
              <th>Locks and rewrites</th>
            </tr>
          </thead>
          <tbody>
            {recording.statements.map((each, index) => (
              <tr key={index}>
                <td class="number">{each.number}</td>
                <td>
                  <code>{each.sql}</code>
                  {each.error !== undefined && <div class="bad">{each.error.message}</div>}
                  {each.nonblocking_sql !== undefined && (
                    <details>
                      <summary>Without blocking, if each statement commits separately</summary>
                      <pre>{each.nonblocking_sql.map((sql) => `${sql};`).join('\n')}</pre>
                    </details>
                  )}
                  {each.no_nonblocking_reason !== undefined && (
                    <div>No alternative is shown, because {each.no_nonblocking_reason}.</div>
                  )}
                </td>
                <td class="number">{formatDuration(each.duration_ms)}</td>
                <td>
                  {effectsOf(each).map((effect) => (
                    <div key={effect}>{effect}</div>
                  ))}
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {objects.length > 0 && <h3>Changed objects</h3>}
      {objects.map((object, index) => (
        <div key={index} class={`sentence ${object.change}`}>
          {describeObject(object)}
        </div>
      ))}
      {changed.length > 0 && <h3>Changed rows</h3>}
      {changed.map((table, index) => (
        <TableChanges key={index} table={table} name={`${table.schema_name}.${table.name}`} />
      ))}
      {notes.map((note, index) => (
        <p key={index} class="quiet">
          {note}
        </p>
      ))}
    </section>
  );
}

function effectsOf({ locks, row_locks: rowLocks, rewrites, scans }: RecordedStatement): string[] {
  return [
    ...locks.map(
      ({ blocks, table, table_bytes: bytes, held_ms: ms }) =>
        `Blocks ${blocks.replaceAll('_', ' ')} of ${table} (${formatBytes(bytes)}) for ${formatDuration(ms)}`,
    ),
    ...rowLocks.map(
      (each) => `Locks ${formatCount(each.rows, 'row')} of ${each.table} for ${formatDuration(each.held_ms)}`,
    ),
    ...rewrites.map((table) => `Rewrites ${table}`),
    ...scans.map((table) => `Reads all of ${table} while it is blocked`),
  ];
}

function describeObject({
  change,
  kind,
  schema_name: schema,
  on,
  name,
  former_name: former,
}: ObjectDifference): string {
  const path = [schema, on?.name, name].filter((part) => part !== undefined).join('.');
  return `${change} ${kind.replaceAll('_', ' ')} ${path}${former === undefined ? '' : ` (formerly ${former})`}`;
}
