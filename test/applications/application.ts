/** What the masking test needs to know about a real application, and how it starts one. */
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { promisify } from 'node:util';
import type { Browser } from './browser.ts';

/** The personal values that are planted in production. Every personal text contains `text`. */
export const MARKERS = {
  text: 'zqxj',
  phone: '7391552846',
  salary: '8675319',
  taxNumber: '94417302865',
  latitude: '48.7316295',
  birthday: '1931-07-19',
  weddingDay: '1957-03-23',
} as const;

export const PRODUCTION_PASSWORD = `Secret-${MARKERS.text}-1`;
export const DEVELOPMENT_PASSWORD = 'development';

/** A manual change of the drafted rules. */
export interface Edit {
  readonly table: string;
  readonly column: string;
  readonly rule: unknown;
}

/** Runs a query, and returns its first column. */
type Query = (sql: string) => Promise<string[]>;

export interface Application {
  readonly name: string;
  /**
   * A program that reads DATABASE_URL. With the argument `seed`, it runs the migrations and seeds. With `serve`, it
   * prints a port of 127.0.0.1, and serves HTTP there.
   */
  readonly command: readonly [string, ...string[]];
  readonly edits: readonly Edit[];
  /** Returns the login name of an administrator. */
  readonly accountQuery: string;
  /** Fills production as its users would. */
  fill(browser: Browser): Promise<void>;
  logIn(browser: Browser, login: string, password: string): Promise<void>;
  /** Returns the paths of the main pages. */
  pages(column: Query): Promise<string[]>;
  /** Writes something, and checks that a page shows it. */
  write(browser: Browser, column: Query): Promise<void>;
}

export async function seed({ command: [program, ...args] }: Application, databaseUrl: string): Promise<void> {
  await promisify(execFile)(program, [...args, 'seed'], { env: { ...process.env, DATABASE_URL: databaseUrl } });
}

export async function serve(
  { name, command: [program, ...args] }: Application,
  databaseUrl: string,
): Promise<{ readonly origin: string } & AsyncDisposable> {
  const env = { ...process.env, DATABASE_URL: databaseUrl };
  const child = spawn(program, [...args, 'serve'], { env, stdio: ['ignore', 'pipe', 'inherit'] });
  const exited = once(child, 'exit');
  const [port] = (await Promise.race([once(createInterface(child.stdout), 'line'), exited])) as unknown[];
  assert(typeof port === 'string', `${name} did not start`);
  return {
    origin: `http://127.0.0.1:${port}`,
    async [Symbol.asyncDispose]() {
      child.kill();
      await exited;
    },
  };
}
