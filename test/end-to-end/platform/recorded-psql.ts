/**
 * What a real psql printed for each case of shell.test.ts. Record again after changing a case or the bundled Postgres:
 *
 *   STRATA_TEST_RECORD_PSQL=$(which psql) npm test -- shell
 *
 * Use psql 15.20 or a later 15. Earlier minor versions draw expanded tables differently.
 */
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';

export interface Printed {
  readonly code: number | null;
  readonly out: string;
  readonly errors: string;
}

interface Invocation {
  readonly args: readonly string[];
  readonly input: string;
  readonly environment: NodeJS.ProcessEnv;
}

interface Recording {
  readonly client: string;
  readonly server: string;
  readonly cases: Record<string, Printed>;
}

const FILE = join(import.meta.dirname, 'recorded-psql.json');
const program = process.env['STRATA_TEST_RECORD_PSQL'];

export class RecordedPsql {
  readonly #recording: Recording;

  constructor(server: string) {
    this.#recording =
      program === undefined
        ? (JSON.parse(readFileSync(FILE, 'utf8')) as Recording)
        : { client: execFileSync(program, ['--version'], { encoding: 'utf8' }).trim(), server, cases: {} };
    assert.equal(this.#recording.server, server, 'the recording is of another server version: see recorded-psql.ts');
  }

  /**
   * Returns psql's recorded output for a case. In recording mode, runs psql first. `stable` removes the parts that
   * differ between runs.
   */
  async printed(name: string, invocation: Invocation, stable: (printed: Printed) => Printed): Promise<Printed> {
    const { cases } = this.#recording;
    if (program !== undefined) cases[name] = stable(await run(program, invocation));
    return cases[name] ?? assert.fail(`the case "${name}" is not recorded: see recorded-psql.ts`);
  }

  save(): void {
    if (program !== undefined) writeFileSync(FILE, `${JSON.stringify(this.#recording, undefined, 2)}\n`);
  }
}

async function run(psql: string, { args, input, environment }: Invocation): Promise<Printed> {
  const child = spawn(psql, ['-X', ...args], { env: environment });
  child.stdin.on('error', () => {}).end(input);
  const [out, errors] = await Promise.all([text(child.stdout), text(child.stderr), once(child, 'close')]);
  return { code: child.exitCode, out, errors };
}
