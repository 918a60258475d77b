import assert from 'node:assert/strict';
import { test } from 'node:test';
import { clientViolations } from './client-boundary.ts';

/** Checks a client whose only command has this code. */
function check(command: string): string {
  const modules: Record<string, string> = {
    'cli/main.ts': "await import('./program.ts');",
    'cli/program.ts': "await import('./admin/start.ts'); await import('./command.ts');",
    'cli/command.ts': command,
    'cli/child.ts': "import { DatabaseSync } from 'node:sqlite';",
  };
  return clientViolations((path) => modules[path] ?? '').join('\n');
}

test('the client can import its libraries, and the types of the server', () => {
  assert.equal(check("import { Command } from 'commander';\nimport type { A } from './admin/start.ts';"), '');
});

test('server code and native code are rejected, however a command reaches them', () => {
  assert.match(check("import {\n  a,\n} from '../pageserver/main.ts';"), /cannot import pageserver\/main\.ts/);
  assert.match(check("await import('./admin/start.ts');"), /cannot import cli\/admin\/start\.ts/);
  assert.match(check("import '../base/native-library.ts';"), /cannot import base\/native-library\.ts/);
  assert.match(check("import fastify from 'fastify';"), /cannot import fastify/);
  assert.match(check("spawn(join(import.meta.dirname, 'child.ts'));"), /^src\/cli\/child\.ts: .*node:sqlite/);
});
