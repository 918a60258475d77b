/**
 * `strata import`: creates a project from the data directory of a stopped Postgres (import-pgdata.ts), or restores a
 * running server's database or a dump into a new project or a branch (import-from.ts).
 */
import type { Command } from 'commander';
import { type CliContext, platformCommand } from '../client/context.ts';
import { withRisks } from '../client/consent.ts';
import { CliError } from '../../base/cli-error.ts';
import { importFrom } from './import-from.ts';
import type { ImportOptions } from './import-options.ts';
import { importDataDirectory } from './import-pgdata.ts';
import type { CommandHelp } from '../client/help.ts';

const HELP: CommandHelp = {
  notes: `
--from imports one database, from a running server or a dump, into a new project
or into the branch that --project and --branch select. The connection string can
be in libpq, JDBC, SQLAlchemy, Prisma or .NET format, or a psql command line;
put it in single quotes. Supply the password in PGPASSWORD or ~/.pgpass, or pass
the connection string on standard input (--from -). A dump can be in any pg_dump
format, compressed or not.

The database of a new project gets the encoding, locale and settings of the
source. If the platform lacks that locale, the import stops unless you accept
the closest one. The roles of a server are copied without their passwords. Each
object keeps its owner if that role exists.
The final report lists the differences from the source. It also lists the
objects that could not be restored, such as extensions that require a superuser
and grants to roles that do not exist. If any data cannot be restored, the
import fails and the new project is removed.

--pgdata imports a Postgres 15 to 19 cluster that was shut down cleanly. It
reads the pages directly and does not modify the directory. The new project
contains all databases and roles of the cluster. Roles keep their SCRAM
passwords, and the project owner (--role) gets a new password. Superusers of the
cluster get the privileges of a project owner, because the platform's own role
is the only superuser. The final report lists the differences from the source.`,
  examples: [
    "strata import --from 'postgresql://me@db.example.com/shop' --name shop",
    'strata import --from shop.dump --name shop',
    'strata import --pgdata /var/lib/postgresql/17/main --name shop',
  ],
};

/** Maximum length of a connection string read from standard input. */
const STRING_MAX = 10_000;

export function importCommand(context: CliContext): Command {
  const description = 'import a database from a Postgres server, a dump or a data directory';
  return withRisks(platformCommand('import', description, HELP), 'accept_other_locale')
    .argument('[source]', 'connection string or dump to import; an alternative to --from')
    .option(
      '--from <source>',
      'connection string of the source database, or path of a dump; - reads the connection string from standard input',
    )
    .option('--pgdata <directory>', 'data directory of a Postgres server that was shut down cleanly')
    .option('--name <name>', 'name of the new project (default: its ID)')
    .option('--role <name>', 'role that owns the project (default: stratadb_owner)')
    .option(
      '--pg-version <major>',
      'with --from: Postgres major version of the new project (default: the version of the source)',
    )
    .option('--pg-build <build>', 'Postgres build of the new project (default: the one that fits the source best)')
    .option('--project <project>', 'with --from: restore into this existing project')
    .option('--branch <branch>', 'with --from: restore into this existing branch')
    .option(
      '--database <name>',
      'with --from: database to restore into ' +
        '(default: the name of the source database in a new project, else the first database)',
    )
    .option('--into-nonempty', 'with --from: allow restoring into a database that is not empty', false)
    .option(
      '--pg-dump <path>',
      'with --from: path of the pg_dump to use ' +
        '(default: an installed pg_dump that matches the server version, or the bundled one)',
    )
    .option('--no-roles', 'with --from: copy no roles, and give all objects to the project owner')
    .option('--keep', 'keep the partly imported project if the import fails', false)
    .action(async (source: string | undefined, options: ImportOptions) => {
      const { pgdata, from = source } = options;
      if (source !== undefined && source !== from)
        throw new CliError('the source argument and --from cannot be used together', 2);
      if (pgdata !== undefined && from !== undefined) {
        throw new CliError('--from and --pgdata cannot be used together', 2);
      }
      if (pgdata !== undefined) {
        refuseForPgdata(options);
        await importDataDirectory(context, { ...options, pgdata });
      } else if (from !== undefined) {
        await importFrom(context, { ...options, from: from === '-' ? await readString() : from });
      } else {
        throw new CliError('no source specified: use --from <connection string or dump>, or --pgdata <directory>', 2);
      }
    });
}

function refuseForPgdata(options: ImportOptions): void {
  if (!options.roles) throw new CliError('--no-roles requires --from: a data directory keeps all of its roles', 2);
  for (const name of ['pgVersion', 'project', 'branch', 'database', 'pgDump'] as const) {
    if (options[name] === undefined) continue;
    const flag = name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
    throw new CliError(
      `--${flag} requires --from: a data directory is always imported into a new project of the same Postgres version`,
      2,
    );
  }
}

async function readString(): Promise<string> {
  let text = '';
  for await (const chunk of process.stdin.setEncoding('utf8')) {
    text += String(chunk);
    if (text.length > STRING_MAX)
      throw new CliError('--from - reads only a connection string from standard input: specify a dump by its path', 2);
  }
  return text.trim();
}
