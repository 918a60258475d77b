/** The result of `strata export`: a stand-alone Postgres data directory. */

export interface ExportedDirectory {
  readonly path: string;
  readonly pgVersion: number;
  readonly systemId: string;
  readonly relationBytes: number;
  readonly fileCount: number;
  /**
   * The operating system users that may log in to the exported cluster as its superuser. They include the owner of the
   * directory.
   */
  readonly systemUsers: readonly string[];
  /** The names of the subscriptions that are disabled in the export, because the branch still uses them. */
  readonly disabledSubscriptions: readonly string[];
}
