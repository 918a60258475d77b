/** Reads the changes that remain in a logical slot. Peeking consumes nothing, so a crash loses no change. */
import type { Client } from 'pg';
import { excludesAnything, type FollowSpec } from '../../api/follow/follower.ts';
import { LATE_BYTES_MAX, LATE_ROW_BYTES_MAX, type LateWrite } from '../../api/v2/follow/late-writes.ts';
import { formatLsn, type Lsn, parseLsn } from '../../postgres/lsn.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { withScope } from '../logical/source/scope.ts';
import { Decoder } from '../logical/stream/decoder.ts';
import { operationOf, readLabel, readLine, type Tuple } from '../logical/stream/decoding.ts';
import { addCount, inSource, type LateWriteReader, type Position, type Reading } from './reader.ts';

type Spec = Pick<FollowSpec, 'source' | 'name' | 'exclusions'>;
type Change = Omit<LateWrite, 'committed_at' | 'xid'>;

/** Postgres completes the transaction in which it reaches this number of lines. */
const LINES_MAX = 50_000;
const LINES_AT_ONCE = 500;

export class LogicalReader implements LateWriteReader {
  readonly #spec: Spec;
  #lsn: Lsn;

  constructor(spec: Spec, { readLsn }: Position) {
    [this.#spec, this.#lsn] = [spec, readLsn];
  }

  read(room: number, signal: AbortSignal): Promise<Reading> {
    return inSource(this.#spec.source, signal, (client) => this.#read(client, room));
  }

  async #read(client: Client, room: number): Promise<Reading> {
    const query = async <Row>(sql: string, values?: readonly unknown[]) =>
      (await client.query(sql, values as unknown[])).rows as Row[];
    const [server] = await query<{ lsn: string; encoding: string }>(
      'SELECT pg_current_wal_flush_lsn() AS lsn, getdatabaseencoding() AS encoding',
    );
    const decoder = new Decoder({ query }, server!.encoding);
    const [writes, counts, endLsn] = [[] as LateWrite[], new Map<string, number>(), parseLsn(server!.lsn)];
    let open = { changes: [] as Change[], counts: new Map<string, number>(), bytes: 0 };
    let [lineCount, bytes, lastLsn] = [0, 0, 0];
    let isFollowed: Map<string, boolean> | undefined;
    for await (const { lsn, data } of this.#lines(client, endLsn)) {
      const line = readLine(data);
      lineCount++;
      if (line.kind === 'begin') open = { changes: [], counts: new Map(), bytes: 0 };
      if (line.kind === 'commit' && (lastLsn = parseLsn(lsn)) > this.#lsn) {
        const commit = { committed_at: new Date(line.committedAtMs).toISOString(), xid: line.xid };
        for (const change of open.changes) writes.push({ ...commit, ...change });
        for (const [table, count] of open.counts) addCount(counts, table, count);
        bytes += open.bytes;
      }
      if (line.kind !== 'change') continue;
      isFollowed ??= await this.#tables(client);
      for (const { schema, name, id } of await decoder.tablesOf(data)) {
        if (isFollowed.get(id) === false) continue;
        const table = `${schema}.${name}`;
        addCount(open.counts, table);
        if (writes.length + open.changes.length >= room || bytes + open.bytes >= LATE_BYTES_MAX) continue;
        // A table that no longer has this name may be an excluded one.
        const isShown = data.length < LATE_ROW_BYTES_MAX && (isFollowed.has(id) || !this.#excludes);
        const change = isShown ? await decoder.read(data) : {};
        open.bytes += isShown ? data.length : 0;
        open.changes.push({
          ...{ table, operation: operationOf(data) },
          ...('row' in change && { row: valuesOf(change.row as Tuple) }),
          ...('old' in change && change.old !== undefined && { old_row: valuesOf(change.old as Tuple) }),
        });
      }
    }
    const isAtEnd = lineCount < LINES_MAX;
    this.#lsn = Math.max(this.#lsn, lastLsn, isAtEnd ? endLsn : 0);
    return { writes, counts, readLsn: this.#lsn, resumeLsn: this.#lsn, isAtEnd };
  }

  get #excludes(): boolean {
    return excludesAnything(this.#spec.exclusions);
  }

  async *#lines(client: Client, endLsn: Lsn): AsyncGenerator<{ lsn: string; data: Buffer }> {
    await client.query(`BEGIN; DECLARE changes NO SCROLL CURSOR FOR
      SELECT lsn, substr(data, 1, ${LATE_ROW_BYTES_MAX}) AS data FROM pg_logical_slot_peek_binary_changes(
        ${literal(this.#spec.name)}, '${formatLsn(endLsn)}', ${LINES_MAX}, 'include-timestamp', 'on')`);
    for (;;) {
      const { rows } = await client.query<{ lsn: string; data: Buffer }>(`FETCH ${LINES_AT_ONCE} FROM changes`);
      yield* rows;
      if (rows.length < LINES_AT_ONCE) return;
    }
  }

  /** Says for each quoted name whether it is a followed table. */
  async #tables(client: Client): Promise<Map<string, boolean>> {
    const { rows } = await client.query<{ schema: string; name: string; isFollowed: boolean }>(
      `${withScope(this.#spec.exclusions)}
       SELECT nspname AS schema, relname AS name,
         c.oid IN (SELECT oid FROM followed WHERE relkind <> 'm') AS "isFollowed"
       FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'p', 'm')`,
    );
    return new Map(rows.map(({ schema, name, isFollowed }) => [quoteName(schema, name), isFollowed]));
  }
}

/** Omits the large values that an update has left unchanged. */
function valuesOf({ labels, cells }: Tuple): Record<string, string | null> {
  return Object.fromEntries(
    cells.flatMap((cell, i) => (cell === undefined ? [] : [[readLabel(labels[i]!).name, cell && cell.toString()]])),
  );
}
