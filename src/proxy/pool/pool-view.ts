/** The pool's status for users: the result of `SHOW strata.pool`, and a short summary for notices and errors. */
import { cstring, encodeMessage } from '../../postgres/wire.ts';
import { READY } from './messages.ts';
import type { ServerConnection } from './server-connection.ts';
import type { ServerGroup } from './server-group.ts';

/** Each column's type name, type OID and type length. */
const COLUMNS = {
  state: ['text', 25, -1],
  role: ['text', 25, -1],
  database: ['text', 25, -1],
  client: ['text', 25, -1],
  server_pid: ['int', 23, 4],
  pinned_by: ['text', 25, -1],
  since: ['timestamptz', 1184, 8],
} as const;
const NAMES = Object.keys(COLUMNS).join(', ');

type Row = Readonly<Record<keyof typeof COLUMNS, string | undefined>>;

/** Returns one row for each server connection, and one for each waiting client. */
function rowsOf(groups: Iterable<ServerGroup>): Row[] {
  const rows: Row[] = [];
  for (const group of groups) {
    const { user: role, database } = group.request;
    for (const server of group.servers) {
      const { served } = server;
      const pins = served?.pins ?? [];
      const sinceMs = served === undefined ? server.idleSinceMs : (pins[0]?.sinceMs ?? server.servedSinceMs);
      rows.push({
        ...{ state: stateOf(server), role, database, client: served?.address, server_pid: String(server.processId) },
        pinned_by: pins.length === 0 ? undefined : pins.map(({ reason }) => reason).join('; '),
        since: textOf(sinceMs),
      });
    }
    for (const [client, sinceMs] of group.waiting) {
      const nothing = { server_pid: undefined, pinned_by: undefined };
      rows.push({ state: 'waiting', role, database, client: client.address, ...nothing, since: textOf(sinceMs) });
    }
  }
  return rows;
}

/**
 * Returns the pool's status as the text of a SELECT of constants. The pool sends it to Postgres in place of a client's
 * status query.
 */
export function describePool(groups: Iterable<ServerGroup>): string {
  const types = Object.entries(COLUMNS).map(([name, [type]]) => `${name}::${type}`);
  const nothing = types.map(() => 'NULL').join(', ');
  const values = rowsOf(groups).map((row) => `(${Object.values(row).map(quote).join(', ')})`);
  const source = values.length === 0 ? `(SELECT ${nothing} LIMIT 0)` : `(VALUES ${values.join(', ')})`;
  return `SELECT ${types.join(', ')} FROM ${source} AS pool (${NAMES})`;
}

/** Returns the pool's status as the response to a simple query. This works even if no server connection is free. */
export function answerPool(groups: Iterable<ServerGroup>): Buffer {
  const columns = Object.entries(COLUMNS).flatMap(([name, [, id, length]]) => [
    cstring(name),
    numbers([0, 4], [0, 2], [id, 4], [length, 2], [-1, 4], [0, 2]),
  ]);
  const count = numbers([Object.keys(COLUMNS).length, 2]);
  const rows = rowsOf(groups).map((row) => {
    const values = Object.values(row).flatMap((value) => {
      const text = Buffer.from(value ?? '');
      return [numbers([value === undefined ? -1 : text.length, 4]), text];
    });
    return encodeMessage('D', count, ...values);
  });
  return Buffer.concat([encodeMessage('T', count, ...columns), ...rows, encodeMessage('C', cstring('SHOW')), READY]);
}

/** Encodes big-endian integers, each with the given width in bytes. */
function numbers(...fields: readonly (readonly [value: number, bytes: number])[]): Buffer {
  return Buffer.concat(
    fields.map(([value, bytes]) => {
      const field = Buffer.alloc(bytes);
      field.writeIntBE(value, 0, bytes);
      return field;
    }),
  );
}

/** Describes who is using the pool's server connections, for messages to clients that are waiting for a connection. */
export function describeUse(groups: Iterable<ServerGroup>, limit: number): string {
  let pinned = 0;
  const active: string[] = [];
  for (const group of groups) {
    const busy = [...group.servers].filter(({ served }) => served !== undefined);
    pinned += busy.filter(({ served }) => (served?.pins.length ?? 0) > 0).length;
    if (busy.length > 0) active.push(`${busy.length} by ${group.request.user}`);
  }
  return `the limit is ${limit}; in use: ${active.join(', ') || 'none'}; pinned to their clients: ${pinned}`;
}

function stateOf({ served }: ServerConnection): string {
  if (served === undefined) return 'free';
  return served.pins.length > 0 ? 'pinned' : 'active';
}

/** Formats a time as Postgres formats a timestamptz, in UTC. */
function textOf(ms: number): string {
  return `${new Date(ms).toISOString().replace('T', ' ').slice(0, -1)}+00`;
}

function quote(value: string | undefined): string {
  if (value === undefined) return 'NULL::text';
  return `'${value.replaceAll("'", "''").replaceAll('\\', '/')}'::text`;
}
