/** Has the libraries that define the formats of password hashes verify the results of the rule `password`. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { test } from 'node:test';
import { passwordMask } from '../../src/masks/values/password.ts';
import { DEBIAN_PYTHON } from '../clients/programs.ts';

function python(...args: string[]): unknown {
  return JSON.parse(execFileSync(DEBIAN_PYTHON, [join(import.meta.dirname, 'passwords.py'), ...args]).toString());
}

test('Django, passlib and Werkzeug accept the development password, and no longer the original', () => {
  const originals = Object.entries(python() as Record<string, string>);
  const password = 'dévelopment $1';
  for (const isUnique of [false, true]) {
    const mask = passwordMask(password, { baseType: 'text', lengthMax: null, isUnique }, 'secret');
    const masked = JSON.stringify(Object.fromEntries(originals.map(([name, hash]) => [name, mask(hash)])));
    assert.deepEqual(
      python(masked, password),
      originals.map(([name]) => name),
    );
    assert.deepEqual(python(masked, 'original'), []);
  }
});
