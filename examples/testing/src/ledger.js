import pg from 'pg';

export class Ledger {
  #pool;

  /** @param {string} url */
  constructor(url) {
    this.#pool = new pg.Pool({ connectionString: url });
  }

  /** @param {{ name: string, balance: number }} account */
  async open({ name, balance }) {
    await this.#pool.query('INSERT INTO accounts VALUES ($1, $2)', [name, balance]);
  }

  /** @param {{ from: string, to: string, amount: number }} transfer */
  async transfer({ from, to, amount }) {
    const client = await this.#pool.connect();
    try {
      await client.query('BEGIN');
      await client.query('UPDATE accounts SET balance = balance - $2 WHERE name = $1', [from, amount]);
      await client.query('UPDATE accounts SET balance = balance + $2 WHERE name = $1', [to, amount]);
      await client.query('INSERT INTO transfers (sender, recipient, amount) VALUES ($1, $2, $3)', [from, to, amount]);
      await client.query('COMMIT');
    } catch (error) {
      await client.query('ROLLBACK');
      throw error;
    } finally {
      client.release();
    }
  }

  async balances() {
    const { rows } = await this.#pool.query('SELECT name, balance FROM accounts');
    return Object.fromEntries(rows.map(({ name, balance }) => [name, balance]));
  }

  close() {
    return this.#pool.end();
  }
}
