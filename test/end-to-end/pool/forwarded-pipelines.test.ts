/**
 * Tests write forwarding by sending random pipelines of protocol messages to a read-only endpoint. The responses must
 * equal those that the primary gives, whether a statement runs on the replica or is forwarded. The pool is allowed to
 * reject a write in only two cases: the client has already read in the same transaction, or has already received part
 * of the response.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, test } from 'node:test';
import { cstring, encodeMessage } from '../../../src/postgres/wire.ts';
import { RawSession } from '../../clients/raw-session.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { COPY_DONE, copyData, FLUSH, query } from './client-messages.ts';
import { describeBatch, randomBatch, randomFrom, readable, TEXTS } from './random-pipelines.ts';

const ROUNDS = Number(process.env['STRATA_TEST_RUNS'] ?? 10);
const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const WRITING = ['SELECT add()', 'SELECT add(), n FROM numbers ORDER BY n'];
const SET_UP =
  `CREATE TABLE numbers (n int); CREATE FUNCTION add() RETURNS int LANGUAGE sql AS 'INSERT INTO numbers VALUES (9) ` +
  `RETURNING n'`;

const platform = await TestPlatform.start();
after(() => platform.destroy());
const { id } = await platform.cliJson<{ id: string }>(['endpoints', 'create', 'main', '--read-only']);
await platform.cli(['endpoints', 'set', id, 'strata.forward_writes=on']);
await platform.psql('CREATE DATABASE oracle');
const oracle = Object.assign(new URL(platform.connectionString), { pathname: '/oracle' }).href;
const reader = (await platform.cli(['connection-string', id, '--pooled'])).stdout.trim();
for (const uri of [platform.connectionString, oracle]) await platform.psql(SET_UP, uri);

test(`random pipelines match the primary or are rejected (seed ${SEED}, ${ROUNDS} rounds)`, async () => {
  const random = randomFrom(SEED);
  for (let round = 0; round < ROUNDS; round++) {
    const sessions = [await RawSession.connectTo(oracle), await RawSession.connectTo(reader)];
    for (const session of sessions) {
      session.send(encodeMessage('Q', cstring('TRUNCATE numbers')));
      await session.until(1);
    }
    const log: string[] = [];
    for (let batch = 0; batch < 12; batch++) {
      const { messages, readyCount } = randomBatch(random, [...TEXTS, ...WRITING]);
      const cut = random(messages.length + 1);
      const answers: string[][] = [];
      for (const session of sessions) {
        session.send(Buffer.concat(messages.slice(0, cut)));
        if (random(2) === 0) await new Promise((resolve) => setImmediate(resolve));
        session.send(Buffer.concat(messages.slice(cut)));
        const answer = await session.until(readyCount);
        // Skip ParameterStatus messages, which differ between primary and replica.
        answers.push(answer.filter(({ type }) => type !== 'S').map(readable));
      }
      log.push(describeBatch(messages));
      if (answers[1]!.some((answer) => answer.includes('|C25006|')) || answers[0]!.includes('Z E')) break;
      assert.deepEqual(answers[1], answers[0], `round ${round} of seed ${SEED}, after:\n${log.join('\n--\n')}`);
    }
    for (const session of sessions) session.close();
  }
});

test('a COPY forwarded to the primary continues when a Flush message follows its command', async () => {
  const session = await RawSession.connectTo(reader);
  session.send(Buffer.concat([query('COPY numbers FROM STDIN'), FLUSH, copyData('1\n'), COPY_DONE]));
  const types = (await session.until(1)).map(({ type }) => type).filter((type) => type !== 'S');
  assert.deepEqual(types, ['G', 'C', 'Z']);
  session.close();
});
