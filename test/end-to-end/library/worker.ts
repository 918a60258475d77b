/**
 * A test process that its parent controls through messages. Its argument is the options for `startStrata` or
 * `connectStrata`.
 */
import { once } from 'node:events';
import { type ConnectOptions, connectStrata, type StartOptions, startStrata } from '../../../src/library/strata.ts';
import { column } from './sql.ts';

const options = JSON.parse(process.argv[2]!) as StartOptions & ConnectOptions;
const strata = await (options.url === undefined ? startStrata(options) : connectStrata(options));

async function ask(message: string): Promise<string> {
  process.send!(message);
  return String((await once(process, 'message'))[0]);
}

async function setup(url: string): Promise<void> {
  await column(url, `CREATE TABLE builder AS SELECT ${process.pid} AS pid`);
  if ((await ask('building')) === 'fail') throw new Error('migration 7 is broken');
}

for (let outcome = 'ready'; ;) {
  const key = await ask(outcome);
  try {
    const db = await (await strata.template({ key, setup, poolSize: 0 })).lease();
    outcome = `built by ${String(await column(db.url, 'TABLE builder'))}`;
  } catch (error) {
    outcome = (error as Error).message;
  }
}
