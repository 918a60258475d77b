/** `strata shards`. */
import { Command } from 'commander';
import { CliError } from '../../base/cli-error.ts';
import type { Declaration } from '../../api/shards/layout.ts';
import { type CliContext, openProject, type ProjectOptions, projectCommand, show } from '../client/context.ts';
import { connectionUri, withClient, withTarget } from '../projects/connect.ts';
import { checkText } from './check-text.ts';

interface CheckOptions extends ProjectOptions {
  readonly role?: string;
  readonly database?: string;
  readonly key: string;
  readonly sharded: string[];
  readonly reference: string[];
  readonly unsharded: string[];
  readonly function: string[];
  readonly statement: string[];
}

export function shardsCommand(context: CliContext): Command {
  return new Command('shards')
    .description('check whether an application could run on shards')
    .addHelpText('after', '\nExample:\n  $ strata shards check --key tenant_id')
    .addCommand(checkCommand(context));
}

function checkCommand(context: CliContext): Command {
  const help = {
    notes: [
      'Reads the schema and pg_stat_statements, and changes nothing. Every table with',
      'the key column is sharded, unless another option lists it. A name is "name" or',
      '"schema.name". The list options take commas, and can be repeated.',
    ].join('\n'),
    examples: [
      'strata shards check --key tenant_id --sharded tenants=id --reference plans',
      `strata shards check --key tenant_id --statement 'SELECT count(*) FROM orders'`,
    ],
  };
  return withTarget(projectCommand('check', 'report which statements could be routed by a shard key', help))
    .requiredOption('--key <column>', 'the shard key')
    .option('--sharded <table=column>', 'sharded tables whose key has another name', addNames, [])
    .option('--reference <tables>', 'tables that every shard has in full', addNames, [])
    .option('--unsharded <tables>', 'tables that only the home shard has', addNames, [])
    .option('--function <functions>', 'functions that use no rows of other keys', addNames, [])
    .option('--statement <sql>', 'check this statement instead of the recorded ones (repeatable)', addOne, [])
    .action(async (wanted: string | undefined, options: CheckOptions) => {
      const declaration = declarationOf(options);
      const uri = await connectionUri(await openProject(context, options), wanted, options);
      // The parser takes time to load, so it is not imported for other commands or for the help.
      const { checkShards } = await import('../../sharding/check.ts');
      const check = await withClient(uri, (client) => checkShards(client, declaration, options.statement));
      show(context, options, check, () => checkText(check, options.statement.length > 0));
    });
}

function declarationOf({ key, sharded, reference, unsharded, function: functions }: CheckOptions): Declaration {
  const withKeys = sharded.map((text) => {
    const [, table, column] = /^(.+?)\s*=\s*(.+)$/.exec(text) ?? [];
    if (table !== undefined && column !== undefined) return { table, key: column };
    throw new CliError(`invalid --sharded ${JSON.stringify(text)}: use TABLE=COLUMN, such as tenants=id`, 2);
  });
  return { key, sharded: withKeys, reference, unsharded, functions };
}

function addNames(text: string, earlier: string[]): string[] {
  return [...earlier, ...text.split(',').map((name) => name.trim())].filter((name) => name !== '');
}

function addOne(text: string, earlier: string[]): string[] {
  return [...earlier, text];
}
