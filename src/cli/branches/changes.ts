/**
 * `strata branches changes`: shows which tables changed and by how many pages. It can list the changes since the branch
 * was created, the changes between two points in history, or the changes that each of two branches made since they
 * diverged. The API identifies relations only by file number, so the command looks up the table names in the branch's
 * catalogs.
 */
import type { Command } from 'commander';
import { verifiedUri } from '../../api/client/verified-uri.ts';
import { lookUpBranch } from '../../api/client/lookup.ts';
import {
  type ChangedFiles,
  type FileChange,
  goneFiles,
  notesOf,
  readChangedFiles,
  sizeNote,
  type TableChange,
  tablesOf,
  uriAtLsn,
  uriOfDatabase,
  withOldNames,
} from '../../api/client/changed-tables.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { type CatalogNames, readCatalogNames, type TextRow } from '../../postgres/relation-names.ts';
import { withClient } from '../projects/connect.ts';
import { type RequestedPoint, parsePoint, POINT_FORMS, timeFields } from '../client/point.ts';
import {
  type CliContext,
  openProject,
  projectCommand,
  type ProjectOptions,
  type ProjectScope,
  show,
} from '../client/context.ts';
import { findBranch, listEndpoints } from '../client/entities.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatBytes, formatCount, formatFields, formatTable } from '../../base/format.ts';
import { throttledPrinter } from '../client/progress.ts';
import type { CommandHelp } from '../client/help.ts';

interface ChangesOptions extends ProjectOptions {
  readonly from?: string;
  readonly to?: string;
  readonly wake: boolean;
  readonly catalogs: boolean;
}

/** The start or the end of the period of history whose changes the user asked to list. */
interface AskedEnd {
  readonly end: 'from' | 'to';
  readonly point: RequestedPoint;
}

interface BranchChanges extends ChangedFiles {
  readonly branch: Branch;
}

const HELP: CommandHelp = {
  notes: `
With one branch, the command shows the changes since the branch was created or
last restored, or between --from and --to. With two branches, it shows the
changes in each since they diverged.

A page counts as changed if it was written, even if its original contents were
later restored. Writes before the start of the range do not count, even if their
transaction committed within the range. Free space maps are not WAL-logged, so
most of their changes are not counted.

Tables are shown under their current names, and dropped tables under their names
at the start of the range. To read the names, the command wakes the endpoint of
the branch, unless you specify --no-wake. Files without a name are shown by
number.`,
  examples: [
    'strata branches changes dev',
    'strata branches changes dev main',
    "strata branches changes main --from 'yesterday 14:00' --to 0/16B3748",
  ],
};

export function changesCommand(context: CliContext): Command {
  return projectCommand('changes', 'show which tables changed, and by how many pages', HELP)
    .argument('<branch>', 'name or ID of the branch')
    .argument('[other]', 'name or ID of a second branch, to show the changes in both since they diverged')
    .option('--from <point>', `start of the range: ${POINT_FORMS} (default: the branch point)`)
    .option('--to <point>', 'end of the range: an LSN or a time (default: now)')
    .option('--no-wake', 'do not wake a suspended endpoint; table names are shown only if the endpoint is active')
    .option('--catalogs', 'list each system catalog instead of their total', false)
    .action(async (wanted: string, otherWanted: string | undefined, options: ChangesOptions) => {
      const ends = askedEnds(context, options, otherWanted);
      const query = Object.fromEntries(ends.map(({ end, point }) => [`${end}_${point.kind}`, point.value]));
      const scope = await openProject(context, options);
      const branch = await findBranch(scope.api, scope.project, wanted);
      const other = otherWanted === undefined ? undefined : await findBranch(scope.api, scope.project, otherWanted);
      if (other?.id === branch.id) throw new CliError(`${branch.name} cannot be compared with itself`, 2);
      const parent = await lookUpBranch(scope.api, scope.project.id, branch.parent_id);
      const sides: { changes: BranchChanges; names: CatalogNames<FileChange> | undefined; tables: TableChange[] }[] =
        [];
      for (const [side, opposite] of other === undefined
        ? [[branch, parent]]
        : [[branch, other] as const, [other, branch] as const]) {
        const compareTo: Record<string, string> = other === undefined ? {} : { compare_to: opposite!.id };
        const changes = await readChanges(context, scope, side!, { ...query, ...compareTo });
        const known = options.from === undefined ? opposite : undefined;
        const names = await namesFor(context, scope, side!, known, changes, options.wake);
        sides.push({ changes, names, tables: tablesOf(changes.files, names) });
      }
      const value = sides.map(({ changes, tables }) => sideJson(changes, tables));
      const times = ends.flatMap(({ end, point }) => timeFields(point, end));
      show(context, options, other === undefined ? value[0] : value, () =>
        [
          ...sides.map(({ changes, tables }) => sideText(changes, tables, options.catalogs)),
          ...(times.length === 0 ? [] : [formatFields(times)]),
        ].join('\n\n'),
      );
    });
}

function askedEnds(context: CliContext, options: ChangesOptions, other: string | undefined): AskedEnd[] {
  return (['from', 'to'] as const).flatMap((end) => {
    const text = options[end];
    if (text === undefined) return [];
    if (other !== undefined) {
      throw new CliError(
        `--${end} cannot be given with two branches: the comparison always starts where they diverged and ends now`,
        2,
      );
    }
    return [{ end, point: parsePoint(text, context, `--${end}`) }];
  });
}

async function readChanges(
  context: CliContext,
  { api }: ProjectScope,
  branch: Branch,
  query: Record<string, string>,
): Promise<BranchChanges> {
  const progress = throttledPrinter<number>(context, (count) => `${count} changed relation files found so far`);
  const readPage = (cursor?: string) =>
    api.request('GET /projects/:project/branches/:branch/changes', {
      ...branchParams(branch),
      query: { ...query, cursor },
    });
  return { branch, ...(await readChangedFiles(readPage, progress)) };
}

/** Looks up the relation names of the changed files. Returns undefined if no names are available. */
async function namesFor(
  context: CliContext,
  scope: ProjectScope,
  branch: Branch,
  opposite: Branch | undefined,
  { files, fromLsn }: ChangedFiles,
  mayWake: boolean,
): Promise<CatalogNames<FileChange> | undefined> {
  const own = await namesOf(context, scope, branch, files, mayWake);
  const gone = goneFiles(files, own);
  // Dropped relation files have no names in the branch's current catalogs, so look the names up elsewhere. If this
  // command is allowed to wake computes (`mayWake`), use the branch's earlier catalogs at `fromLsn`. Otherwise, use the
  // catalogs of the other branch in the comparison, if its compute is running.
  const others =
    own !== undefined && mayWake
      ? await namesOf(context, scope, branch, gone, true, fromLsn)
      : opposite && (await namesOf(context, scope, opposite, gone, false));
  return others === undefined ? own : withOldNames(own, others, gone);
}

/** Disables type parsing, so that every value stays in Postgres' text format. */
const types = { getTypeParser: () => (value: string) => value };

async function namesOf(
  context: CliContext,
  { api, project }: ProjectScope,
  branch: Branch,
  files: readonly FileChange[],
  mayWake: boolean,
  lsn?: string,
): Promise<CatalogNames<FileChange> | undefined> {
  if (files.length === 0) return undefined;
  const [endpoint] = await listEndpoints(api, project, branch.id);
  if (endpoint === undefined) {
    if (mayWake)
      context.printError(`branch ${branch.name} has no endpoint: showing file numbers instead of relation names`);
    return undefined;
  }
  if (!mayWake && endpoint.current_state !== 'active') return undefined;
  const { databases } = await api.request('GET /projects/:project/branches/:branch/databases', branchParams(branch));
  const [first] = databases;
  if (first === undefined) return undefined;
  const uriOf = async (database: string): Promise<string> => {
    const query = { branch_id: branch.id, database_name: database, role_name: first.login_role };
    const { uri } = await api.request('GET /projects/:project/connection_uri', { project: project.id, query });
    return verifiedUri(api, uri, context.environment);
  };
  try {
    return await readCatalogNames(
      async (database = first.name, statements) =>
        withClient(uriAtLsn(await uriOfDatabase(database, databases, uriOf), lsn), async (client) => {
          const results: TextRow[][] = [];
          for (const { query: text, params } of statements) {
            const { rows } = await client.query<(string | null)[]>({
              text,
              values: [...params],
              rowMode: 'array',
              types,
            });
            results.push(rows);
          }
          return results;
        }),
      files,
    );
  } catch (error) {
    const reason = error instanceof Error ? error.message : String(error);
    context.printError(
      `the relation names of branch ${branch.name} cannot be read (${reason}): showing file numbers instead`,
    );
    return undefined;
  }
}

function sideJson(changes: BranchChanges, tables: readonly TableChange[]): object {
  const { branch, fromLsn, toLsn, statusPages, indexBlocksRead } = changes;
  const pages = tables.reduce((sum, table) => sum + table.pages, 0);
  return {
    branch_id: branch.id,
    branch: branch.name,
    from_lsn: fromLsn,
    to_lsn: toLsn,
    pages,
    bytes: pages * BLOCK_SIZE,
    transaction_status_pages: statusPages,
    index_blocks_read: indexBlocksRead,
    tables: tables.map((table) => ({
      database: table.database,
      name: table.name,
      named: table.isNamed,
      catalog: table.isCatalog,
      pages: table.pages,
      bytes: table.pages * BLOCK_SIZE,
      heap_pages: table.heap,
      index_pages: table.indexes,
      toast_pages: table.toast,
      map_pages: table.maps,
      ...(table.before === undefined && table.after === undefined
        ? {}
        : { heap_size_before: table.before ?? null, heap_size_after: table.after ?? null }),
      notes: notesOf(table),
    })),
  };
}

function sideText(changes: BranchChanges, tables: readonly TableChange[], withCatalogs: boolean): string {
  const { branch, fromLsn, toLsn, statusPages } = changes;
  const pages = tables.reduce((sum, table) => sum + table.pages, 0);
  const status = statusPages === 0 ? '' : `, plus ${formatCount(statusPages, 'transaction status page')}`;
  const head =
    `${branch.name}, from ${fromLsn} to ${toLsn}: ` +
    `${formatCount(pages, 'page')}, ${formatBytes(pages * BLOCK_SIZE)}${status}`;
  const shown = tables.filter((table) => withCatalogs || !table.isCatalog);
  const catalogs = tables.filter((table) => !withCatalogs && table.isCatalog);
  const rows = shown.map((table) =>
    row(table.database, table.name, table, [...sizeNote(table), ...notesOf(table)].join(', ')),
  );
  if (catalogs.length > 0) {
    const sum = { pages: 0, heap: 0, indexes: 0, toast: 0, maps: 0 };
    for (const table of catalogs) {
      for (const name of ['pages', 'heap', 'indexes', 'toast', 'maps'] as const) sum[name] += table[name];
    }
    rows.push(row('', `system catalogs (${catalogs.length})`, sum, ''));
  }
  if (statusPages > 0)
    rows.push(['', 'transaction status', String(statusPages), formatBytes(statusPages * BLOCK_SIZE)]);
  if (rows.length === 0) return `${head}\nnothing changed`;
  const header = ['DATABASE', 'TABLE', 'PAGES', 'BYTES', 'HEAP', 'INDEXES', 'TOAST', 'MAPS', 'NOTE'];
  return `${head}\n${formatTable(header, rows)}`;
}

function row(
  database: string,
  name: string,
  counts: Pick<TableChange, 'pages' | 'heap' | 'indexes' | 'toast' | 'maps'>,
  note: string,
): string[] {
  const { pages, heap, indexes, toast, maps } = counts;
  const numbers = [heap, indexes, toast, maps].map((count) => (count === 0 ? '-' : String(count)));
  return [database, name, String(pages), formatBytes(pages * BLOCK_SIZE), ...numbers, note];
}
