/** Client for the public SQL-over-HTTP endpoint, `POST /sql`. */
import type { Query } from '../../postgres/catalog/query.ts';

export interface SqlResult {
  readonly columns: readonly { readonly name: string; readonly dataTypeID: number }[];
  /** Result rows, with values in Postgres' text format. */
  readonly rows: readonly (readonly (string | null)[])[];
  readonly command: string | null;
  readonly rowCount: number | null;
}

/** The error that Postgres reported for a failed statement. */
export class SqlFailure extends Error {
  readonly code: string | undefined;
  readonly detail: string | undefined;
  readonly hint: string | undefined;
  /** The 1-based character position of the error in the statement. */
  readonly position: number | undefined;

  constructor(fields: Readonly<Record<string, string | undefined>>) {
    super(fields['message'] ?? 'the statement failed');
    this.code = fields['code'];
    this.detail = fields['detail'];
    this.hint = fields['hint'];
    this.position = fields['position'] === undefined ? undefined : Number(fields['position']);
  }
}

interface Answer {
  readonly fields: SqlResult['columns'];
  readonly rows: SqlResult['rows'];
  readonly command: string | null;
  readonly rowCount: number | null;
}

interface RunOptions {
  readonly signal?: AbortSignal;
  readonly isReadOnly?: boolean;
  /** On a sharded database, allows reads without a shard key, which run on all shards. */
  readonly scatters?: boolean;
}

const SCATTER = { query: 'SET LOCAL strata.scatter = on' };

/** Runs statements in one transaction. Aborting `signal` cancels the running query. */
export async function runSql(
  connectionString: string,
  statements: readonly { readonly query: string; readonly params?: readonly unknown[] }[],
  { signal, isReadOnly = false, scatters = false }: RunOptions = {},
): Promise<SqlResult[]> {
  if (scatters) return (await runSql(connectionString, [SCATTER, ...statements], { signal, isReadOnly })).slice(1);
  const [first] = statements;
  const isBatch = statements.length > 1 || isReadOnly;
  const response = await fetch('/sql', {
    method: 'POST',
    headers: {
      'content-type': 'application/json',
      'neon-connection-string': connectionString,
      'neon-array-mode': 'true',
      'neon-raw-text-output': 'true',
      ...(isReadOnly ? { 'neon-batch-read-only': 'true' } : {}),
    },
    body: JSON.stringify(isBatch ? { queries: statements } : first),
    signal: signal ?? null,
  });
  const answer = (await response.json()) as Answer & { readonly results?: readonly Answer[] };
  if (!response.ok) throw new SqlFailure(answer as unknown as Record<string, string>);
  return (answer.results ?? [answer]).map(({ fields, rows, command, rowCount }) => ({
    columns: fields,
    rows,
    command,
    rowCount,
  }));
}

/** Runs a query of the catalog. */
export async function readCatalog<Row>(
  connectionString: string,
  query: Query<Row>,
  signal: AbortSignal,
  params: readonly unknown[] = [],
): Promise<Row[]> {
  const [result] = await runSql(connectionString, [{ query: query.json, params }], { signal, isReadOnly: true });
  return result!.rows.map(([json]) => JSON.parse(json!) as Row);
}

export function quoteIdentifier(name: string): string {
  return `"${name.replaceAll('"', '""')}"`;
}
