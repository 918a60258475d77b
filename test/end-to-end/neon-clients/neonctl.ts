/**
 * Runs Neon's CLI as its users do, with an API key and `NEON_API_HOST`. The newest major version is tested on every
 * feature that it shares with Strata. Older versions send different requests, so each is tested on creating, changing
 * and connecting to a branch, its roles and its databases.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test, type TestOptions } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { TestPlatform } from '../../harness/platform.ts';

export interface Named {
  readonly id: string;
  readonly name: string;
}
export interface Branch extends Named {
  readonly default: boolean;
}
export interface Expiring extends Named {
  readonly expires_at?: string;
}
export interface Created {
  readonly project: Named;
  readonly branch: Branch;
  readonly connection_uris: readonly { readonly connection_uri: string }[];
}

const run = promisify(execFile);

class Neonctl {
  /** The working directory, where neonctl writes the `.neon` file that selects the project. */
  readonly directory = mkdtempSync(join(tmpdir(), 'strata-neonctl-'));
  readonly #program: string;
  readonly #platform: () => TestPlatform;

  /** `packageName` is the package's directory in node_modules. */
  constructor(packageName: string, platform: () => TestPlatform) {
    this.#program = join(import.meta.dirname, '../../node_modules', packageName, 'bin/cli.js');
    this.#platform = platform;
  }

  /** Runs neonctl and returns its output. `command` is split at spaces, and `rest` is passed as is. */
  async text(command: string, ...rest: readonly string[]): Promise<string> {
    const platform = this.#platform();
    const env = {
      PATH: process.env['PATH'],
      // Share Node's compile cache, because startup takes most of a command's time.
      NODE_COMPILE_CACHE: process.env['NODE_COMPILE_CACHE'],
      HOME: this.directory,
      CI: '1', // Disables neonctl's prompts.
      NEON_API_HOST: `http://127.0.0.1:${platform.httpPort}/api/v2`,
      NEON_API_KEY: platform.apiKey,
      NEONCTL_PSQL_FALLBACK: '1', // Uses neonctl's built-in psql, so that psql need not be installed.
    };
    // With `--no-analytics`, neonctl contacts only the API.
    const args = [this.#program, '--no-analytics', '--output', 'json', ...command.split(' '), ...rest];
    return (await run(process.execPath, args, { cwd: this.directory, env })).stdout.trim();
  }

  async json<T>(command: string): Promise<T> {
    return JSON.parse(await this.text(command)) as T;
  }

  remove(): void {
    rmSync(this.directory, { recursive: true });
  }
}

/**
 * Starts a platform, creates a project with the newest neonctl, and links neonctl to it. Both last until the tests of
 * the calling file end.
 */
export async function startLinkedProject() {
  const platform = await TestPlatform.start();
  const neonctl = new Neonctl('neonctl', () => platform);
  after(async () => {
    neonctl.remove();
    await platform.destroy();
  });
  const created = await neonctl.json<Created>('projects create --name shop --database shop --role ann');
  const { project } = created;
  await neonctl.text(`link --project-id ${project.id} --branch main --yes --no-env-pull`);
  const mainUri = created.connection_uris[0]!.connection_uri;
  const ask = (uri: string, sql: string): Promise<string> => platform.psql(sql, uri);
  return { platform, neonctl, project, mainUri, ask };
}

/** Tests an older neonctl, which is installed in node_modules as `neonctl-<major>`. */
export function testOlderNeonctl(major: number, platform: () => TestPlatform, options: TestOptions): void {
  void test(`neonctl ${major} creates, lists and restores a branch with roles and databases`, options, async () => {
    const neonctl = new Neonctl(`neonctl-${major}`, platform);
    try {
      const { project } = await neonctl.json<Created>(`projects create --name of-neonctl-${major}`);
      await neonctl.text(`set-context --project-id ${project.id}`);
      await neonctl.text('branches create --name dev');
      const uri = await neonctl.text('connection-string dev --pooled');
      await platform().psql('CREATE TABLE items (n int)', uri);
      assert.match(await neonctl.text('branches schema-diff main dev'), /^\+CREATE TABLE public\.items/m);
      const moment = await momentNow((sql) => platform().psql(sql, uri));
      await neonctl.text('roles create --name bob --branch dev');
      await neonctl.text('databases create --name notes --owner-name bob --branch dev');
      const listed = { 'projects list': project.name, 'branches list': 'dev', 'operations list': 'create_branch' };
      const ofBranch = { 'roles list --branch dev': 'bob', 'databases list --branch dev': 'notes' };
      await Promise.all(
        Object.entries({ ...listed, ...ofBranch }).map(async ([command, name]) => {
          assert.match(await neonctl.text(command), new RegExp(`"${name}"`), command);
        }),
      );
      await neonctl.text('databases delete notes --branch dev');
      await neonctl.text('roles delete bob --branch dev');
      await platform().psql('INSERT INTO items VALUES (1)', uri);
      await neonctl.text(`branches restore dev ^self@${moment} --preserve-under-name before`);
      assert.equal(await platform().psql('SELECT count(*) FROM items', uri), '0');
      await neonctl.text('branches reset dev --parent');
      assert.equal(await platform().psql(`SELECT to_regclass('items') IS NULL`, uri), 't');
      await neonctl.text(`projects delete ${project.id}`);
    } finally {
      neonctl.remove();
    }
  });
}

/** Returns a timestamp in neonctl's format that is after all past commits and before all future commits. */
export async function momentNow(ask: (sql: string) => Promise<string>): Promise<string> {
  const now = `SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"')`;
  await sleep(2); // Wait 2 ms before and after reading the clock, because neonctl accepts only millisecond precision.
  const moment = await ask(now);
  await sleep(2);
  return moment;
}
