import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { PrismaPg } from '@prisma/adapter-pg';
import { PrismaClient } from '@prisma/client';
import { bindMigrationAwareSqlAdapterFactory } from '@prisma/driver-adapter-utils';
import { SchemaEngine } from '@prisma/schema-engine-wasm';
import { Pool } from 'pg';
import { withPassword } from './strings.js';

const path = 'schema.prisma';
const content = readFileSync(new URL(path, import.meta.url), 'utf8');
const filters = { externalTables: [], externalEnums: [] };

/** Does what `prisma migrate diff` and `migrate deploy` do, without the engine binary that those commands download. */
async function migrate(connectionString) {
  const pool = new Pool({ connectionString });
  const adapter = bindMigrationAwareSqlAdapterFactory(new PrismaPg(pool));
  const engine = await SchemaEngine.new({ datamodels: [[path, content]] }, () => {}, adapter);
  const schema = { files: [{ path, content }] };
  const [from, to] = [{ tag: 'empty' }, { tag: 'schemaDatamodel', ...schema }];
  const { stdout: value } = await engine.diff({ from, to, script: true, exitCode: null, filters });
  const migrationFile = { path: 'migration.sql', content: { tag: 'ok', value } };
  const migrationsList = {
    ...{
      baseDir: '.',
      shadowDbInitScript: '',
      migrationDirectories: [{ path: '20260101000000_first', migrationFile }],
    },
    lockfile: { path: './migration_lock.toml', content: 'provider = "postgresql"\n' },
  };
  const apply = () => engine.applyMigrations({ migrationsList, filters });
  assert.deepEqual((await apply()).appliedMigrationNames, ['20260101000000_first']);
  assert.deepEqual((await apply()).appliedMigrationNames, []);
  engine.free();
  await pool.end();
}

export const tests = {
  async 'Prisma handles migrations, relations, transactions and errors'(connectionString) {
    await migrate(connectionString);
    const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString }) });
    const ada = await prisma.user.create({
      data: { email: 'ada@example.com', posts: { create: [{ title: 'One', tags: ['a', 'b'] }, { title: 'Two' }] } },
      include: { posts: { orderBy: { title: 'asc' } } },
    });
    assert.deepEqual(
      ada.posts.map(({ title, state, tags }) => [title, state, tags]),
      [
        ['One', 'DRAFT', ['a', 'b']],
        ['Two', 'DRAFT', []],
      ],
    );
    await assert.rejects(prisma.user.create({ data: { email: 'ada@example.com' } }), { code: 'P2002' });
    await assert.rejects(
      prisma.$transaction([prisma.post.deleteMany(), prisma.user.create({ data: { email: 'ada@example.com' } })]),
      { code: 'P2002' },
    );
    const isolationLevel = 'Serializable';
    await prisma.$transaction(
      async (tx) => {
        await tx.post.updateMany({ data: { state: 'PUBLISHED' } });
        assert.equal(await tx.post.count({ where: { state: 'PUBLISHED' } }), 2);
      },
      { isolationLevel },
    );
    const tooLong = prisma.$transaction((tx) => tx.$queryRaw`SELECT pg_sleep(0.5)::text`, { timeout: 100 });
    await assert.rejects(tooLong, { code: 'P2028' });
    const upserts = Array.from({ length: 40 }, (_, i) => {
      const email = `${i % 20}@example.com`;
      return prisma.user.upsert({ where: { email }, create: { email }, update: { email } });
    });
    await Promise.all(upserts);
    assert.equal(await prisma.user.count(), 21);
    assert.deepEqual(await prisma.$queryRaw`SELECT count(*)::int FROM "Post" WHERE tags @> ${['a']}`, [{ count: 1 }]);
    await prisma.$disconnect();
  },

  async 'Prisma reports a wrong password'(uri) {
    const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: withPassword(uri, 'wrong') }) });
    await assert.rejects(prisma.user.count(), { code: 'P1000' });
    await prisma.$disconnect();
  },
};
