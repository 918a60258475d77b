/**
 * Generates random protocol messages, including invalid ones, and normalizes responses so that those of two servers can
 * be compared.
 */
import { cstring, encodeMessage, type WireMessage } from '../../../src/postgres/wire.ts';

/** Returns a seeded random number generator (Mulberry32). */
export function randomFrom(seed: number): (below: number) => number {
  let state = seed;
  return (below) => {
    state = (state + 0x6d2b79f5) | 0;
    let value = Math.imul(state ^ (state >>> 15), 1 | state);
    value = (value + Math.imul(value ^ (value >>> 7), 61 | value)) ^ value;
    return ((value ^ (value >>> 14)) >>> 0) % below;
  };
}

export const TEXTS = [
  'SELECT 1',
  `SELECT 'a text (of some length)', 2.5::numeric`,
  'SELECT n FROM numbers ORDER BY n',
  'INSERT INTO numbers VALUES (1)',
  'INSERT INTO numbers VALUES (2) RETURNING n',
  'DELETE FROM numbers WHERE n = 1',
  'SELECT nothing',
  'SELECT 1/0',
  'SELEC',
  '',
  'BEGIN',
  'COMMIT',
  'ROLLBACK',
  'SELECT generate_series(1, 5)',
  `SET application_name = 'pipelines'`,
  'SHOW application_name',
  'RESET application_name',
  'SAVEPOINT one',
  'ROLLBACK TO one',
];
const NAMES = ['', '', 'one', 'two', 'three'];

/** Returns random messages that end with a Sync or a Query, and the number of ReadyForQuery responses to expect. */
export function randomBatch(
  random: (below: number) => number,
  texts: readonly string[] = TEXTS,
): { messages: Buffer[]; readyCount: number } {
  const pick = <T>(from: readonly T[]): T => from[random(from.length)]!;
  const messages: Buffer[] = [];
  let readyCount = 0;
  const none = Buffer.alloc(2);
  // A Query that fails in a transaction leaves its unnamed portal behind. Stock Postgres reads freed memory and can
  // crash if a client then uses that portal. The previous batch may have ended with such a Query.
  let mayHaveStalePortal = true;
  for (let left = 1 + random(4); left > 0; left--) {
    readyCount++;
    if (random(3) === 0) {
      messages.push(encodeMessage('Q', cstring(random(5) === 0 ? `${pick(texts)}; ${pick(texts)}` : pick(texts))));
      mayHaveStalePortal = true;
      continue;
    }
    const start = messages.length;
    for (let count = random(8); count > 0; count--) {
      const rows = Buffer.alloc(4);
      rows.writeUInt32BE(random(3));
      const portal = cstring(pick(['', '', 'p']));
      messages.push(
        pick([
          () => encodeMessage('P', cstring(pick(NAMES)), cstring(pick(texts)), none),
          () => encodeMessage('P', cstring(pick(NAMES)), cstring(pick(texts)), none),
          () => encodeMessage('B', portal, cstring(pick(NAMES)), none, none, none),
          () => encodeMessage('B', cstring(''), cstring(pick(NAMES)), none, none, none),
          () => encodeMessage('D', 'S', cstring(pick(NAMES))),
          () => encodeMessage('D', 'P', portal),
          () => encodeMessage('E', portal, rows),
          () => encodeMessage('E', cstring(''), Buffer.alloc(4)),
          () => encodeMessage('C', 'S', cstring(pick(NAMES))),
          () => encodeMessage('C', 'P', portal),
          () => encodeMessage('H'),
        ])(),
      );
    }
    if (mayHaveStalePortal && messages.slice(start).some(usesUnnamedPortal)) {
      // Close comes first, because Postgres skips the messages between an error and the Sync.
      messages.splice(start, 0, encodeMessage('C', 'P', cstring('')));
      mayHaveStalePortal = false;
    }
    messages.push(encodeMessage('S'));
  }
  return { messages, readyCount };
}

function usesUnnamedPortal(message: Buffer): boolean {
  const text = message.toString('latin1', 0, 1) + message.toString('latin1', 5);
  return text.startsWith('E\0') || text === 'DP\0';
}

export function readable({ type, payload }: WireMessage): string {
  if (type === 'T') {
    // RowDescription: keep only each column's name and type, because table OIDs differ between databases.
    const columns: string[] = [];
    for (let at = 2; at < payload.length;) {
      const end = payload.indexOf(0, at);
      columns.push(`${payload.toString('utf8', at, end)}:${payload.readUInt32BE(end + 7)}`);
      at = end + 19;
    }
    return `T ${columns.join()}`;
  }
  return `${type} ${payload.toString('latin1').replaceAll('\0', '|')}`
    .replaceAll(/prepared statement "[^"]*"/g, 'prepared statement')
    .replace(/\|F\w+\.[cl]\|L\d+\|R\w+/, ''); // Removes the error's location in the Postgres source.
}

/** Formats messages for a test's failure report. */
export function describeBatch(messages: readonly Buffer[]): string {
  return messages
    .map((bytes) => `${bytes.toString('latin1', 0, 1)} ${bytes.toString('latin1', 5).replaceAll('\0', '|')}`)
    .join('\n');
}
