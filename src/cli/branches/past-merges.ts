/** `strata branches merges`: list past merges. */
import type { Command } from 'commander';
import { formatAgo, formatTable } from '../../base/format.ts';
import { type CliContext, openProject, type ProjectOptions, projectCommand, show } from '../client/context.ts';
import { findBranch, namesOfBranches } from '../client/entities.ts';
import type { CommandHelp } from '../client/help.ts';

const HELP: CommandHelp = {
  notes: `
The newest merge is listed first. To undo a merge that is marked "can be undone",
run "strata branches merge SOURCE --into TARGET --undo". Later writes to the
target can conflict with an undo, and prevent the undo of a fast-forward.`,
  examples: ['strata branches merges', 'strata branches merges main'],
};

export function mergesCommand(context: CliContext): Command {
  return projectCommand('merges', 'list past merges, cherry-picks and fast-forwards', HELP)
    .argument('[branch]', 'list only the merges into or from this branch')
    .action(async (wanted: string | undefined, options: ProjectOptions) => {
      const { api, project } = await openProject(context, options);
      const query = wanted === undefined ? {} : { branch_id: (await findBranch(api, project, wanted)).id };
      const { merges } = await api.request('GET /projects/:project/merges', { project: project.id, query });
      const ids = merges.flatMap((merge) => [merge.source_branch_id, merge.branch_id]);
      const names = await namesOfBranches(api, project, ids);
      const nameOf = (id: string | undefined) => names.get(id ?? '') ?? '(deleted)';
      const rows = merges.map((merge) => [
        formatAgo(merge.merged_at, context.now()),
        merge.kind.replace('_', '-'),
        nameOf(merge.source_branch_id),
        nameOf(merge.branch_id),
        merge.db_names.join(', '),
        merge.lsn,
        merge.can_undo
          ? 'can be undone'
          : merge.undone_at
            ? `undone ${formatAgo(merge.undone_at, context.now())}`
            : '-',
      ]);
      show(context, options, merges, () =>
        rows.length === 0
          ? 'no merges'
          : formatTable(['MERGED', 'KIND', 'SOURCE', 'TARGET', 'DATABASES', 'LSN', 'UNDO'], rows),
      );
    });
}
