/** The options that declare tables and functions, for `strata shards check`, `init` and `declare`. */
import type { Command } from 'commander';
import type { Declaration } from '../../api/shards/layout.ts';
import { CliError } from '../../base/cli-error.ts';

export interface ObjectOptions {
  readonly sharded: string[];
  readonly reference: string[];
  readonly unsharded: string[];
  readonly function: string[];
}

export interface DeclarationOptions extends ObjectOptions {
  readonly key: string;
}

export function withDeclaration(command: Command): Command {
  return withObjects(command.requiredOption('--key <column>', 'the shard key'));
}

export function withObjects(command: Command): Command {
  return command
    .option('--sharded <table=column>', 'sharded tables whose key has another name', addNames, [])
    .option('--reference <tables>', 'tables that every shard has in full', addNames, [])
    .option('--unsharded <tables>', 'tables that only the home shard has', addNames, [])
    .option('--function <functions>', 'functions that use no rows of other keys', addNames, []);
}

export function declarationOf(options: DeclarationOptions): Declaration {
  return { key: options.key, ...objectsOf(options) };
}

export function objectsOf({
  sharded,
  reference,
  unsharded,
  function: functions,
}: ObjectOptions): Omit<Declaration, 'key'> {
  const withKeys = sharded.map((text) => {
    const [, table, column] = /^(.+?)\s*=\s*(.+)$/.exec(text) ?? [];
    if (table !== undefined && column !== undefined) return { table, key: column };
    throw new CliError(`invalid --sharded ${JSON.stringify(text)}: use TABLE=COLUMN, such as tenants=id`, 2);
  });
  return { sharded: withKeys, reference, unsharded, functions };
}

function addNames(text: string, earlier: string[]): string[] {
  return [...earlier, ...text.split(',').map((name) => name.trim())].filter((name) => name !== '');
}
