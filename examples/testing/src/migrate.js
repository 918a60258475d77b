import pg from 'pg';
import Postgrator from 'postgrator';

/** @param {string} url */
export async function migrate(url) {
  const client = new pg.Client(url);
  await client.connect();
  try {
    const migrator = new Postgrator({
      driver: 'pg',
      migrationPattern: 'migrations/*',
      execQuery: (sql) => client.query(sql),
    });
    await migrator.migrate();
  } finally {
    await client.end();
  }
}
