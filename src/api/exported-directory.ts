/** The result of `strata export`: a stand-alone Postgres data directory. */

export interface ExportedDirectory {
  readonly path: string;
  readonly pgVersion: number;
  readonly systemId: string;
  readonly relationBytes: number;
  readonly fileCount: number;
  /** The system users that own the directory and may log in as the superuser. */
  readonly systemUsers: readonly string[];
  /** The names of the subscriptions that are disabled in the export, because the branch still uses them. */
  readonly disabledSubscriptions: readonly string[];
}
