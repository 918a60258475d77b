import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { eq, relations, sql } from 'drizzle-orm';
import { drizzle } from 'drizzle-orm/node-postgres';
import { migrate } from 'drizzle-orm/node-postgres/migrator';
import { integer, pgEnum, pgTable, serial, text, timestamp, uniqueIndex } from 'drizzle-orm/pg-core';

const state = pgEnum('state', ['open', 'paid']);
const users = pgTable('users', { id: serial().primaryKey(), email: text().notNull() }, (table) => [
  uniqueIndex('users_email').on(table.email),
]);
const orders = pgTable('orders', {
  id: serial().primaryKey(),
  userId: integer('user_id').references(() => users.id),
  state: state().default('open'),
  at: timestamp({ withTimezone: true }).defaultNow(),
});
const schema = {
  ...{ users, orders },
  usersRelations: relations(users, ({ many }) => ({ orders: many(orders) })),
  ordersRelations: relations(orders, ({ one }) => ({
    user: one(users, { fields: [orders.userId], references: [users.id] }),
  })),
};
/** Migrations in the format that `drizzle-kit generate` writes. */
const MIGRATIONS = {
  '0000_users': `CREATE TABLE "users" ("id" serial PRIMARY KEY NOT NULL, "email" text NOT NULL);
--> statement-breakpoint
CREATE UNIQUE INDEX "users_email" ON "users" USING btree ("email");`,
  '0001_orders': `CREATE TYPE "public"."state" AS ENUM('open', 'paid');
--> statement-breakpoint
CREATE TABLE "orders" ("id" serial PRIMARY KEY NOT NULL, "user_id" integer, "state" "state" DEFAULT 'open', "at" timestamp with time zone DEFAULT now());
--> statement-breakpoint
ALTER TABLE "orders" ADD CONSTRAINT "orders_user_id_users_id_fk" FOREIGN KEY ("user_id") REFERENCES "public"."users"("id");`,
};

function writeMigrations() {
  const folder = mkdtempSync(join(tmpdir(), 'strata-drizzle-'));
  mkdirSync(join(folder, 'meta'));
  const entries = Object.entries(MIGRATIONS).map(([tag, text], idx) => {
    writeFileSync(join(folder, `${tag}.sql`), text);
    return { idx, version: '7', when: 1_700_000_000_000 + idx, tag, breakpoints: true };
  });
  writeFileSync(join(folder, 'meta/_journal.json'), JSON.stringify({ version: '7', dialect: 'postgresql', entries }));
  return folder;
}

export const tests = {
  async 'Drizzle runs migrations, relational queries, transactions and prepared statements'(uri) {
    const db = drizzle(uri, { schema });
    const migrationsFolder = writeMigrations();
    await migrate(db, { migrationsFolder });
    await migrate(db, { migrationsFolder });
    rmSync(migrationsFolder, { recursive: true });
    const [ada] = await db
      .insert(users)
      .values([{ email: 'ada@example.com' }, { email: 'bob@example.com' }])
      .returning();
    await db.transaction(async (tx) => {
      await tx.insert(orders).values({ userId: ada.id });
      await assert.rejects(
        tx.transaction((inner) => inner.insert(users).values({ email: 'ada@example.com' })),
        (error) => error.cause.code === '23505' && error.cause.constraint === 'users_email',
      );
      await tx.update(orders).set({ state: 'paid' });
    });
    await assert.rejects(
      db.transaction(async (tx) => {
        await tx.delete(orders);
        tx.rollback();
      }),
      /Rollback/,
    );
    const [first] = await db.query.users.findMany({ with: { orders: true }, orderBy: users.id });
    assert.deepEqual([first.email, first.orders.map((order) => order.state)], ['ada@example.com', ['paid']]);
    const byEmail = db
      .select()
      .from(users)
      .where(eq(users.email, sql.placeholder('email')))
      .prepare('by_email');
    const found = await Promise.all(
      Array.from({ length: 30 }, (_, i) => byEmail.execute({ email: i % 2 ? 'ada@example.com' : 'bob@example.com' })),
    );
    assert.deepEqual(
      found.map(([user]) => user.id - ada.id),
      found.map((_, i) => (i % 2 ? 0 : 1)),
    );
    await db.$client.end();
  },
};
