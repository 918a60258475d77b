/**
 * Passes a row comparison to a worker process. The worker receives the lists of changed blocks with the request. It
 * calls back to get each table's changed rows, and sends its results in batches.
 */
import type { ChangedPages, ComparedRange, ComparisonReader, RowComparison } from '../../api/row-comparison.ts';
import type { Range } from '../../base/ranges.ts';

type WithPages = Pick<RowComparison, 'changed'>;
interface SentPages {
  readonly changed: string | { readonly blocks: ReadonlyMap<string, readonly Range[]>; rows: ChangedPages['rows'] };
}

type Sent<T> = Omit<T, 'changed'> & SentPages;
export type SentComparison = Sent<RowComparison>;
export type SentRange<Compute> = Sent<ComparedRange<Compute>>;

type ReaderMethod = Exclude<keyof ComparisonReader, 'signal'>;
export type Finding = readonly [method: ReaderMethod, args: unknown[]];

const BATCH_FINDINGS = 500;
const BATCH_CHARACTERS = 1024 * 1024;

export function sent<T extends WithPages>({ changed, ...rest }: T): Sent<T> {
  if (typeof changed === 'string') return { ...rest, changed };
  const blocks = new Map([...changed.files].map((file) => [file, changed.blocks(file)]));
  return { ...rest, changed: { blocks, rows: (file) => changed.rows(file) } };
}

export function received<T extends SentPages>({ changed, ...rest }: T): Omit<T, 'changed'> & WithPages {
  if (typeof changed === 'string') return { ...rest, changed };
  const { blocks, rows } = changed;
  return { ...rest, changed: { files: new Set(blocks.keys()), blocks: (file) => blocks.get(file) ?? [], rows } };
}

/**
 * Runs the row comparison `compare`, collects the tables and changed rows that it reports, and passes them to `send`
 * several at a time.
 */
export async function inBatches(
  send: (findings: Finding[]) => Promise<void>,
  signal: AbortSignal | undefined,
  compare: (reader: ComparisonReader) => Promise<void>,
): Promise<void> {
  let batch: Finding[] = [];
  let characterCount = 0;
  const add =
    (method: ReaderMethod) =>
    async (...args: unknown[]): Promise<void> => {
      batch.push([method, args]);
      characterCount += JSON.stringify(args).length;
      if (batch.length < BATCH_FINDINGS && characterCount < BATCH_CHARACTERS) return;
      const full = batch;
      [batch, characterCount] = [[], 0];
      await send(full);
    };
  await compare({
    database: add('database'),
    table: add('table'),
    change: add('change'),
    sequence: add('sequence'),
    signal,
  });
  await send(batch);
}

/** Receives the batches of row comparison results that `inBatches` sends. */
export function readFindings(reader: ComparisonReader): (findings: Finding[]) => Promise<void> {
  return async (findings) => {
    for (const [method, args] of findings) await (reader[method] as (...args: unknown[]) => unknown)(...args);
  };
}
