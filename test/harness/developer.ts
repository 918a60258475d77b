/** A person with their own state directory and git repository. Both paths have spaces. */
import { execFile } from 'node:child_process';
import { X509Certificate } from 'node:crypto';
import { mkdirSync, mkdtempSync, readFileSync, realpathSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { parseEnv, promisify } from 'node:util';
import { type CommandResult, executable } from './cli.ts';
import type { TestPlatform } from './platform.ts';

export class Developer {
  readonly home = realpathSync(mkdtempSync(join(tmpdir(), 'strata dev ')));
  /** The working directory of commands. */
  directory = join(this.home, 'my shop');
  readonly env: NodeJS.ProcessEnv;
  /** If true, `strata` runs a command in the test's process, unless it installs the hook or runs a program. */
  runsInProcess = false;
  readonly #prefix: readonly string[];

  private constructor(prefix: readonly string[]) {
    this.#prefix = prefix;
    const foreign = /^(GIT_|PG|DATABASE_URL|DIRECT_URL|NODE_EXTRA_CA_CERTS|STRATA_(API|DATA_DIR|PROJECT))/;
    this.env = {
      ...Object.fromEntries(Object.entries(process.env).filter(([name]) => !foreign.test(name))),
      XDG_STATE_HOME: join(this.home, 'state'),
      XDG_CONFIG_HOME: join(this.home, 'config'),
      GIT_CONFIG_GLOBAL: join(this.home, 'gitconfig'),
      GIT_CONFIG_NOSYSTEM: '1',
    };
  }

  /** `prefix` precedes each command, for example to run it in a network namespace. */
  static async create(prefix: readonly string[] = []): Promise<Developer> {
    const developer = new Developer(prefix);
    developer.write('../gitconfig', '[user]\nname = Test\nemail = test@example.com\n');
    developer.write('.gitignore', '.env\n');
    await developer.git('init', '--initial-branch=main');
    await developer.commit();
    return developer;
  }

  /** Rejects as `execFile` does. */
  run(...command: string[]): Promise<CommandResult> {
    const [program, ...args] = [...this.#prefix, ...command];
    return promisify(execFile)(program!, args, { cwd: this.directory, env: this.env });
  }

  strata(...args: string[]): Promise<CommandResult> {
    const needsProcess = args.includes('--install-hook') || args.includes('--');
    return this.runsInProcess && !needsProcess ? this.#runInProcess(args) : this.run(executable, ...args);
  }

  async #runInProcess(args: readonly string[]): Promise<CommandResult> {
    const { runCommandLine } = await import('../../src/command-line.ts');
    const result = { stdout: '', stderr: '' };
    const code = await runCommandLine(args, {
      print: (text) => (result.stdout += `${text}\n`),
      printError: (text) => (result.stderr += `${text}\n`),
      environment: this.env,
      directory: this.directory,
      now: Date.now,
      runProgram: (name) => Promise.reject(new Error(`the command runs ${name}, so it needs its own process`)),
    });
    if (code === 0) return result;
    throw Object.assign(new Error(`Command failed: strata ${args.join(' ')}\n${result.stderr}`), { code, ...result });
  }

  git(...args: string[]): Promise<CommandResult> {
    return this.run('git', ...args);
  }

  async commit(): Promise<void> {
    await this.git('add', '--all');
    await this.git('commit', '--allow-empty', '--message=Change');
  }

  write(name: string, content: string, mode = 0o600): void {
    mkdirSync(dirname(join(this.directory, name)), { recursive: true });
    writeFileSync(join(this.directory, name), content, { mode });
  }

  read(name: string): string {
    return readFileSync(join(this.directory, name), 'utf8');
  }

  /** Returns DATABASE_URL as Node reads it from the env file. */
  url(name = '.env'): string {
    return parseEnv(this.read(name))['DATABASE_URL']!;
  }

  [Symbol.dispose](): void {
    // The git hook can still be writing in the background.
    rmSync(this.home, { recursive: true, force: true, maxRetries: 10 });
  }
}

/** Invites a user to the only project, and returns the link. `origin` is the address at which they reach the API. */
export async function invite(
  platform: TestPlatform,
  name: string,
  origin?: string,
  role = 'developer',
): Promise<string> {
  const { stdout } = await platform.cli(['users', 'invite', name, '--role', role]);
  const link = new URL(/http\S+#invitation=\S+/.exec(stdout)![0]);
  if (origin === undefined) return link.href;
  const root = new X509Certificate(readFileSync(join(platform.dataDir, 'tls/cert.pem')));
  const code = new URLSearchParams(link.hash.slice(1)).get('invitation')!;
  return `${origin}/#invitation=${code}&ca=${root.fingerprint256}`;
}

/** Returns a new member of the only project, who has logged in. Their commands run in the test's process. */
export async function logIn(platform: TestPlatform, name: string, role = 'developer'): Promise<Developer> {
  const { projects } = (await platform.api('GET', '/projects')).body as { projects: [{ id: string }] };
  const { body } = await platform.api('POST', `/projects/${projects[0].id}/members`, { name, role });
  const { path } = (body as { invitation: { path: string } }).invitation;
  const person = await Developer.create();
  person.runsInProcess = true;
  await person.strata('login', `http://127.0.0.1:${platform.httpPort}${path}`);
  return person;
}

/** Returns a person who uses an API key instead of a login. Their commands run in the test's process. */
export async function withKey(platform: TestPlatform, key: string): Promise<Developer> {
  const person = await Developer.create();
  person.runsInProcess = true;
  Object.assign(person.env, { STRATA_API_URL: `http://127.0.0.1:${platform.httpPort}`, STRATA_API_KEY: key });
  return person;
}
