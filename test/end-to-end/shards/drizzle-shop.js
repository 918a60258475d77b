/** A multi-tenant application on Drizzle. The migrations are as drizzle-kit generates them, and run as it runs them. */
import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { and, count, desc, eq, relations, sql, sum } from 'drizzle-orm';
import { drizzle } from 'drizzle-orm/node-postgres';
import { migrate } from 'drizzle-orm/node-postgres/migrator';
import { bigint, bigserial, integer, pgEnum, pgTable, primaryKey, serial, text } from 'drizzle-orm/pg-core';

const TENANTS = [1, 2, 3, 4, 5, 6, 7, 8];
const MIGRATIONS = [
  [
    'CREATE TABLE "plans" ("id" serial PRIMARY KEY NOT NULL, "name" text NOT NULL)',
    'CREATE TABLE "tenants" ("id" bigint PRIMARY KEY NOT NULL, "plan_id" integer NOT NULL)',
    `CREATE TABLE "orders" ("tenant_id" bigint NOT NULL, "id" bigserial NOT NULL, "total" integer NOT NULL,
      CONSTRAINT "orders_tenant_id_id_pk" PRIMARY KEY("tenant_id","id"))`,
    'ALTER TABLE "tenants" ADD FOREIGN KEY ("plan_id") REFERENCES "public"."plans"("id")',
    'ALTER TABLE "orders" ADD FOREIGN KEY ("tenant_id") REFERENCES "public"."tenants"("id") ON DELETE cascade',
  ],
  [
    `CREATE TYPE "public"."state" AS ENUM('new', 'paid')`,
    `CREATE TABLE "items" ("tenant_id" bigint NOT NULL, "id" bigserial NOT NULL, "order_id" bigint NOT NULL,
      "price" integer NOT NULL, CONSTRAINT "items_tenant_id_id_pk" PRIMARY KEY("tenant_id","id"))`,
    `ALTER TABLE "orders" ADD COLUMN "state" "state" DEFAULT 'new' NOT NULL`,
    `ALTER TABLE "items" ADD FOREIGN KEY ("tenant_id","order_id") REFERENCES "public"."orders"("tenant_id","id")
      ON DELETE cascade`,
    'CREATE INDEX "by_order" ON "items" USING btree ("tenant_id","order_id")',
  ],
];

const number = { mode: 'number' };
const tenantColumns = () => ({ tenantId: bigint('tenant_id', number), id: bigserial(number) });
const tenantKey = (table) => [primaryKey({ columns: [table.tenantId, table.id] })];
const state = pgEnum('state', ['new', 'paid']);
const plans = pgTable('plans', { id: serial().primaryKey(), name: text() });
const tenants = pgTable('tenants', { id: bigint(number).primaryKey(), planId: integer('plan_id') });
const orders = pgTable('orders', { ...tenantColumns(), total: integer(), state: state().default('new') }, tenantKey);
const items = pgTable(
  'items',
  { ...tenantColumns(), orderId: bigint('order_id', number), price: integer() },
  tenantKey,
);
const schema = {
  ...{ plans, tenants, orders, items },
  ofTenants: relations(tenants, ({ one, many }) => ({
    plan: one(plans, { fields: [tenants.planId], references: [plans.id] }),
    orders: many(orders),
  })),
  ofOrders: relations(orders, ({ one, many }) => ({
    tenant: one(tenants, { fields: [orders.tenantId], references: [tenants.id] }),
    items: many(items),
  })),
  ofItems: relations(items, ({ one }) => ({
    order: one(orders, { fields: [items.tenantId, items.orderId], references: [orders.tenantId, orders.id] }),
  })),
};

/** Applies the first migration, and inserts rows. */
export function seed(url, folder) {
  return withMigrations(url, folder, 1, async (db) => {
    await db.insert(plans).values({ name: 'free' });
    await db.insert(tenants).values(TENANTS.map((id) => ({ id, planId: 1 })));
    await db.execute(sql`INSERT INTO orders (tenant_id, total) SELECT id, 10 FROM tenants`);
  });
}

/** Applies all migrations, and runs the application's queries. */
export function use(url, folder) {
  return withMigrations(url, folder, MIGRATIONS.length, async (db) => {
    const [pro] = await db.insert(plans).values({ name: 'pro' }).returning();
    await Promise.all(TENANTS.map((tenantId) => useTenant(db, tenantId, pro.id)));
    await assert.rejects(db.select().from(orders), ({ cause }) => cause.message.startsWith('ST-S001'));
    const report = await db.transaction(async (tx) => {
      await tx.execute(sql`SET LOCAL strata.scatter = on`);
      return tx.select({ orders: count(), total: sum(orders.total) }).from(orders);
    });
    assert.deepEqual(report, [{ orders: 2 * TENANTS.length, total: String(16 * TENANTS.length) }]);
    await db.delete(tenants).where(eq(tenants.id, 1));
    assert.equal(await db.$count(items, eq(items.tenantId, 1)), 0);
  });
}

async function useTenant(db, tenantId, planId) {
  await db.transaction(
    async (tx) => {
      const upsert = { target: tenants.id, set: { planId } };
      await tx.insert(tenants).values({ id: tenantId, planId }).onConflictDoUpdate(upsert);
      const [{ id: orderId }] = await tx.insert(orders).values({ tenantId, total: 6 }).returning();
      await tx.insert(items).values([1, 2, 3].map((price) => ({ tenantId, orderId, price })));
      await assert.rejects(tx.transaction((inner) => inner.insert(items).values({ tenantId, orderId: 0, price: 0 })));
      const own = and(eq(orders.tenantId, tenantId), eq(orders.id, orderId));
      await tx.select().from(orders).where(own).for('update');
      await tx.update(orders).set({ state: 'paid' }).where(own);
    },
    { isolationLevel: 'repeatable read' },
  );
  const joined = db
    .select({ state: orders.state, items: count(items.id) })
    .from(orders)
    .leftJoin(items, and(eq(items.tenantId, orders.tenantId), eq(items.orderId, orders.id)))
    .where(eq(orders.tenantId, sql.placeholder('tenantId')))
    .groupBy(orders.state)
    .orderBy(orders.state);
  assert.deepEqual(await joined.prepare('by_state').execute({ tenantId }), [
    { state: 'new', items: 0 },
    { state: 'paid', items: 3 },
  ]);
  const dearest = { columns: { price: true }, orderBy: desc(items.price), limit: 1 };
  const tenant = await db.query.tenants.findFirst({
    where: eq(tenants.id, tenantId),
    with: { plan: true, orders: { columns: { total: true }, orderBy: orders.total, with: { items: dearest } } },
  });
  assert.equal(tenant.plan.name, 'pro');
  assert.deepEqual(tenant.orders, [
    { total: 6, items: [{ price: 3 }] },
    { total: 10, items: [] },
  ]);
}

async function withMigrations(url, folder, length, work) {
  mkdirSync(join(folder, 'meta'), { recursive: true });
  const entries = MIGRATIONS.slice(0, length).map((statements, index) => {
    writeFileSync(join(folder, `${index}.sql`), statements.join(';--> statement-breakpoint\n'));
    return { idx: index, when: index + 1, tag: String(index), breakpoints: true };
  });
  writeFileSync(join(folder, 'meta/_journal.json'), JSON.stringify({ entries }));
  const db = drizzle(url, { schema });
  try {
    await migrate(db, { migrationsFolder: folder });
    await work(db);
  } finally {
    await db.$client.end();
  }
}
