/**
 * Loads every module of the built package, so that Node stores them in its compile cache. Node keeps one cache for each
 * user and set of V8 flags, so deploy/Dockerfile runs this file through bin/strata, as the image's user.
 */
import { globSync } from 'node:fs';
import { resolve } from 'node:path';

const DIST = resolve(import.meta.dirname, '../dist');

for (const file of globSync([`${DIST}/*.js`, `${DIST}/{safekeeper,pageserver,proxy}/*.js`])) {
  if (file !== `${DIST}/main.js`) await import(file); // Skip main.js, because importing it would run the CLI.
}
