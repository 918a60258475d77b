/** Runs a scatter read on all shards (sharding/scatter/). */
import { literal } from '../../postgres/sql-text.ts';
import { encodeMessage } from '../../postgres/wire.ts';
import { combineQuery, type ScatterPlan, shardQuery } from '../../sharding/scatter/scatter.ts';
import { notScatterable } from '../../sharding/scatter/sql.ts';
import type { MessageSplitter } from '../pool/message-splitter.ts';
import { FROM_SERVER } from '../pool/messages.ts';
import { JOBS } from './background-jobs.ts';
import { FOREGROUND_BYTES_MAX, inBackground } from './background.ts';
import type { Command } from './commands.ts';
import { ShardError } from './errors.ts';
import type { Link, Sink } from './link.ts';
import { ALL_TEXT, describe, HeldRows, onEach, type OwnStatement, ownStatement, run } from './own-statements.ts';
import { parametersOf } from './parameters.ts';
import type { Responses } from './responses.ts';
import type { Place } from './shards.ts';

const COPY_DONE = encodeMessage('c');
const UNDEFINED_FUNCTION = '\0C42883\0';

/**
 * Runs a scatter read on the shards in `places`, of which the first is the home shard. In the extended protocol, this
 * sends no RowDescription, because the client requests that with its own Describe message. If `held` is given, the rows
 * are buffered in it instead of being sent to the client.
 */
export async function runScatter(
  command: Command,
  plan: ScatterPlan,
  places: readonly Place[],
  out: Responses,
  throwIfCanceled: () => void,
  held?: HeldRows,
): Promise<void> {
  const home = places[0]!.link;
  const { bound, text } = command;
  const description = await describe(home, bound ?? ownStatement(text));
  if (plan.unsafePolicyTable !== undefined) await rejectRowSecurity(home, plan.unsafePolicyTable);
  const types = Buffer.from(description.parameterTypes, 'latin1');
  const parameters = bound && parametersOf(bound.bind);
  const statement = (sql: string | Uint8Array): OwnStatement => ({ ...ownStatement(sql, types), parameters });
  const result = new Result(out, plan.hasHeader);
  if (plan.isCombined) {
    const combined = await gather(plan, places, statement);
    throwIfCanceled();
    if (bound === undefined) out.add(description.encodeRow());
    await run(home, combined, held ?? result);
  } else {
    if (bound === undefined && !plan.isCopy) out.add(description.encodeRow());
    for (const place of places) {
      throwIfCanceled();
      await run(place.link, statement(shardQuery(plan, place)), held ?? result);
    }
  }
  if (held !== undefined) return;
  if (plan.isCopy) out.add(COPY_DONE);
  out.completion = encodeMessage('C', `${plan.isCopy ? 'COPY' : 'SELECT'} ${result.rowCount}\0`);
}

/**
 * Rejects a scatter read of a table with a row security policy that is unsafe across shards, but only if that policy
 * applies to the current role. The table's owner is normally exempt, and so can still dump the table.
 */
async function rejectRowSecurity(home: Link, table: string): Promise<void> {
  const rows = new HeldRows();
  await run(home, ownStatement(`SELECT pg_catalog.row_security_active(${literal(table)})`), rows);
  if (rows.take()[0]![0] === 'f') return;
  throw notScatterable(
    `a policy of table ${table} that applies a cast, arithmetic, a function or a subquery to columns`,
  );
}

/**
 * Collects the partial rows of a scatter read from all shards. Returns the query that computes the final result from
 * them.
 */
async function gather(
  plan: ScatterPlan,
  places: readonly Place[],
  statement: (sql: string | Uint8Array) => OwnStatement,
): Promise<OwnStatement> {
  const home = places[0]!.link;
  const { resultOids } = await describe(home, statement(shardQuery(plan, places[0]!))).catch((error: unknown) => {
    // Reject `avg` of a type that has no `sum` aggregate, because the router computes `avg` from `sum` and `count`. The
    // client's statement is known to be valid, so nothing else can cause an undefined-function error here.
    const lacksSum = error instanceof ShardError && error.response.includes(UNDEFINED_FUNCTION);
    throw lacksSum ? notScatterable('avg of a type of an extension') : error;
  });
  const names = new HeldRows();
  await run(
    home,
    ownStatement(`SELECT ${resultOids.map((oid) => `pg_catalog.format_type(${oid}, -1)`).join()}`),
    names,
  );
  const typeNames = names.take()[0] as string[];
  // Rejects a scatter read with column types that cannot be combined across shards, before any row is read.
  combineQuery(plan, typeNames, []);
  const budget = { bytes: 0 };
  const queries = new Map(places.map((place) => [place.link, statement(shardQuery(plan, place))]));
  const parts = await onEach([...queries.keys()], async (link) => {
    const { definition, parameters } = queries.get(link)!;
    const rows = new HeldRows(budget);
    await run(link, { definition, parameters: parameters && { ...parameters, resultFormats: ALL_TEXT } }, rows);
    return rows;
  });
  const rows = parts.flatMap(({ pieces }) => pieces);
  const input = { plan, typeNames, rows };
  if (budget.bytes <= FOREGROUND_BYTES_MAX) return statement(JOBS.combine(input));
  const moved = rows.map(({ buffer }) => buffer);
  return statement(await inBackground('combine', input, moved));
}

/** Concatenates the results of several shards into one. */
class Result implements Sink {
  rowCount = 0;
  readonly #out: Responses;
  readonly #hasHeader: boolean;
  #hasBegun = false;
  /**
   * Every shard sends a COPY header line, but the client must get only the first. This is the number of bytes of a
   * duplicate header that remain to be dropped. Undefined while the duplicate is expected but has not begun to arrive.
   */
  #skippedBytes: number | undefined = 0;

  constructor(out: Responses, hasHeader: boolean) {
    this.#out = out;
    this.#hasHeader = hasHeader;
  }

  receive(message: MessageSplitter): void {
    const { type, bytes } = message;
    if (type === FROM_SERVER.commandComplete) {
      this.rowCount += rowCountOf(bytes);
    } else if (type === FROM_SERVER.copyOut) {
      if (!this.#hasBegun) this.#out.add(bytes);
      else if (this.#hasHeader) this.#skippedBytes = undefined;
      this.#hasBegun = true;
    } else if (type === FROM_SERVER.copyData) {
      const skipped = this.#skippedBytes ?? bytes.readUInt32BE(1) + 1;
      this.#skippedBytes = Math.max(0, skipped - bytes.length);
      if (skipped < bytes.length) this.#out.add(bytes.subarray(skipped));
    } else if (type !== FROM_SERVER.copyDone) {
      this.#out.add(bytes);
    }
  }

  flush(link: Link): void {
    this.#out.flush(link);
  }
}

export function rowCountOf(commandComplete: Buffer): number {
  return Number(commandComplete.toString('latin1', commandComplete.lastIndexOf(' ') + 1, commandComplete.length - 1));
}
