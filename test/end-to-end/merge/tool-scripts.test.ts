/**
 * Reviews the migrations of Django, Active Record and Prisma from a schema-only branch that an application has used.
 * Prisma's engine is not installed, so its statements and transactions are written out.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdirSync, mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { promisify } from 'node:util';
import { DEBIAN_PYTHON, DEBIAN_RUBY, noActiveRecord, noDjango } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { Requests } from './requests.ts';
import { ScriptRequest } from './scripts.ts';

const PRISMA_TABLES = `CREATE TABLE _prisma_migrations (id varchar(36) PRIMARY KEY, checksum varchar(64) NOT NULL,
    finished_at timestamptz, migration_name varchar(255) NOT NULL, logs text, rolled_back_at timestamptz,
    started_at timestamptz NOT NULL DEFAULT now(), applied_steps_count int NOT NULL DEFAULT 0);
  CREATE TYPE "Role" AS ENUM ('USER', 'GUEST');
  CREATE TABLE "User" (id serial PRIMARY KEY, name text, credit decimal(8, 2), role "Role" NOT NULL DEFAULT 'USER')`;
const PRISMA_MIGRATION = [
  `INSERT INTO _prisma_migrations (id, checksum, migration_name) VALUES ('a', 'b', '2_posts')`,
  `-- AlterEnum
  BEGIN;
  CREATE TYPE "Role_new" AS ENUM ('USER', 'ADMIN');
  ALTER TABLE "User" ALTER COLUMN "role" DROP DEFAULT;
  ALTER TABLE "User" ALTER COLUMN "role" TYPE "Role_new" USING ("role"::text::"Role_new");
  ALTER TYPE "Role" RENAME TO "Role_old";
  ALTER TYPE "Role_new" RENAME TO "Role";
  DROP TYPE "Role_old";
  ALTER TABLE "User" ALTER COLUMN "role" SET DEFAULT 'USER';
  COMMIT;
  -- AlterTable
  ALTER TABLE "User" ADD COLUMN "bio" TEXT, ALTER COLUMN "credit" SET DATA TYPE DECIMAL(12,2);
  -- CreateTable
  CREATE TABLE "Post" ("id" SERIAL NOT NULL, "authorId" INTEGER NOT NULL, CONSTRAINT "Post_pkey" PRIMARY KEY ("id"));
  -- AddForeignKey
  ALTER TABLE "Post" ADD CONSTRAINT "Post_authorId_fkey" FOREIGN KEY ("authorId") REFERENCES "User"("id")`,
  'UPDATE _prisma_migrations SET applied_steps_count = applied_steps_count + 1',
  'UPDATE _prisma_migrations SET finished_at = now()',
];
const ITEM = 'class Item(models.Model):\n    code = models.CharField(max_length=9)';
const NEW_MODELS = `class Item(models.Model):
    code = models.CharField(max_length=20, db_index=True)
    stock = models.IntegerField(default=0)
class Review(models.Model):
    item = models.ForeignKey(Item, models.CASCADE)`;
const ROWS = `INSERT INTO shop_item (code) VALUES ('a'), ('b'); INSERT INTO orders (net) VALUES (1), (2);
  INSERT INTO "User" (name, credit) VALUES ('Ann', 1), ('Bob', 2)`;
const USE = `UPDATE shop_item SET stock = 5; INSERT INTO shop_review (item_id) SELECT id FROM shop_item;
  UPDATE orders SET state = 'paid'; INSERT INTO coupons (code) VALUES ('x');
  UPDATE "User" SET bio = 'b'; DELETE FROM "User" WHERE name = 'Bob'; INSERT INTO "Post" VALUES (1, 1)`;

test(
  'real migrations need a confirmation only if the script lacks a step',
  slow(noDjango || noActiveRecord),
  async (t) => {
    using directory = mkdtempDisposableSync(join(tmpdir(), 'strata-tool-scripts-'));
    const cwd = directory.path;
    mkdirSync(join(cwd, 'shop/migrations'), { recursive: true });
    for (const name of ['shop', 'shop/migrations']) writeFileSync(join(cwd, name, '__init__.py'), '');
    const requests = await Requests.start(PRISMA_TABLES);
    t.after(() => requests.platform.destroy());
    const run = async (branch: string, program: string, file: string, ...args: string[]): Promise<string> => {
      const env = { ...process.env, DATABASE_URL: await requests.branches.uri(branch) };
      return (await promisify(execFile)(program, [join(import.meta.dirname, file), ...args], { cwd, env })).stdout;
    };
    const django = (branch: string, models: string, ...commands: string[]): Promise<string> => {
      writeFileSync(join(cwd, 'shop/models.py'), `from django.db import models\n${models}`);
      return run(branch, DEBIAN_PYTHON, 'django_project.py', 'makemigrations shop', ...commands, 'migrate');
    };
    await django('main', ITEM);
    await run('main', DEBIAN_RUBY, 'rails_project.rb', '1');
    await requests.platform.psql(ROWS);

    const request = new ScriptRequest(requests, await requests.request('dev', ROWS, { init_source: 'schema-only' }));
    const ofDjango = await django('dev', NEW_MODELS, 'sqlmigrate shop 0002');
    const record = await requests.branches.run('dev', `SELECT max(name) FROM django_migrations WHERE app = 'shop'`);
    const ofRails = await run('dev', DEBIAN_RUBY, 'rails_project.rb', '4');
    for (const sql of [...PRISMA_MIGRATION, USE]) await requests.branches.run('dev', sql);
    const script = `${ofDjango} INSERT INTO django_migrations (app, name, applied) VALUES ('shop', '${record}', now());
    ${ofRails} ${PRISMA_MIGRATION.join(';\n')}`;

    await request.attach(script);
    const complete = await requests.review(request.path);
    assert.deepEqual([complete.rehearsal!.problems, complete.warnings], [[], []]);
    await request.attach(
      script.replace(
        /ADD "gross" integer;\nUPDATE .*/,
        'ADD "gross" integer DEFAULT 0; ALTER TABLE orders ALTER gross DROP DEFAULT;',
      ),
    );
    const { warnings, needs_confirmation: needsConfirmation } = await requests.review(request.path);
    assert.deepEqual([warnings.length, needsConfirmation], [1, true]);
    assert.match(warnings[0]!.message, /has updated rows of public.orders/);
  },
);
