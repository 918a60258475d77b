/** `strata databases list | create | rename | change-owner | delete`. */
import { Command } from 'commander';
import { type Ask, confirm, terminalAsk } from '../client/ask.ts';
import { branchCommand, type BranchOptions, openBranch } from '../client/branch-scope.ts';
import { type CliContext, show } from '../client/context.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatAgo, formatTable } from '../../base/format.ts';
import { withNewName } from '../client/new-name.ts';

export function databasesCommand(context: CliContext, ask: () => Ask = terminalAsk): Command {
  const list = branchCommand('list', 'list the databases of a branch', 'databases list').action(
    async (options: BranchOptions) => {
      const { api, params } = await openBranch(context, options);
      const { databases } = await api.request('GET /projects/:project/branches/:branch/databases', params);
      show(context, options, databases, () =>
        formatTable(
          ['NAME', 'OWNER', 'FIRST SEEN'],
          databases.map((each) => [each.name, each.owner_name, formatAgo(each.created_at, context.now())]),
        ),
      );
    },
  );

  const create = withNewName(
    branchCommand('create', 'create a database', 'databases create notes --owner ann'),
    'name of the database',
    true,
  )
    .option('--owner <role>', 'role that owns the database (default: the owner of the first database)')
    .action(async (_, { name, ...options }: BranchOptions & { readonly name: string; readonly owner?: string }) => {
      const { api, params, branch } = await openBranch(context, options);
      const owner =
        options.owner ??
        (await api.request('GET /projects/:project/branches/:branch/databases', params)).databases[0]?.login_role;
      if (owner === undefined) throw new CliError('no owner specified: use --owner', 2);
      const created = await api.request('POST /projects/:project/branches/:branch/databases', {
        ...params,
        body: { database: { name, owner_name: owner } },
      });
      show(
        context,
        options,
        created.database,
        () => `created database ${name} with owner ${owner} on branch ${branch.name}`,
      );
    });

  const rename = branchCommand('rename', 'rename a database', 'databases rename notes book')
    .argument('<database>', 'name of the database')
    .argument('<name>', 'new name of the database')
    .action(async (name: string, newName: string, options: BranchOptions) => {
      const { api, params } = await openBranch(context, options);
      const changes = { database: { name: newName } };
      const { database } = await api.request('PATCH /projects/:project/branches/:branch/databases/:database', {
        ...params,
        database: name,
        body: changes,
      });
      show(context, options, database, () => `renamed database ${name} to ${newName}`);
    });

  const changeOwner = branchCommand(
    'change-owner',
    'change the owner of a database; its tables keep their owners',
    'databases change-owner notes ann',
  )
    .argument('<database>', 'name of the database')
    .argument('<role>', 'new owner of the database')
    .action(async (name: string, owner: string, options: BranchOptions) => {
      const { api, params } = await openBranch(context, options);
      const changes = { database: { owner_name: owner } };
      const { database } = await api.request('PATCH /projects/:project/branches/:branch/databases/:database', {
        ...params,
        database: name,
        body: changes,
      });
      show(context, options, database, () => `database ${name} is now owned by ${owner}`);
    });

  const remove = branchCommand('delete', 'delete a database and all its contents', 'databases delete notes')
    .argument('<database>', 'name of the database')
    .option('--yes', 'do not ask for confirmation')
    .action(async (name: string, { yes, ...options }: BranchOptions & { readonly yes?: true }) => {
      const { api, params, branch } = await openBranch(context, options);
      // Report a misspelled name before asking for confirmation.
      await api.request('GET /projects/:project/branches/:branch/databases/:database', { ...params, database: name });
      if (!yes) await confirm(`Delete database ${name} on branch ${branch.name} and all its contents?`, [name], ask());
      const deleted = await api.request('DELETE /projects/:project/branches/:branch/databases/:database', {
        ...params,
        database: name,
      });
      show(context, options, deleted.database, () => `deleted database ${name} on branch ${branch.name}`);
    });

  return new Command('databases')
    .description('list, create, change and delete the databases of a branch')
    .addCommand(list)
    .addCommand(create)
    .addCommand(rename)
    .addCommand(changeOwner)
    .addCommand(remove)
    .addHelpText('after', '\nExample:\n  $ strata databases create notes');
}
