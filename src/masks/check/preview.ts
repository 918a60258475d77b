/** Shows what the rules make of some rows of one table. */
import type { MaskInspection, PreviewRequest } from '../../api/masker/masker.ts';
import type { RulesPreview } from '../../api/v2/masks/masks.ts';
import { joinName } from '../../api/masks/rules-document.ts';
import type { DatabaseRules, MaskRule, MaskRules } from '../../api/masks/rules.ts';
import { StrataError } from '../../base/errors.ts';
import type { UserPrivileges } from '../../merge/core/user-privileges.ts';
import { Sessions } from '../core/sessions.ts';
import type { Cluster } from '../mask-cluster.ts';
import { keyOf, nameOf, readTables, type Table } from '../plan/catalog.ts';
import { readPlan, rulesFor } from '../plan/check-rules.ts';
import { originalOf } from '../plan/mask-plan.ts';
import { Sampler, spread } from './sampler.ts';

interface Subject {
  readonly database: string;
  readonly table: Table;
  readonly column: string | undefined;
}

/** More rows are read than shown, so that a column that is mostly NULL has examples. */
const READ_ROW_COUNT = 500;
const SHOWN_LENGTH_MAX = 1000;

export async function previewRules(
  cluster: Cluster,
  rights: UserPrivileges,
  { rules, secret, withOriginals = false }: MaskInspection,
  request: PreviewRequest,
): Promise<RulesPreview> {
  await using sessions = new Sessions(rights);
  const { database, table, column } = await subjectOf(sessions, cluster, rules, request);
  let own = rulesFor(rules, database);
  if (request.rule !== undefined) {
    if (column === undefined) {
      throw new StrataError('bad-request', `a rule applies to one column: name a column of table ${nameOf(table)}`);
    }
    own = withRule(own, table, column, request.rule);
  }
  const { tables, problems } = await readPlan(await sessions.source(cluster.open, database), own);
  const plan = tables.find((each) => each.table.oid === table.oid)!;
  const columns = plan.columns.filter((each) => column === undefined || each.column.name === column);
  const related = problems.filter(
    (each) =>
      each.schema === table.schema && each.table === table.name && (each.column ?? column) === (column ?? each.column),
  );
  if (columns.length === 0 && related.length > 0) {
    throw new StrataError('conflict', related.map(({ message }) => message).join('\n'));
  }
  if (columns.length === 0) {
    const reason = plan.isEmpty ? 'the table is left empty' : 'only columns that are not generated have rules';
    throw new StrataError('conflict', `cannot preview ${joinName(request.name)}, because ${reason}: name another`);
  }
  const sampler = new Sampler(sessions, cluster.open, database, secret);
  const originals = withOriginals ? columns.map((each) => originalOf(each.column, SHOWN_LENGTH_MAX)) : [];
  const read = await sampler.read(plan, [...columns, ...originals], await sampler.choose(table, READ_ROW_COUNT));
  const filled = read.filter((row) => row.some((cell) => cell !== null && cell !== ''));
  const rows = spread(filled.length > 0 ? filled : read, request.rowCount);
  const valuesAt = (at: number) => rows.map((row) => row[at]?.slice(0, SHOWN_LENGTH_MAX) ?? null);
  return {
    ...{ database, schema: table.schema, table: table.name, problems: related },
    columns: columns.map(({ column: { name, type }, rule }, at) => ({
      ...{ name, type, rule: rule.kind, values: valuesAt(at) },
      ...(withOriginals && { originals: valuesAt(columns.length + at) }),
    })),
  };
}

async function subjectOf(
  sessions: Sessions,
  { open, oids }: Cluster,
  rules: MaskRules,
  request: PreviewRequest,
): Promise<Subject> {
  const found: Subject[] = [];
  const wanted = joinName(request.name);
  for (const database of oids.keys()) {
    if ((request.database ?? database) !== database) continue;
    const source = await sessions.source(open, database);
    for (const table of await readTables(source, rulesFor(rules, database).tables)) {
      for (const column of [undefined, ...table.columns.map(({ name }) => name)]) {
        const name = column === undefined ? [table.name] : [table.name, column];
        const isShort = table.schema === 'public' && joinName(name) === wanted;
        if (isShort || joinName([table.schema, ...name]) === wanted) found.push({ database, table, column });
      }
    }
    await sessions.close(source);
  }
  if (found.length === 0) {
    const place = request.database === undefined ? '' : ` in database ${request.database}`;
    throw new StrataError('not-found', `there is no table or column ${wanted}${place}: write [SCHEMA.]TABLE[.COLUMN]`);
  }
  const databases = [...new Set(found.map(({ database }) => database))];
  if (databases.length > 1) {
    throw new StrataError('conflict', `${wanted} exists in the databases ${databases.join(', ')}: choose one`);
  }
  // If a name can be SCHEMA.TABLE or TABLE.COLUMN, it is the table. The column can be named with its schema.
  return found.find(({ column }) => column === undefined) ?? found[0]!;
}

function withRule(rules: DatabaseRules, table: Table, column: string, rule: MaskRule): DatabaseRules {
  const was = rules.tables.find((each) => keyOf(each) === keyOf(table));
  const columns = [...(was?.columns.filter(({ name }) => name !== column) ?? []), { name: column, rule }];
  const others = rules.tables.filter((each) => each !== was);
  return { ...rules, tables: [...others, { schema: table.schema, name: table.name, columns }] };
}
