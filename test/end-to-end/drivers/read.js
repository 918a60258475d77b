/**
 * node read.js [URL …]: reads the first row of the table `branch` through every driver, for each connection string (by
 * default DATABASE_URL). Each driver gets the string as its documentation shows. Prints {driver: [name or error, …]}.
 */
const QUERY = 'SELECT name FROM branch';

const drivers = {
  async parts(text) {
    const { Client } = await import('pg');
    const url = new URL(text);
    const client = new Client({
      host: url.hostname,
      port: Number(url.port),
      user: url.username,
      password: url.password,
      database: url.pathname.slice(1),
    });
    await client.connect();
    const { rows } = await client.query(QUERY);
    await client.end();
    return rows;
  },
  async pg(url) {
    const { Client } = await import('pg');
    const client = new Client({ connectionString: url });
    await client.connect();
    const { rows } = await client.query(QUERY);
    await client.end();
    return rows;
  },
  async postgres(url) {
    const { default: postgres } = await import('postgres');
    const sql = postgres(url);
    const rows = await sql`SELECT name FROM branch`;
    await sql.end();
    return rows;
  },
  async drizzle(url) {
    const { drizzle } = await import('drizzle-orm/node-postgres');
    const db = drizzle(url);
    const { rows } = await db.execute(QUERY);
    await db.$client.end();
    return rows;
  },
  async knex(url) {
    const { default: knex } = await import('knex');
    const db = knex({ client: 'pg', connection: url });
    const rows = await db('branch').select('name');
    await db.destroy();
    return rows;
  },
  async typeorm(url) {
    const { DataSource } = await import('typeorm');
    const source = await new DataSource({ type: 'postgres', url }).initialize();
    const rows = await source.query(QUERY);
    await source.destroy();
    return rows;
  },
  async sequelize(url) {
    const { Sequelize } = await import('sequelize');
    const sequelize = new Sequelize(url, { logging: false });
    const [rows] = await sequelize.query(QUERY);
    await sequelize.close();
    return rows;
  },
  async kysely(url) {
    const [{ Kysely, PostgresDialect }, { Pool }] = await Promise.all([import('kysely'), import('pg')]);
    const db = new Kysely({ dialect: new PostgresDialect({ pool: new Pool({ connectionString: url }) }) });
    const rows = await db.selectFrom('branch').select('name').execute();
    await db.destroy();
    return rows;
  },
  async prisma(url) {
    const [{ PrismaClient }, { PrismaPg }] = await Promise.all([
      import('@prisma/client'),
      import('@prisma/adapter-pg'),
    ]);
    const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: url }) });
    const rows = await prisma.$queryRawUnsafe(QUERY);
    await prisma.$disconnect();
    return rows;
  },
};

const urls = process.argv.length > 2 ? process.argv.slice(2) : [process.env.DATABASE_URL];
const found = {};
for (const [driver, read] of Object.entries(drivers)) {
  found[driver] = [];
  for (const url of urls) {
    const name = await read(url).then(
      ([row]) => row.name,
      (error) => `${error.code}: ${error.message}`,
    );
    found[driver].push(name);
  }
}
console.log(JSON.stringify(found));
process.exit(); // Exit explicitly, because a pool whose connection failed may keep the process alive.
