/** The public types of the package. They are published as declarations, so this file imports nothing. */
/// <reference lib="esnext.disposable" preserve="true" />

export interface StartOptions {
  /**
   * Where the platform keeps its templates. Processes that use the same directory share one platform.
   * Default: `node_modules/.cache/strata-tests` beside the nearest `package.json`.
   */
  readonly dataDir?: string | undefined;
  /** The Postgres major version. Default: that of `pgBinDir`, or else Strata's default. */
  readonly pgVersion?: number | undefined;
  /** The `bin` directory of a Postgres to run instead of the included one. */
  readonly pgBinDir?: string | undefined;
}

export interface ConnectOptions {
  /** The address of the API, such as `https://strata.example.com:55480`. Default: `STRATA_API_URL`. */
  readonly url?: string | undefined;
  /** An API key with the scope `all`. Default: `STRATA_API_KEY`. */
  readonly key?: string | undefined;
  /**
   * The name or ID of an existing project. Templates start as copies of its default branch.
   * Default: the project `strata-tests`, which is created if necessary.
   */
  readonly project?: string | undefined;
  /**
   * The role of each lease's `url`. Default: the application's role if the project's followed source uses row-level
   * security, or else the role of `setup`.
   */
  readonly role?: string | undefined;
  /**
   * Builds templates although the project's followed branch has materialized views or large objects from another moment
   * than its tables. Default: false.
   */
  readonly acceptMixedMoments?: boolean | undefined;
}

/** A connection to a platform. It does not keep the process running. */
export interface Strata extends AsyncDisposable {
  /**
   * Returns the template database for these options. Builds it first, unless it exists or another process is building
   * it.
   */
  template(options?: TemplateOptions): Promise<Template>;
  /** Releases the test databases that are still leased. Also stops a private platform that no other process uses. */
  close(): Promise<void>;
}

export interface TemplateOptions {
  /**
   * The files that `setup` depends on: paths, directories or glob patterns, relative to the working directory.
   * A pattern that starts with `!` excludes files. A change to a name or to the contents causes a new build.
   */
  readonly files?: readonly string[] | undefined;
  /** A string that stands for any input of `setup` other than files. Changing it rebuilds the template database. */
  readonly key?: string | undefined;
  /**
   * Fills the template database by running migrations and loading rows. It must close its connections. Changing its
   * source text rebuilds the template.
   */
  readonly setup?: ((url: string) => unknown) | undefined;
  /**
   * If false, `setup` and the tests have the privileges of a project owner, as in production. Default: true with
   * `startStrata`. `connectStrata` supports only false.
   */
  readonly superuser?: boolean | undefined;
  /**
   * How many spare test databases to start before tests ask for them. Default: 4 with `startStrata`, and 0 with
   * `connectStrata`.
   */
  readonly poolSize?: number | undefined;
}

/**
 * A template for test databases: the state of a Postgres server after the user's `setup` function. It never changes.
 */
export interface Template {
  /** Returns a copy of the template that has never been leased before. */
  lease(): Promise<Lease>;
}

/** A test database leased to one test: a branch of the template, with its own Postgres server. */
export interface Lease extends AsyncDisposable {
  /** The connection string. */
  readonly url: string;
  /** Returns the row changes committed in this test database since it was copied from its template. */
  diff(): Promise<Diff>;
  /** Keeps the database for 24 hours, even if it is released. Returns a message that says how to connect to it. */
  keep(): Promise<string>;
  /** Deletes the database in the background, which ends its connections. Further calls do nothing. */
  release(): Promise<void>;
}

export interface Diff {
  readonly tables: readonly TableDiff[];
  /** The changes, formatted for people. The format may change between releases. */
  readonly text: string;
}

export interface TableDiff {
  readonly database: string;
  readonly schema: string;
  readonly name: string;
  readonly inserted: number;
  readonly updated: number;
  readonly deleted: number;
  /** The table's changed rows, limited to 100. `inserted`, `updated` and `deleted` count all changed rows. */
  readonly rows: readonly RowChange[];
}

/** One changed row. `before` and `after` map column names to values in Postgres' text format. */
export interface RowChange {
  readonly change: 'insert' | 'update' | 'delete';
  /** The row before the change. Absent for an insert. */
  readonly before?: Readonly<Record<string, string | null>>;
  /** The row after the change. Absent for a delete. */
  readonly after?: Readonly<Record<string, string | null>>;
}
