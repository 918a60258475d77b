/**
 * Sends random messages, including invalid ones, split into packets at random points. The pool's responses must equal
 * those of a direct connection byte for byte, except for names and OIDs that differ between two databases. Two clients
 * take turns, so that each often gets a different server connection or one that the other has used.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, test } from 'node:test';
import { cstring, encodeMessage } from '../../../src/postgres/wire.ts';
import { RawSession } from '../../clients/raw-session.ts';
import { PooledPostgres } from './pooled-postgres.ts';
import { describeBatch, randomBatch, randomFrom, readable } from './random-pipelines.ts';

const ROUNDS = Number(process.env['STRATA_TEST_RUNS'] ?? 25);
const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));

const pooled = await PooledPostgres.start();
after(async () => pooled[Symbol.asyncDispose]());
await pooled.admin.query('ALTER ROLE alice CONNECTION LIMIT 6');
await pooled.admin.query('CREATE DATABASE oracle OWNER alice');

async function addressOf(database: string): Promise<RawSession> {
  const parameters = { user: 'alice', database };
  const place =
    database === 'oracle'
      ? { host: pooled.postgres.socketDir, port: 5432, parameters }
      : { host: '127.0.0.1', port: pooled.port, parameters: { ...parameters, options: 'endpoint=ep-test-pooler' } };
  return RawSession.connect({ ...place, password: 'secret' });
}

test(`random pipelines get the responses of plain Postgres (seed ${SEED}, ${ROUNDS} rounds)`, async () => {
  const random = randomFrom(SEED);
  const setUp = encodeMessage('Q', cstring('DROP TABLE IF EXISTS numbers; CREATE TABLE numbers (n int)'));
  for (let round = 0; round < ROUNDS; round++) {
    const direct = [await addressOf('oracle')];
    const through = [await addressOf('alice'), await addressOf('alice')];
    for (const session of [direct[0]!, through[0]!]) {
      session.send(setUp);
      await session.until(1);
    }
    const log: string[] = [];
    for (let batch = 0; batch < 12; batch++) {
      const { messages, readyCount } = randomBatch(random);
      const cut = random(messages.length + 1);
      const answers: string[][] = [];
      for (const session of [direct[0]!, through[0]!]) {
        session.send(Buffer.concat(messages.slice(0, cut)));
        if (random(2) === 0) await new Promise((resolve) => setImmediate(resolve));
        session.send(Buffer.concat(messages.slice(cut)));
        answers.push((await session.until(readyCount)).map(readable));
      }
      log.push(describeBatch(messages));
      assert.deepEqual(answers[1], answers[0], `round ${round} of seed ${SEED}, after:\n${log.join('\n--\n')}`);
      // Let a second pooled client change a setting and run a query between the first client's pipelines. That must not
      // affect the first client.
      through[1]!.send(encodeMessage('Q', cstring(`SET application_name = 'stranger'; SELECT 1`)));
      await through[1]!.until(1);
    }
    for (const session of [...direct, ...through]) session.close();
  }
});
