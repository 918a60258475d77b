/** The final report of `strata import --from`. */
import { type CliContext, show } from '../client/context.ts';
import type { Restored } from '../../pg-tools/restore/restore.ts';
import { subjectOf } from '../../pg-tools/restore-errors.ts';
import { formatBytes, formatCount, formatDuration, formatFields } from '../../base/format.ts';
import type { ImportOptions } from './import-options.ts';
import type { ImportSource } from '../../pg-tools/import-source.ts';
import { notePersonalLogin } from '../projects/remote-uri.ts';
import type { ImportedRoles } from './import-roles.ts';
import type { Target, TargetDatabase } from './import-target.ts';

const LISTED_MAX = 40;

interface Outcome {
  readonly source: ImportSource;
  readonly target: Target;
  readonly database: TargetDatabase;
  readonly roles: ImportedRoles | undefined;
  readonly restored: Restored;
  readonly notes: readonly string[];
  readonly bytes: number;
  readonly durationMs: number;
}

export function report(context: CliContext, options: ImportOptions, outcome: Outcome): void {
  const { source, target, database, roles, restored, bytes, durationMs } = outcome;
  const { tableCount, rowCount, subscriptions } = restored;
  const notRestored = [...(roles?.refused ?? []), ...database.refused, ...restored.errors];
  const others = restored.owners.filter((name) => name !== target.role && !name.startsWith('pg_')).sort();
  const notes = [...source.notes, ...target.notes, ...database.notes, ...(roles?.notes ?? []), ...outcome.notes];
  if (others.length > 0) {
    const owned = `${options.roles ? 'some' : 'all'} objects are now owned by ${target.role}`;
    notes.push(`${owned}; in the source they were owned by ${others.join(', ')}`);
    notes.push(`views and SECURITY DEFINER functions that a project owner owns bypass row-level security`);
  }
  if (restored.unchangedPrivileges.length > 0) {
    const [first, ...rest] = restored.unchangedPrivileges;
    const more = rest.length === 0 ? '' : ` and ${formatCount(rest.length, 'other object')}`;
    notes.push(`only a superuser can restore the privileges on ${first}${more}`);
  }
  if (subscriptions.length > 0) {
    notes.push(`subscriptions are disabled, because the source may still use them: ${subscriptions.join(', ')}`);
  }
  const value = {
    project_id: target.project.id,
    name: target.project.name,
    pg_version: target.project.pg_version,
    database: target.database,
    connection_uri: target.uri,
    tables: tableCount,
    rows: rowCount,
    bytes,
    duration_ms: durationMs,
    not_restored: notRestored.map(({ kind, name, message }) => ({ kind, name, message })),
    notes,
  };
  notePersonalLogin(context, target.uri);
  show(context, options, value, () => {
    const fields = formatFields([
      ['project', target.project.name],
      ['id', target.project.id],
      ['Postgres', String(target.project.pg_version)],
      ['database', target.database],
      [
        'restored',
        `${formatCount(tableCount, 'table')}, ${formatCount(rowCount, 'row')}, ` +
          `${formatBytes(bytes)} in ${formatDuration(durationMs)}`,
      ],
      ['connection', target.uri],
    ]);
    const lines = notRestored.map((error) => `- ${subjectOf(error)}: ${error.message}`);
    const more =
      lines.length > LISTED_MAX ? [`- and ${lines.length - LISTED_MAX} more (use --output json to list all)`] : [];
    const listed = lines.length === 0 ? [] : ['', 'Not restored:', ...lines.slice(0, LISTED_MAX), ...more];
    const noted = notes.length === 0 ? [] : ['', 'Differences from the source:', ...notes.map((note) => `- ${note}`)];
    return [fields, ...listed, ...noted].join('\n');
  });
}
