/** `strata audit`: shows the audit log, which records changes made through the API or CLI and automatic actions. */
import type { Command } from 'commander';
import { type CliContext, type ProjectOptions, openPlatform, platformCommand, show } from '../client/context.ts';
import { findProject } from '../client/entities.ts';
import { formatAgo, formatTable } from '../../base/format.ts';
import { wholeNumber } from '../client/numbers.ts';

const MAX_LIMIT = 1000;

export function auditCommand(context: CliContext): Command {
  return platformCommand('audit', 'show the audit log, newest entry first', 'audit --limit 50')
    .option('--project <project>', 'show only entries for the project with this name or ID (default: all projects)')
    .option('--limit <count>', 'maximum number of entries', wholeNumber(1, MAX_LIMIT), 20)
    .action(async (options: ProjectOptions & { readonly limit: number }) => {
      const { api } = openPlatform(context, options);
      const project = options.project === undefined ? undefined : await findProject(api, options.project);
      const { audit_log: entries } = await api.request('GET /audit_log', {
        query: { limit: options.limit, project_id: project?.id },
      });
      show(context, options, entries, () =>
        formatTable(
          ['TIME', 'KEY', 'ADDRESS', 'REQUEST', 'OBJECT', 'RESULT'],
          entries.map((entry) => [
            formatAgo(entry.at, context.now()),
            entry.api_key.name,
            entry.address || '-',
            `${entry.method} ${entry.path.replace('/api/v2', '')}`,
            namesOf(entry.entity),
            entry.error ?? 'done',
          ]),
        ),
      );
    });
}

function namesOf(entity: Readonly<Record<string, string>>): string {
  const names = Object.entries(entity).flatMap(([field, name]) => (field.endsWith('_name') ? name : []));
  return names.join(', ') || '-';
}
