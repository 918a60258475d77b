import 'reflect-metadata';
import assert from 'node:assert/strict';
import { DataSource, EntitySchema } from 'typeorm';

const Author = new EntitySchema({
  name: 'Author',
  columns: { id: { type: 'uuid', primary: true, generated: 'uuid' }, name: { type: 'varchar', unique: true } },
  relations: { books: { type: 'one-to-many', target: 'Book', inverseSide: 'author', cascade: true } },
});
const Book = new EntitySchema({
  name: 'Book',
  columns: {
    id: { type: 'int', primary: true, generated: true },
    title: { type: 'text' },
    kind: { type: 'enum', enum: ['novel', 'poem'], default: 'novel' },
    written: { type: 'date', nullable: true },
  },
  relations: { author: { type: 'many-to-one', target: 'Author', inverseSide: 'books' } },
});

class AddShelf1700000000000 {
  name = 'AddShelf1700000000000';
  async up(runner) {
    await runner.query('ALTER TABLE book ADD shelf int');
    await runner.query('CREATE INDEX book_shelf ON book (shelf)');
  }
  async down(runner) {
    await runner.query('ALTER TABLE book DROP shelf');
  }
}

export const tests = {
  async 'TypeORM creates a schema from entities, and runs migrations and transactions'(url) {
    const options = { type: 'postgres', url, entities: [Author, Book], migrations: [AddShelf1700000000000] };
    const source = await new DataSource({ ...options, synchronize: true }).initialize();
    assert.deepEqual(
      (await source.runMigrations()).map(({ name }) => name),
      ['AddShelf1700000000000'],
    );
    const authors = source.getRepository('Author');
    await authors.save({ name: 'Woolf', books: [{ title: 'Orlando', written: '1928-10-11' }, { title: 'The Waves' }] });
    await assert.rejects(authors.insert({ name: 'Woolf' }), { code: '23505' });
    await assert.rejects(
      source.transaction('SERIALIZABLE', async (manager) => {
        await manager.getRepository('Book').createQueryBuilder().delete().execute();
        throw new Error('changed my mind');
      }),
      /changed my mind/,
    );
    const [woolf] = await authors.find({ relations: { books: true }, order: { books: { id: 'ASC' } } });
    assert.deepEqual(
      woolf.books.map(({ title, written }) => [title, written]),
      [
        ['Orlando', '1928-10-11'],
        ['The Waves', null],
      ],
    );
    const found = await Promise.all(woolf.books.map(({ title }) => source.getRepository('Book').findOneBy({ title })));
    assert.deepEqual(
      found.map(({ id }) => id),
      woolf.books.map(({ id }) => id),
    );
    await source.undoLastMigration();
    await source.destroy();
    // `synchronize` must have nothing to do, because the tables match the entities.
    const again = await new DataSource(options).initialize();
    assert.deepEqual((await again.driver.createSchemaBuilder().log()).upQueries, []);
    await again.destroy();
  },
};
