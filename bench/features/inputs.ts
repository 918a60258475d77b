/** The inputs of the benchmark of all features. Their types and widths differ from those of the other benchmarks. */

export interface Input {
  readonly name: string;
  readonly tableCount: number;
  /** The rows of the table `documents`, of about 1.5 kB each. */
  readonly rowCount: number;
  readonly branchCount: number;
}

export const SMALL: Input = { name: 'small', tableCount: 20, rowCount: 1_000, branchCount: 3 };
export const LARGE: Input = { name: 'large', tableCount: 5_000, rowCount: 100_000, branchCount: 1_000 };

/** Returns the statements that create the input's data, each of which must run in its own transaction. */
export function statementsOf({ tableCount, rowCount }: Input): string[] {
  return [
    `DO $$ BEGIN FOR n IN 1..${tableCount} LOOP
      EXECUTE format('CREATE SCHEMA IF NOT EXISTS s%s', n / 50);
      EXECUTE format('CREATE TABLE s%s.t%s (id uuid PRIMARY KEY, email text, amount numeric(12, 2), at timestamptz);
        INSERT INTO s%1$s.t%2$s VALUES (gen_random_uuid(), ''ann@shop.test'', 1.5, now())', n / 50, n);
      IF n % 50 = 0 THEN COMMIT; END IF;
    END LOOP; END $$`,
    `CREATE TABLE documents (id uuid PRIMARY KEY, n int, tags text[], body jsonb, digest bytea, price numeric)`,
    `INSERT INTO documents SELECT gen_random_uuid(), n, ARRAY['a', n::text],
        (SELECT jsonb_object_agg('key' || k, md5((n * k)::text)) FROM generate_series(1, 30) AS k),
        sha256(n::text::bytea), n / 7.0
      FROM generate_series(1, ${rowCount}) AS n`,
    'VACUUM ANALYZE documents',
  ];
}
