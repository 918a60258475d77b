/**
 * One multi-tenant task tracker, written for each of four ORMs. The models, the migrations and the queries are those of
 * an application that knows nothing about shards. Each program reads DATABASE_URL, and has two commands:
 *
 *   create   runs the first migration
 *   run      runs the operations in order, and prints their `Outcomes` as JSON
 *
 * An operation writes in one statement or one transaction, so a rejected operation has no effect. No operation needs
 * the rows of another, and none returns a generated ID, which differs on a sharded database.
 */
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { DEBIAN_PYTHON, DEBIAN_RUBY, noActiveRecord, noDjango } from '../../../clients/programs.ts';

export type Outcomes = Record<string, { readonly value?: unknown; readonly error?: string }>;

export interface Tracker {
  readonly name: 'Django' | 'Rails' | 'Drizzle' | 'Knex';
  readonly skip: string | false;
  readonly program: readonly [interpreter: string, file: string];
  readonly tableOf: (model: string) => string;
  readonly migrationTables: string;
}

export const MODELS = ['plan', 'tenant', 'member', 'project', 'label', 'task', 'tagging'];
/** The IDs of the seeded rows are below this number, and those of later rows are above it. */
export const SEEDED_ID_END = 1000;

export const TRACKERS: readonly Tracker[] = [
  {
    name: 'Django',
    skip: noDjango,
    program: [DEBIAN_PYTHON, 'django_tracker.py'],
    tableOf: (model) => `django_${model}`,
    migrationTables: 'django_migrations',
  },
  {
    name: 'Rails',
    skip: noActiveRecord,
    program: [DEBIAN_RUBY, 'rails_tracker.rb'],
    tableOf: (model) => `rails_${model}s`,
    migrationTables: 'rails_schema_migrations,rails_ar_internal_metadata',
  },
  {
    name: 'Drizzle',
    skip: false,
    program: [process.execPath, 'drizzle-tracker.js'],
    tableOf: (model) => `drizzle_${model}s`,
    migrationTables: 'drizzle.__drizzle_migrations',
  },
  {
    name: 'Knex',
    skip: false,
    program: [process.execPath, 'knex-tracker.js'],
    tableOf: (model) => `knex_${model}s`,
    migrationTables: 'knex_migrations,knex_migrations_lock',
  },
];

export async function runTracker({ program }: Tracker, url: string, ...args: string[]): Promise<string> {
  const [interpreter, file] = program;
  const env = { ...process.env, DATABASE_URL: url };
  return (await promisify(execFile)(interpreter, [join(import.meta.dirname, file), ...args], { env })).stdout;
}

/** Eight tenants, each with three members, three projects, two labels and twelve tasks. */
export function seedOf({ tableOf }: Tracker): string {
  const restart = (model: string): string =>
    `SELECT setval(pg_get_serial_sequence('${tableOf(model)}', 'id'), ${SEEDED_ID_END});`;
  return `
    INSERT INTO ${tableOf('plan')} (name) VALUES ('free'), ('pro');
    INSERT INTO ${tableOf('tenant')} (name, plan_id) SELECT 'tenant ' || n, n / 5 + 1 FROM generate_series(1, 8) n;
    INSERT INTO ${tableOf('member')} (tenant_id, email, name)
      SELECT (n + 2) / 3, 'm' || n || '@example.com', 'member ' || n FROM generate_series(1, 24) n;
    INSERT INTO ${tableOf('project')} (tenant_id, name, budget, updated_at)
      SELECT (n + 2) / 3, 'project ' || n, n * 10, '2020-01-01' FROM generate_series(1, 24) n;
    INSERT INTO ${tableOf('label')} (tenant_id, name) SELECT (n + 1) / 2, 'label ' || n FROM generate_series(1, 16) n;
    INSERT INTO ${tableOf('task')} (tenant_id, project_id, assignee_id, title, state, points, due_on, details)
      SELECT (n + 11) / 12, (n + 3) / 4, CASE WHEN n % 5 > 0 THEN (n + 3) / 4 END, 'task ' || n,
        CASE WHEN n % 3 = 0 THEN 'done' ELSE 'open' END, n % 7 + 1, date '2020-01-01' + n * 37 % 97,
        jsonb_build_object('size', CASE WHEN n % 4 = 0 THEN 'large' ELSE 'small' END)
      FROM generate_series(1, 96) n;
    INSERT INTO ${tableOf('tagging')} (tenant_id, task_id, label_id)
      SELECT (n + 11) / 12, n, (n + 11) / 12 * 2 - step + 2 FROM generate_series(1, 96) n, generate_series(2, 3) step
      WHERE n % step = 0 ORDER BY n, step;
    ${MODELS.map(restart).join('')}`;
}
