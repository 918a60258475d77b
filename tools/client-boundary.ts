/** Checks that the client package (build-client.ts) contains no server code. */
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { SCRIPT_NAME, SOURCE } from './bundle-sources.ts';
import { CLIENT } from './layout.ts';

/** Matches a static import that is not only of types (group 1), or a dynamic import (group 2). */
const IMPORT = /^(?:import|export) (?!type )(?:[^;'=]* from )?'([^']+)';|\bimport\('([^']+)'\)/gm;

/** `read` returns the text of a module. Its paths are relative to src/. */
export function clientViolations(read = (path: string) => readFileSync(join(SOURCE, path), 'utf8')): string[] {
  const violations: string[] = [];
  const modules = new Set([CLIENT.entry, CLIENT.library]);
  for (const path of modules) {
    const code = read(path);
    const reject = (reason: string) => violations.push(`src/${path}: is in the client package, and ${reason}`);
    for (const [, name] of code.matchAll(SCRIPT_NAME)) modules.add(join(dirname(path), `${name}.ts`));
    for (const [, eager, lazy] of code.matchAll(IMPORT)) {
      const name = eager ?? lazy!;
      const target = name.startsWith('.') ? join(dirname(path), name) : name;
      if (CLIENT.serverCommands.includes(target) && lazy !== undefined && path === CLIENT.commandTable) continue;
      if (!isAllowed(name, target)) reject(`cannot import ${target} (see CLIENT in tools/layout.ts)`);
      else if (name.startsWith('.') && name.endsWith('.ts')) modules.add(target);
    }
  }
  return violations;
}

function isAllowed(name: string, target: string): boolean {
  if ([...CLIENT.serverCommands, ...CLIENT.forbidden].some((prefix) => target.startsWith(prefix))) return false;
  if (name.startsWith('node:') || target === '../package.json') return true;
  if (name.startsWith('.')) return CLIENT.directories.includes(target.split('/')[0]!);
  return CLIENT.libraries.some((library) => `${name}/`.startsWith(`${library}/`));
}
