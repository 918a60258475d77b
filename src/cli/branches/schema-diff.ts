/**
 * `strata branches schema-diff`: shows the schema differences between two branches, or between two points in one
 * branch's history.
 */
import type { Command } from 'commander';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { type CliContext, openProject, type ProjectOptions, projectCommand, show } from '../client/context.ts';
import { findBranch } from '../client/entities.ts';
import { CliError } from '../../base/cli-error.ts';
import { objectsText } from './object-diff.ts';
import { parsePoint, POINT_FORMS } from '../client/point.ts';
import type { CommandHelp } from '../client/help.ts';

interface SchemaDiffOptions extends ProjectOptions {
  readonly database?: string;
  readonly from?: string;
  readonly byObject: boolean;
}

const HELP: CommandHelp = {
  notes: `
The default base is the parent branch or, with --from, the branch itself. Lines
that begin with + belong to the first branch. A schema-only branch is compared
with its first state.`,
  examples: [
    'strata branches schema-diff dev',
    'strata branches schema-diff dev --by-object',
    'strata branches schema-diff dev main --database shop',
    "strata branches schema-diff main --from 'yesterday 14:00'",
  ],
};

export function schemaDiffCommand(context: CliContext): Command {
  return projectCommand('schema-diff', 'show the schema differences between two branches or points in time', HELP)
    .argument('<branch>', 'name or ID of the branch')
    .argument('[base]', 'name or ID of the base branch to compare with')
    .option('--from <point>', `compare with the base at this point: ${POINT_FORMS}`)
    .option('--database <name>', 'compare only this database (default: all databases)')
    .option(
      '--by-object',
      'list changed tables, columns, grants and other objects, including renames, instead of SQL',
      false,
    )
    .action(async (wanted: string, baseWanted: string | undefined, options: SchemaDiffOptions) => {
      const point = options.from === undefined ? undefined : parsePoint(options.from, context, '--from');
      const { api, project } = await openProject(context, options);
      const branch = await findBranch(api, project, wanted);
      const baseId =
        baseWanted === undefined
          ? point === undefined
            ? branch.parent_id
            : branch.id
          : (await findBranch(api, project, baseWanted)).id;
      if (baseId === undefined && branch.init_source !== 'schema-only') {
        throw new CliError(`branch ${branch.name} has no parent to compare with: specify --from or a base branch`, 2);
      }
      const params = branchParams(branch);
      const base = { base_branch_id: baseId, ...(point && { [`base_${point.kind}`]: point.value }) };
      if (options.byObject) {
        const difference = await api.request('GET /projects/:project/branches/:branch/compare_objects', {
          ...params,
          query: { ...base, db_name: options.database },
        });
        return show(context, options, difference, () => objectsText(difference));
      }
      const names =
        options.database === undefined
          ? (await api.request('GET /projects/:project/branches/:branch/databases', params)).databases.map(
              ({ name }) => name,
            )
          : [options.database];
      const diffs: { database: string; diff: string }[] = [];
      for (const name of names) {
        const { diff } = await api.request('GET /projects/:project/branches/:branch/compare_schema', {
          ...params,
          query: { ...base, db_name: name },
        });
        diffs.push({ database: name, diff });
      }
      const text = diffs.map(({ diff }) => diff).join('');
      show(context, options, diffs, () => (text === '' ? 'the schemas are the same' : text.trimEnd()));
    });
}
